"""Reads the items of JSON documents as PostgreSQL does."""

from __future__ import annotations

from typing import Any

from sqlalchemy import BinaryExpression, BindParameter, types

from ..inference.elements import bare, origins_of
from ..inference.scope import Scope
from ..schema.indexes import expressions_of
from .casts import to_boolean

_SCALARS = (types.String, types.Boolean, types.Integer, types.Numeric, types.Float)


def item(scope: Scope, lookup: BinaryExpression[Any]) -> str | None:
    """Compile `document[key]`, also as a text, a number or a Boolean.

    SQLite's dialect reads `true` as 1, and a missing key as JSON's `null`.
    """
    if scope.options.get("plain_item") is lookup:
        return None
    is_json = isinstance(scope.inference.plain_type(lookup.type), types.JSON)
    if not is_json and not (isinstance(lookup.type, _SCALARS) and _is_translated(scope, lookup)):
        return None

    # In `document["a"]["b"]`, SQLite reads the first item well enough: a Boolean has no items.
    arguments = f"{scope.sql(lookup.left, plain_item=bare(lookup.left))}, {scope.sql(lookup.right)}"
    value = f"JSON_EXTRACT({arguments})"
    if isinstance(lookup.type, types.Boolean):
        return to_boolean(value)
    if not is_json and not isinstance(lookup.type, types.String):  # SQLAlchemy 2.0 casts nothing
        declared = scope.compiler.dialect.type_compiler_instance.process(lookup.type)
        return f"CAST({value} AS {declared})"
    if not is_json:
        words = "WHEN 'true' THEN 'true' WHEN 'false' THEN 'false'"
        return f"CAST(CASE json_type({arguments}) {words} ELSE {value} END AS TEXT)"
    words = "WHEN 'true' THEN json('true') WHEN 'false' THEN json('false') WHEN '' THEN NULL"
    return f"CASE ifnull(json_type({arguments}), '') {words} ELSE JSON_QUOTE({value}) END"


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
