"""Compares times and decimals by their values, and enums by their order.

Of two times, only one is respelled: the *bound*. The other stays bare, so its index is searched.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum, auto
from typing import NamedTuple

from sqlalchemy import BindParameter, Boolean, Cast, ScalarSelect, Tuple
from sqlalchemy.exc import CompileError
from sqlalchemy.sql import operators

from ...common import internals
from ..inference.elements import MIRRORED, Element, bare, call_of, origins_of
from ..inference.kinds import DATE, DATETIME, ENUM, INTERVAL, NUMBERS, TIME, TIMES
from ..inference.scope import Scope
from ..numbers import decimal_comparisons
from ..schema.indexes import is_in_condition
from ..times import spellings, zones
from ..times.arithmetic import NUMERIC_FUNCTIONS, keep_numbers, microseconds, result_kind
from . import documents, enums, uuids

SIGNS: dict[object, str] = {
    operators.lt: "<",
    operators.le: "<=",
    operators.gt: ">",
    operators.ge: ">=",
    operators.eq: "=",
    operators.ne: "!=",
    operators.is_not_distinct_from: "IS",
    operators.is_distinct_from: "IS NOT",
}
_SPELLED = ({DATETIME}, {DATETIME, DATE}, {TIME})


class _Rank(IntEnum):
    """Of two times, the one with the lower rank is the bound."""

    PARAMETER = auto()
    CLOCK = auto()
    COMPUTED = auto()
    STORED_DATE = auto()
    STORED = auto()  #: may have any writer's spelling, so it is never a bound


class _Comparison(NamedTuple):
    """The SQL of a comparison, in parts."""

    left: str
    sign: str
    right: str
    rest: str = ""  #: further conditions, beginning with AND or OR

    def __str__(self) -> str:
        text = f"{self.left} {self.sign} {self.right}"
        return f"({text}{self.rest})" if self.rest else text


def comparison(scope: Scope, binary: Element) -> str | None:
    """Compile `=`, `<` and their relatives."""
    left, sign, right = bare(binary.left), SIGNS[binary.operator], bare(binary.right)
    if isinstance(left, Tuple) and isinstance(right, Tuple):
        return _compare_rows(scope, left.clauses, sign, right.clauses)
    found = _compare(scope, left, sign, right)
    if found is None:
        refuse_text_beside_number(scope, left, sign, right)
        text = documents.equality(scope, left, sign, right)
        return text or uuids.equality(scope, left, sign, right)
    if sign in ("<", ">", "!=") and (plain := _implied(scope, left, sign, right)):
        return f"({plain} AND {found})"
    return str(found)


def _implied(scope: Scope, left: Element, sign: str, right: Element) -> _Comparison | None:
    """Return a plain comparison that excludes no right row, if it is worth adding.

    That of two stored times is cheaper. Others select a partial index that has the same words.
    """
    kind = scope.kind(left)
    if kind in TIMES and all(
        _rank(scope, _without_cast(scope, each)) is _Rank.STORED for each in (left, right)
    ):
        return _plain(scope, left, sign, right)
    if scope.is_in_schema or not is_in_condition(left, sign):
        return None
    if kind in TIMES:
        return _plain(scope, left, sign, right) if isinstance(right, BindParameter) else None
    bound = None if kind is ENUM else decimal_comparisons.loose_bound(scope, left, sign, right)
    return None if bound is None else _plain(scope, left, sign, bound)


def between(scope: Scope, binary: Element) -> str | None:
    """Compile BETWEEN and NOT BETWEEN."""
    value, low, high = map(bare, (binary.left, *binary.right.clauses))
    refuse_text_beside_number(scope, value, ">=", low)
    above, below = _compare(scope, value, ">=", low), _compare(scope, value, "<=", high)
    if not (above or below):
        return None
    if scope.kind(value) is not ENUM and scope.is_in_index:
        return None
    above = above or _plain(scope, value, ">=", low)
    below = below or _plain(scope, value, "<=", high)
    negation = "NOT " if binary.operator is operators.not_between_op else ""
    if (above.left, above.sign) == (below.left, ">="):
        return f"{above.left} {negation}BETWEEN {above.right} AND {below.right}"
    return f"({negation}({above} AND {below}))"


def membership(scope: Scope, binary: Element) -> str | None:
    """Compile IN and NOT IN with a list or a subquery of times or decimals."""
    value, items = bare(binary.left), bare(binary.right)
    kinds = {scope.kind(value), scope.kind(items)}
    sign = "IN" if binary.operator is operators.in_op else "NOT IN"
    refuse_text_beside_number(scope, value, sign, items)
    if _compares_decimals(scope, value):
        return decimal_comparisons.membership(scope, value, sign, items)
    if scope.is_like_file or kinds not in _SPELLED:
        text = documents.membership(scope, value, sign, items)
        return text or uuids.membership(scope, value, sign, items)
    if isinstance(items, ScalarSelect):
        ranks = {_rank(scope, value), _rank(scope, items)}
        if len(kinds) == len(ranks) == 1:  # as in a join, stored times are compared as they are
            return None
        found = spellings.normalized(scope.operand(value))
        return f"{found} {sign} {spellings.normalized_rows(scope.sql(items))}"
    if not isinstance(items, BindParameter) or not items.expanding:
        return None
    if scope.is_in_schema:  # a schema takes no subquery
        return None
    return f"{scope.operand(value)} {sign} {spellings.all_in_list(scope, items)}"


def _plain(scope: Scope, left: Element, sign: str, right: Element) -> _Comparison:
    return _Comparison(scope.operand(left), sign, scope.operand(right))


def _compare(scope: Scope, left: Element, sign: str, right: Element) -> _Comparison | None:
    """Compile a comparison of two values, unless SQLite's own is right."""
    kinds = {scope.kind(left), scope.kind(right)}
    if ENUM in kinds and sign in MIRRORED and not scope.is_like_file:
        if labels := enums.labels_of(scope, (left, right)):
            first, second = (enums.position(scope, each, labels) for each in (left, right))
            return _Comparison(first, sign, second)
    elif kinds in _SPELLED or kinds == {INTERVAL}:
        return _compare_times(scope, left, sign, right)
    elif kinds == {TIME, INTERVAL} and not scope.is_like_file:
        raise CompileError("cannot compare a time of day with an interval: cast it to Interval")
    elif INTERVAL in kinds and not scope.is_like_file:
        _refuse_length_beside_number(scope, left, right)
        keep_numbers(scope, (left, right))
    elif _compares_decimals(scope, left, right):
        parts = decimal_comparisons.compare(scope, left, sign, right)
        return None if parts is None else _Comparison(*parts)
    return None


def _compares_decimals(scope: Scope, *sides: Element) -> bool:
    return scope.are_decimals(*sides) and not scope.is_in_schema


def _refuse_length_beside_number(scope: Scope, *sides: Element) -> None:
    """Raise `CompileError` for `abs(ended - began) < timedelta(...)`, which is always true."""
    length, other = sorted(sides, key=lambda side: scope.kind(side) is not INTERVAL)
    is_number = scope.kind(other) in NUMBERS or call_of(other)[0] in NUMERIC_FUNCTIONS
    if is_number and isinstance(length, BindParameter):
        raise CompileError(
            f"cannot compare the number {other} with a timedelta: compare two intervals, or"
            ' extract("epoch", ...) with total_seconds()'
        )


def refuse_text_beside_number(scope: Scope, left: Element, sign: str, right: Element) -> None:
    """Raise `CompileError` for `item.astext > 9`, which is false for 10, or for `!= True`."""
    if scope.is_like_file or not any(map(documents.is_astext, (left, right))):
        return
    if any(scope.kind(x) in NUMBERS or isinstance(x.type, Boolean) for x in (left, right)):
        raise CompileError(
            f"cannot compare the text of astext with a number or a Boolean by {sign}: use"
            ' column["key"].as_integer(), as_float() or as_boolean()'
        )


def _compare_times(scope: Scope, left: Element, sign: str, right: Element) -> _Comparison | None:
    left, right = _without_cast(scope, left), _without_cast(scope, right)
    ranks = _rank(scope, left), _rank(scope, right)
    if scope.is_like_file and _Rank.COMPUTED not in ranks:
        return None
    if _Rank.CLOCK not in ranks and scope.is_in_index:
        return None

    # No index serves two values of one row, nor two values that are not stored.
    is_one_row = internals.are_of_one_row(left, right)
    is_arithmetic = result_kind(scope, left) or result_kind(scope, right)
    if is_arithmetic and (is_one_row or max(ranks) <= _Rank.COMPUTED):
        return _Comparison(microseconds(scope, left), sign, microseconds(scope, right))
    if scope.kind(left) is INTERVAL:  # only SQLAlchemy writes these, so they have one spelling
        return None
    if ranks == (_Rank.COMPUTED, _Rank.COMPUTED) and scope.kind(left) is scope.kind(right):
        return None  # they are spelled alike, and a join gets its automatic index
    if min(ranks) is _Rank.STORED:
        if not is_one_row:  # a join needs both sides bare
            return None
        first, second = (spellings.normalized(scope.operand(each)) for each in (left, right))
        return _Comparison(first, sign, second)

    if ranks[0] < ranks[1]:
        return _with_bound(scope, right, MIRRORED.get(sign, sign), left)
    return _with_bound(scope, left, sign, right)


def _with_bound(scope: Scope, time: Element, sign: str, bound: Element) -> _Comparison:
    value = scope.operand(time)
    if sign in ("<", ">="):
        return _Comparison(value, sign, spellings.shortest(scope, bound))
    if sign in (">", "<="):
        return _Comparison(value, sign, spellings.longest(scope, bound))

    first, *others = spellings.all_of(scope, bound)
    if sign in ("IS", "IS NOT"):
        rest = (f" {'OR' if sign == 'IS' else 'AND'} {value} {sign} {each}" for each in others)
        return _Comparison(value, sign, first, "".join(rest))
    # Unlike a range, a list leaves the further columns of an index usable.
    return _Comparison(value, "IN" if sign == "=" else "NOT IN", f"({', '.join([first, *others])})")


def _without_cast(scope: Scope, time: Element) -> Element:
    """Return a time without casts that change nothing."""
    while isinstance(time, Cast) and not _converts(scope, time):
        time = bare(time.clause)
    return time


def _converts(scope: Scope, cast: Element) -> bool:
    return isinstance(cast.clause, BindParameter) or scope.kind(cast) is not scope.kind(cast.clause)


def _rank(scope: Scope, time: Element) -> _Rank:
    if isinstance(time, BindParameter):
        return _Rank.PARAMETER
    if isinstance(time, spellings.CLOCKS):
        return _Rank.CLOCK
    if all(_is_computed(scope, each) for each in origins_of(time)):
        return _Rank.COMPUTED
    return _Rank.STORED_DATE if scope.kind(time) is DATE else _Rank.STORED


def _is_computed(scope: Scope, time: Element) -> bool:
    is_cast = isinstance(time, Cast) and _converts(scope, time)
    name, arguments = call_of(time)
    is_converted = name == "timezone" and arguments and not zones.is_utc(scope, arguments[0])
    return bool(is_cast or result_kind(scope, time) or name == "date_trunc" or is_converted)


def _compare_rows(
    scope: Scope, row: Sequence[Element], sign: str, bounds: Sequence[Element]
) -> str | None:
    """Compile `(created, id) > (?, ?)`, as for the next page of a list."""
    if scope.is_like_file or len(row) != len(bounds) or sign.startswith("IS"):
        return None
    pairs = [(bare(value), bare(bound)) for value, bound in zip(row, bounds, strict=True)]
    if not any(scope.kind(value) in (DATETIME, DATE, TIME, ENUM) for value, _ in pairs):
        return None
    if sign in ("=", "!="):
        found = [_compare(scope, value, "=", bound) for value, bound in pairs]
        if not any(found):
            return None
        parts = (
            str(each or _plain(scope, a, "=", b)) for each, (a, b) in zip(found, pairs, strict=True)
        )
        return f"({'NOT ' if sign == '!=' else ''}({' AND '.join(parts)}))"

    fields = [_field(scope, value, sign, bound) for value, bound in pairs]
    if not any(fields):
        return None
    filled = (each or _plain_field(scope, *pair) for each, pair in zip(fields, pairs, strict=True))
    key, limit, left, right = (f"({', '.join(each)})" for each in zip(*filled, strict=True))
    exact = f"{left} {sign} {right}"
    if (key, limit) == (left, right):
        return exact
    return f"({key} {sign[0]}= {limit} AND {exact})"


class _Field(NamedTuple):
    """One place in a comparison of rows: what finds the start in an index, and what decides."""

    key: str
    limit: str
    left: str
    right: str


def _field(scope: Scope, value: Element, sign: str, bound: Element) -> _Field | None:
    if labels := enums.labels_of(scope, (value, bound)):
        left, right = (enums.position(scope, each, labels) for each in (value, bound))
        return _Field(left, right, left, right)
    if {scope.kind(value), scope.kind(bound)} in _SPELLED and _rank(scope, bound) < _Rank.STORED:
        limit = spellings.shortest if sign[0] == ">" else spellings.longest
        left, right = (spellings.normalized(scope.operand(each)) for each in (value, bound))
        return _Field(scope.operand(value), limit(scope, bound), left, right)
    return None


def _plain_field(scope: Scope, value: Element, bound: Element) -> _Field:
    left, right = scope.operand(value), scope.operand(bound)
    return _Field(left, right, left, right)
