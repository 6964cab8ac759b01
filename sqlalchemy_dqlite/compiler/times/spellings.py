"""SQL for the spellings of one time.

SQLAlchemy writes `2024-03-01 13:00:00.000000`. CURRENT_TIMESTAMP leaves out the fraction, other
programs have milliseconds, and a date has no time of day. Each of these is a prefix of the first.
So the texts compare like their values, if a lower bound is the shortest and an upper the longest.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from sqlalchemy import ColumnElement, Grouping, type_coerce, types
from sqlalchemy.sql.functions import current_time, current_timestamp, localtimestamp, now

from ..inference.elements import Element
from ..inference.kinds import DATE, TIME, Type
from ..inference.scope import Scope
from .microseconds import MIDNIGHT

#: The functions for the present time. In a schema they are SQLite's own, which have no fraction.
CLOCKS = (now, current_timestamp, localtimestamp, current_time)
#: Makes each spelling from the longest one.
_SPELLINGS = (
    "{}",
    "replace({}, '.000000', '')",
    "rtrim(replace({} || ' ', '000 ', ''))",
    f"replace({{}}, '{MIDNIGHT}', '')",
)
#: Stands in for the rows of an empty list, since VALUES needs one.
NO_ROW = "('')"


class ListItem(types.TypeDecorator[Any]):
    """Makes the items in the list of an IN the rows of VALUES."""

    impl: Any = types.NullType
    cache_ok = True

    def __init__(self, impl: Type) -> None:
        """Store the items as the type `impl` does."""
        self.impl = impl

    def bind_expression(self, bindparam: Any) -> ColumnElement[Any]:
        """Return one row."""
        return Grouping(bindparam)


def longest(scope: Scope, time: Element) -> str:
    """Compile a date, a clock, or a time in SQLAlchemy's spelling, in that spelling."""
    text = scope.operand(time)
    if scope.kind(time) is DATE:
        return _midnight(text)
    is_short = isinstance(time, CLOCKS) and not text.startswith("strftime(")
    return f"({text} || '.000000')" if is_short else text


def shortest(scope: Scope, time: Element) -> str:
    """Compile a time as a text that sorts before its spellings, and after all earlier times."""
    kind = scope.kind(time)
    if kind is TIME:  # its column would take a bare hour for a number
        return f"rtrim(rtrim({longest(scope, time)}, '0'), '.')"
    return scope.operand(time) if kind is DATE else f"rtrim({scope.sql(time)}, '0:. ')"


def normalized(text: str) -> str:
    """Return a value that is the same for all spellings of a time. A number stays as it is."""
    return f"iif({text} > '', rtrim({text}, '0:. '), {text})"


def normalized_rows(subquery: str) -> str:
    """Return a subquery with the `normalized` times of another, whose column may lack a name."""
    named = f"SELECT NULL AS time WHERE 0 UNION ALL SELECT * FROM {subquery}"  # noqa: S608
    return f"(SELECT {normalized('time')} FROM ({named}))"  # noqa: S608


def all_of(scope: Scope, time: Element) -> list[str]:
    """Compile a time in each spelling."""
    text = longest(scope, time)
    return [each.format(text) for each in _SPELLINGS]


def all_in_list(scope: Scope, items: Element) -> str:
    """Compile the list of an IN as a subquery that has each spelling of each time."""
    text = _midnight("{}") if scope.kind(items) is DATE else "{}"
    return each_in_list(scope, items, [each.format(text) for each in _SPELLINGS])


def rows_of_list(scope: Scope, items: Element) -> str:
    """Compile the list of an IN as a table with `column1`. An empty one gets `NO_ROW`."""
    return f"(VALUES {scope.sql(type_coerce(items, ListItem(items.type)))[1:-1]})"


def each_in_list(scope: Scope, items: Element, forms: Sequence[str]) -> str:
    """Compile the list of an IN as a subquery that has each item in each of these forms."""
    rows = rows_of_list(scope, items)
    cases = " ".join(f"WHEN {n} THEN {f.format('items.column1')}" for n, f in enumerate(forms))
    numbers = ", ".join(f"({n})" for n in range(len(forms)))
    return (
        f"(SELECT CASE spellings.column1 {cases} END FROM {rows} AS items,"  # noqa: S608
        f" (VALUES {numbers}) AS spellings WHERE items.column1 IS NOT {NO_ROW})"
    )


def _midnight(date: str) -> str:
    return f"substr({date} || '{MIDNIGHT}', 1, 26)"  # a `Date` column may hold a whole time
