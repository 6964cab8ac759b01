"""Reads the items of JSON documents, and compares JSONB and ARRAY, as PostgreSQL does."""

from __future__ import annotations

from typing import Any

from sqlalchemy import (
    BinaryExpression,
    BindParameter,
    ColumnClause,
    ScalarSelect,
    TextClause,
    types,
)

from ..inference.elements import Element, bare, origins_of
from ..inference.kinds import AS_TEXT
from ..inference.scope import Scope
from ..schema.indexes import expressions_of
from ..times import spellings
from .casts import to_boolean
from .encodings import DOCUMENTS, JSONB, JSONB_ITEM, encoding_of, is_postgresql_operator

_SCALARS = (types.String, types.Boolean, types.Integer, types.Numeric, types.Float)
_LISTS = (BindParameter, ColumnClause, ScalarSelect, TextClause)
#: Tells a value in a document from all others: 1 equals 1.0, but neither `true` nor "1".
_VALUE = (
    "CASE WHEN type = 'text' THEN quote(hex(atom)) WHEN type NOT IN ('integer', 'real') THEN type"
    " WHEN type != typeof(atom) THEN dqlite_json -> fullkey"  # it has more than 64 bits
    " WHEN atom = CAST(atom AS INTEGER) THEN CAST(atom AS INTEGER) ELSE quote(atom) END"
)


def item(scope: Scope, lookup: BinaryExpression[Any]) -> str | None:
    """Compile `document[key]`, also as a text, a number or a Boolean.

    SQLite's dialect reads `true` as 1, and a missing key as JSON's `null`.
    """
    if scope.options.get("plain_item") is lookup:
        return None
    is_json = isinstance(scope.inference.plain_type(lookup.type), types.JSON)
    if not is_json and not (isinstance(lookup.type, _SCALARS) and _is_translated(scope, lookup)):
        return None

    if not is_json and isinstance(lookup.type, types.String):
        return item_as_text(scope, lookup)

    arguments = _arguments(scope, lookup)
    value = f"JSON_EXTRACT({arguments})"
    if isinstance(lookup.type, types.Boolean):
        return to_boolean(value)
    if not is_json:  # SQLAlchemy 2.0 casts nothing
        declared = scope.compiler.dialect.type_compiler_instance.process(lookup.type)
        return f"CAST({value} AS {declared})"
    words = "WHEN 'true' THEN json('true') WHEN 'false' THEN json('false') WHEN '' THEN NULL"
    return f"CASE ifnull(json_type({arguments}), '') {words} ELSE JSON_QUOTE({value}) END"


def is_astext(element: Element) -> bool:
    """Whether an expression is `astext`. A program's own `op("->>")` is that of SQLite."""
    operator = getattr(element, "operator", None)
    return getattr(operator, "opstring", None) in AS_TEXT and is_postgresql_operator(operator)


def item_as_text(scope: Scope, lookup: Element) -> str:
    """Compile `astext` and `as_string()`. SQLite gives a number for a number, and 1 for `true`."""
    arguments = _arguments(scope, lookup)
    if scope.options.get("plain_item") is lookup:  # in a cast to a number
        return f"JSON_EXTRACT({arguments})"
    words = "WHEN 'true' THEN 'true' WHEN 'false' THEN 'false'"
    return f"CAST(CASE json_type({arguments}) {words} ELSE JSON_EXTRACT({arguments}) END AS TEXT)"


def _arguments(scope: Scope, lookup: Element) -> str:
    # In `document["a"]["b"]`, SQLite reads the first item well enough: a Boolean has no items.
    document, key = scope.sql(lookup.left, plain_item=bare(lookup.left)), scope.sql(lookup.right)
    is_path = isinstance(lookup.right.type, types.JSON.JSONElementType)  # else SQL computes it
    return f"{document}, {key}" if is_path else f"({document}) -> ({key}), '$'"


def equality(scope: Scope, left: Element, sign: str, right: Element) -> str | None:
    """Compile `=`, `!=`, IS and IS NOT of JSONB or ARRAY, whose spelling does not count."""
    if not (form := _form_of(scope, left, right)):
        return None
    first, second = (_meaning(form.format(scope.sql(each))) for each in (left, right))
    return f"{first} {sign} {second}"


def membership(scope: Scope, value: Element, sign: str, items: Element) -> str | None:
    """Compile IN and NOT IN of JSONB or ARRAY, with a list or a subquery."""
    if not (form := _form_of(scope, value, items)):
        return None
    if isinstance(items, ScalarSelect):
        rows = f"(SELECT NULL AS column1 WHERE 0 UNION ALL SELECT * FROM {scope.sql(items)})"  # noqa: S608
    else:
        rows = spellings.rows_of_list(scope, items)
    found, each = (_meaning(form.format(x)) for x in (scope.sql(value), "dqlite_items.column1"))
    return (
        f"{found} {sign} (SELECT {each} FROM {rows} AS dqlite_items"  # noqa: S608
        f" WHERE dqlite_items.column1 IS NOT {spellings.NO_ROW})"
    )


def _form_of(scope: Scope, *sides: Element) -> str | None:
    """Return what makes JSON of each side, if they are compared by their meaning."""
    if scope.is_like_file or scope.is_in_schema:  # a schema takes no subquery
        return None
    type_ = scope.inference.plain_type(sides[0].type)
    if isinstance(type_, types.ARRAY) and isinstance(sides[1], _LISTS):
        return "coalesce(nullif({0}, '{{}}'), '[]' || substr({0}, 1, 0))"  # '{}' is PostgreSQL's
    if not isinstance(type_, types.JSON):
        return None
    found = [encoding_of(scope, each) for each in sides]
    are_documents = all(each in DOCUMENTS for each in found)
    return "{}" if are_documents and (JSONB in found or JSONB_ITEM in found) else None


def _meaning(document: str) -> str:
    """Return a text that is the same for all spellings of a document."""
    nodes = f"SELECT fullkey || ' ' || {_VALUE} AS node FROM json_tree(dqlite_json) ORDER BY 1"  # noqa: S608
    return (
        f"(SELECT iif(json_valid(dqlite_json), (SELECT group_concat(node) FROM ({nodes})),"  # noqa: S608
        f" dqlite_json) FROM (SELECT {document} AS dqlite_json))"
    )


def _is_translated(scope: Scope, lookup: BinaryExpression[Any]) -> bool:
    """Whether a scalar item gets our SQL. SQLite uses an index only for the very SQL that it has.

    An index of the models has that of a query. A literal key is for one that was written as SQL.
    """
    key = bare(lookup.right)
    if not isinstance(key, BindParameter):
        return False
    if scope.is_in_schema or not key.literal_execute:
        return scope.is_in_index or not scope.is_in_schema
    table = getattr(origins_of(lookup.left)[0], "table", None)
    return any("json_type(" in each for each in expressions_of(scope.compiler.dialect, table))
