"""Compares decimals by the values that they stand for.

A column stays bare, so that its index is searched. The other side becomes a *bound*: the least or
the greatest stored number that stands for a value on the right side of the comparison.
"""

from __future__ import annotations

from sqlalchemy import (
    BindParameter,
    Column,
    ColumnClause,
    Index,
    PrimaryKeyConstraint,
    ScalarSelect,
    UnaryExpression,
    UniqueConstraint,
    type_coerce,
)
from sqlalchemy.sql import visitors

from dqlite_dbapi.sql.identifiers import normalized
from dqlite_dbapi.sql.rounding import MAX_PLACES

from ..inference.decimal_kinds import is_stored, places_of, sources_of
from ..inference.elements import MIRRORED, Element, bare
from ..inference.scope import Scope
from ..times.spellings import NO_ROW, ListItem
from .decimals import exact, is_computed, nearest
from .plain_sql import ANY_PLACES

#: The left side, the sign and the right side of a comparison, and further conditions.
Parts = tuple[str, str, str, str]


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


def membership(scope: Scope, value: Element, sign: str, items: Element) -> str | None:
    """Compile IN and NOT IN, with a list or a subquery."""
    scale = None if is_computed(scope, value) else _scale(scope, value)
    if isinstance(items, ScalarSelect):
        if _scale(scope, items) and not (scale and _is_indexed(value)):
            named = f"SELECT NULL AS amount WHERE 0 UNION ALL SELECT * FROM {scope.sql(items)}"  # noqa: S608
            read = f"numeric_value(numeric_read(amount, {_scale(scope, items)}))"
            return f"{nearest(scope, value)} {sign} (SELECT {read} FROM ({named}))"  # noqa: S608
        is_join = any(map(is_stored, sources_of(items)))
        return (
            f"{nearest(scope, value)} {sign} {scope.sql(items)}" if scale and not is_join else None
        )
    if not scale:
        return None
    if not isinstance(items, BindParameter):
        listed = ", ".join(nearest(scope, each) for each in getattr(items, "clauses", ()))
        return f"{nearest(scope, value)} {sign} ({listed})" if listed else None
    if sign == "IN" and items.expanding and _is_indexed(value):
        return f"{scope.operand(value)} IN {_stored_numbers(scope, value, items, scale)}"
    return f"{nearest(scope, value)} {sign} {scope.sql(items)}"


def _stored_numbers(scope: Scope, value: Element, items: Element, scale: int) -> str:
    """Compile a list as a subquery that looks up the stored numbers which stand for its items."""
    (column,), preparer = sources_of(value), scope.compiler.preparer
    rows = scope.sql(type_coerce(items, ListItem(items.type)))[1:-1]
    stored, item = f"stored.{preparer.quote(column.name)}", ANY_PLACES.format("items.column1")
    # An item that no row has becomes a text. So NULL gives the same answers as with the list.
    return (
        f"(SELECT iif({item} IS NULL, NULL, ifnull({stored}, '')) FROM (VALUES {rows}) AS items"  # noqa: S608
        f" LEFT JOIN {preparer.format_table(column.table)} AS stored ON {stored} BETWEEN"
        f" numeric_low({item}, {scale}) AND numeric_high({item}, {scale})"
        f" WHERE {item} IS NOT {NO_ROW})"
    )


def _with_bounds(scope: Scope, value: Element, sign: str, bound: Element, scale: int) -> Parts:
    text = _as_in_index(scope, value) if is_computed(scope, value) else scope.operand(value)
    number = exact(scope, bound)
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
    return is_plain, has_scale, _is_indexed(value)


def _scale(scope: Scope, value: Element) -> int | None:
    """Return the places of a value that SQLite has as a float: in a table, or in an index."""
    if is_computed(scope, value):
        places = places_of(scope, value)
        return places if places and places <= MAX_PLACES and _is_in_index(scope, value) else None
    return places_of(scope, value) if any(map(is_stored, sources_of(value))) else None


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


def _is_indexed(value: Element) -> bool:
    """Whether a value is the first column of an index that the metadata declares."""
    column, *others = sources_of(value)
    if others or not isinstance(value, Column) or not isinstance(column, Column):
        return False
    return any(
        _first_of(each) is column.table.c.get(column.key)
        for each in (
            *getattr(column.table, "indexes", ()),
            *getattr(column.table, "constraints", ()),
        )
        if isinstance(each, Index | PrimaryKeyConstraint | UniqueConstraint)
    )


def _first_of(index: Index | PrimaryKeyConstraint | UniqueConstraint) -> Element:
    first = next(iter(index.expressions if isinstance(index, Index) else index.columns), None)
    return first.element if isinstance(first, UnaryExpression) and first.modifier else first
