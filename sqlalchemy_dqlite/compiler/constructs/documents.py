"""Reads the items of JSON documents, and compares JSONB, as PostgreSQL does."""

from __future__ import annotations

from typing import Any

from sqlalchemy import BinaryExpression, BindParameter, ScalarSelect, types

from ..inference.elements import Element, bare, origins_of
from ..inference.kinds import AS_TEXT
from ..inference.scope import Scope
from ..schema.indexes import expressions_of
from ..times import spellings
from .casts import to_boolean
from .encodings import JSON, JSON_ITEM, JSONB, JSONB_ITEM, encoding_of, is_postgresql_operator

_SCALARS = (types.String, types.Boolean, types.Integer, types.Numeric, types.Float)
#: What tells a value in a document from all others. `true` must equal neither 1 nor "true".
_NODE = "fullkey, iif(type IN ('integer', 'real', 'text'), atom, CAST(type AS BLOB))"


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
    words = "WHEN 'true' THEN 'true' WHEN 'false' THEN 'false'"
    return f"CAST(CASE json_type({arguments}) {words} ELSE JSON_EXTRACT({arguments}) END AS TEXT)"


def _arguments(scope: Scope, lookup: Element) -> str:
    # In `document["a"]["b"]`, SQLite reads the first item well enough: a Boolean has no items.
    return f"{scope.sql(lookup.left, plain_item=bare(lookup.left))}, {scope.sql(lookup.right)}"


def equality(scope: Scope, left: Element, sign: str, right: Element) -> str | None:
    """Compile `=`, `!=`, IS and IS NOT of JSONB, for which the order of keys does not count."""
    if not _are_jsonb(scope, left, right):
        return None
    document = scope.operand(left)
    return f"{document} {sign} {_spelled_like(document, scope.operand(right))}"


def membership(scope: Scope, value: Element, sign: str, items: Element) -> str | None:
    """Compile IN and NOT IN of JSONB, with a list or a subquery."""
    if not _are_jsonb(scope, value, items):
        return None
    if isinstance(items, ScalarSelect):
        rows = f"(SELECT NULL AS column1 WHERE 0 UNION ALL SELECT * FROM {scope.sql(items)})"  # noqa: S608
    else:
        rows = spellings.rows_of_list(scope, items)
    document = scope.operand(value)
    return (
        f"{document} {sign} (SELECT {_spelled_like(document, 'dqlite_items.column1')}"  # noqa: S608
        f" FROM {rows} AS dqlite_items WHERE dqlite_items.column1 IS NOT {spellings.NO_ROW})"
    )


def _are_jsonb(scope: Scope, *sides: Element) -> bool:
    if scope.is_like_file or scope.is_in_schema:  # a schema takes no subquery
        return False
    if not isinstance(scope.inference.plain_type(sides[0].type), types.JSON):
        return False
    found = [encoding_of(scope, each) for each in sides]
    are_documents = all(each in (JSON, JSON_ITEM, JSONB, JSONB_ITEM) for each in found)
    return are_documents and (JSONB in found or JSONB_ITEM in found)


def _spelled_like(document: str, other: str) -> str:
    """Return `other`, or `document` if that has the same values. Stored texts stay as they are."""
    lacks = (
        f"EXISTS (SELECT 1 FROM json_tree({first}) WHERE ({_NODE})"  # noqa: S608
        f" NOT IN (SELECT {_NODE} FROM json_tree({second})))"
        for first, second in ((document, other), (other, document))
    )
    return f"iif({' OR '.join(lacks)}, {other}, {document})"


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
