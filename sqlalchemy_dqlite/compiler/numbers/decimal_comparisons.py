"""Compares decimals by the values that they stand for.

A column stays bare, so that its index is searched. The other side becomes a *bound*: the least or
the greatest stored number that stands for a value on the right side of the comparison.
"""

from __future__ import annotations

import math
from typing import Any

from sqlalchemy import (
    BindParameter,
    Column,
    ColumnClause,
    Index,
    PrimaryKeyConstraint,
    ScalarSelect,
    UnaryExpression,
    UniqueConstraint,
    types,
)
from sqlalchemy.engine import Dialect
from sqlalchemy.sql import visitors

from dqlite_dbapi.sql.identifiers import normalized
from dqlite_dbapi.sql.rounding import MAX_PLACES

from ...common import internals
from ...types.decimals import Processor, has_scale
from ..inference.decimal_kinds import is_stored, sources_of
from ..inference.elements import MIRRORED, Element, bare
from ..inference.kinds import INTEGER, Type
from ..inference.scope import Scope
from ..times.spellings import NO_ROW, rows_of_list
from .decimals import exact, is_computed, nearest
from .plain_sql import ANY_PLACES

#: The left side, the sign and the right side of a comparison, and further conditions.
Parts = tuple[str, str, str, str]


class _Loosened(types.UserDefinedType[Any]):
    """Turns a bound with more places than its column into one that lets all rows pass."""

    cache_ok = True

    def __init__(self, inner: Type, sign: str, scale: int) -> None:
        self.inner, self.sign, self.scale = inner, sign, scale

    def bind_processor(self, dialect: Dialect) -> Processor:
        """Return the function that converts a parameter."""
        convert = self.inner.dialect_impl(dialect).bind_processor(dialect)

        def process(value: Any) -> Any:
            number = value if convert is None else convert(value)
            if not isinstance(number, float) or has_scale(number, self.scale):
                return number
            return -math.inf if self.sign == ">" else math.inf

        return process

    def literal_processor(self, dialect: Dialect) -> Processor:
        """Return the function that writes a parameter into the SQL."""
        convert = self.bind_processor(dialect)
        return lambda value: str(convert(value)).replace("inf", "9e999")


def compare(scope: Scope, left: Element, sign: str, right: Element) -> Parts | None:
    """Compile a comparison of two decimals, unless SQLite's own is right."""
    if _rank(scope, right) > _rank(scope, left):
        left, sign, right = right, MIRRORED.get(sign, sign), left
    is_join = isinstance(right, ColumnClause) and right.table is not getattr(left, "table", None)
    if is_join and isinstance(left, ColumnClause) and sign in ("=", "IS"):
        return None  # both sides stay bare, so that SQLite can make an index for the join

    if sign != "IS NOT" and (scale := _scale(scope, left)):
        return _with_bounds(scope, left, sign, right, scale)
    if not any(is_computed(scope, each) or _scale(scope, each) for each in (left, right)):
        return None
    if sign.startswith("IS"):
        return nearest(scope, left), sign, nearest(scope, right), ""
    if isinstance(left, ColumnClause):
        return scope.operand(left), sign, nearest(scope, right), ""
    return f"numeric_value(numeric_sub({exact(scope, left)}, {exact(scope, right)}))", sign, "0", ""


def loose_bound(scope: Scope, column: Element, sign: str, bound: Element) -> Element:
    """Return a bound with which SQLite's own `<`, `>` or `!=` excludes no right row, or None.

    That holds for a bound with the column's scale, since rounding keeps the order of numbers.
    """
    scale = None if is_computed(scope, column) else _scale(scope, column)
    if scale is None:
        return None
    if isinstance(bound, BindParameter):
        loose = _Loosened(bound.type, sign, scale)
        return internals.with_other_type(bound, loose) if bound.unique else None
    is_alike = not is_computed(scope, bound) and _scale(scope, bound) == scale
    return bound if is_alike or scope.kind(bound) is INTEGER else None


def membership(scope: Scope, value: Element, sign: str, items: Element) -> str | None:
    """Compile IN and NOT IN, with a list or a subquery."""
    scale = None if is_computed(scope, value) else _scale(scope, value)
    if isinstance(items, ScalarSelect):
        if _scale(scope, items):
            named = f"SELECT NULL AS amount WHERE 0 UNION ALL SELECT * FROM {scope.sql(items)}"  # noqa: S608
            read = f"numeric_value(numeric_read(amount, {_scale(scope, items)}))"
            rows = f"(SELECT {read} AS column1 FROM ({named}))"  # noqa: S608
            if sign == "IN" and scale and _is_searched(scope, value):
                return f"{scope.operand(value)} IN {_stored_numbers(scope, value, rows, scale)}"
            return f"{nearest(scope, value)} {sign} {rows}"
        is_join = any(map(is_stored, sources_of(items)))
        return (
            f"{nearest(scope, value)} {sign} {scope.sql(items)}" if scale and not is_join else None
        )
    if not scale:
        return None
    if not isinstance(items, BindParameter):
        listed = ", ".join(nearest(scope, each) for each in getattr(items, "clauses", ()))
        return f"{nearest(scope, value)} {sign} ({listed})" if listed else None
    if sign == "IN" and items.expanding and _is_searched(scope, value):
        rows = rows_of_list(scope, items)
        return f"{scope.operand(value)} IN {_stored_numbers(scope, value, rows, scale)}"
    return f"{nearest(scope, value)} {sign} {scope.sql(items)}"


def _stored_numbers(scope: Scope, value: Element, rows: str, scale: int) -> str:
    """Return a subquery that looks up the stored numbers which stand for the `column1` of rows."""
    (column,), preparer = sources_of(value), scope.compiler.preparer
    stored, item = f"stored.{preparer.quote(column.name)}", ANY_PLACES.format("items.column1")
    least = f"(SELECT min({stored}) FROM {preparer.format_table(column.table)} AS stored WHERE"  # noqa: S608
    # It steps from one number to the next, however many rows have each. An item that no row has
    # becomes a text. So NULL gives the same answers as with the list.
    return (
        "(WITH RECURSIVE dqlite_numbers(number, high) AS ("  # noqa: S608
        f"SELECT {least} {stored} >= numeric_low({item}, {scale})), numeric_high({item}, {scale})"
        f" FROM {rows} AS items WHERE {item} IS NOT {NO_ROW}"
        f" UNION ALL SELECT {least} {stored} > dqlite_numbers.number), high"
        " FROM dqlite_numbers WHERE number <= high)"
        " SELECT iif(high IS NULL, NULL, iif(number <= high, number, '')) FROM dqlite_numbers)"
    )


def _with_bounds(scope: Scope, value: Element, sign: str, bound: Element, scale: int) -> Parts:
    text = _as_in_index(scope, value) if is_computed(scope, value) else scope.operand(value)
    number = exact(scope, bound)
    is_listed = sign == "=" and isinstance(bare(bound), BindParameter)
    if is_listed and _is_searched(scope, value, among_others=True):
        # Unlike a range, a list leaves the further columns of the index usable.
        return text, "IN", _stored_numbers(scope, value, f"(VALUES ({number}))", scale), ""
    low, high = f"numeric_low({number}, {scale})", f"numeric_high({number}, {scale})"
    if sign == "IS":
        both_null = f" AND {text} NOTNULL AND {number} NOTNULL OR {text} ISNULL AND {number} ISNULL"
        return text, "BETWEEN", f"{low} AND {high}", both_null
    if sign in ("=", "!="):
        return text, "BETWEEN" if sign == "=" else "NOT BETWEEN", f"{low} AND {high}", ""
    return text, sign, low if sign in (">=", "<") else high, ""


def _rank(scope: Scope, value: Element) -> tuple[bool, bool, bool]:
    """Return how much a side gains from staying bare."""
    has_scale = bool(_scale(scope, value))
    is_plain = isinstance(value, ColumnClause) or (has_scale and is_computed(scope, value))
    return is_plain, has_scale, bool(_indexes_of(value))


def _scale(scope: Scope, value: Element) -> int | None:
    """Return the places of a value that SQLite has as a float: in a table, or in an index."""
    if is_computed(scope, value):
        places = scope.inference.places(value)
        return places if places and places <= MAX_PLACES and _is_in_index(scope, value) else None
    return scope.inference.places(value) if any(map(is_stored, sources_of(value))) else None


def _is_in_index(scope: Scope, value: Element) -> bool:
    """Whether an index has a computation. SQLite uses it only for the same words."""
    parts = [*visitors.iterate(value)]
    tables = {each.table for each in parts if isinstance(each, Column)}
    indexed = [
        each
        for table in tables
        for index in getattr(table, "indexes", ())
        for each in index.expressions
        if not isinstance(each, str | Column)
    ]
    if not indexed or any(isinstance(each, BindParameter | ScalarSelect) for each in parts):
        return False
    words = [
        normalized(_as_in_index(scope, each, include_table=False, literal_binds=True))
        for each in (value, *indexed)
    ]
    return words[0] in words[1:]


def _as_in_index(scope: Scope, value: Element, **options: bool) -> str:
    return scope.sql(bare(value), in_index=True, **options)


def _is_searched(scope: Scope, value: Element, *, among_others: bool = False) -> bool:
    """Whether a condition chooses stored rows, and a whole index lists their values.

    RETURNING and an upsert see values that are not stored when a subquery lists them.
    `among_others`: the index must have further columns.
    """
    stack = scope.compiler.stack
    is_upsert = stack and getattr(stack[-1]["selectable"], "is_insert", False)
    if is_upsert or scope.options.get("within_columns_clause"):
        return False
    return any(
        len(_keys_of(index)) > among_others
        and not any(
            key.endswith("_where") and sql is not None for key, sql in index.dialect_kwargs.items()
        )
        for index in _indexes_of(value)
    )


def _indexes_of(value: Element) -> list[Element]:
    """Return the indexes that the metadata declares, and whose first column is this value."""
    column, *others = sources_of(value)
    if others or not isinstance(value, Column) or not isinstance(column, Column):
        return []
    return [
        each
        for each in (
            *getattr(column.table, "indexes", ()),
            *getattr(column.table, "constraints", ()),
        )
        if isinstance(each, Index | PrimaryKeyConstraint | UniqueConstraint)
        and _first_of(each) is column.table.c.get(column.key)
    ]


def _keys_of(index: Index | PrimaryKeyConstraint | UniqueConstraint) -> list[Element]:
    return list(index.expressions if isinstance(index, Index) else index.columns)


def _first_of(index: Index | PrimaryKeyConstraint | UniqueConstraint) -> Element:
    first = next(iter(_keys_of(index)), None)
    return first.element if isinstance(first, UnaryExpression) and first.modifier else first
