"""Compiles `extract` and `date_trunc`."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any

from sqlalchemy import BindParameter, ColumnClause, Extract, TextClause, type_coerce, types
from sqlalchemy.dialects.sqlite.base import SQLiteCompiler
from sqlalchemy.exc import CompileError

from ..inference.elements import Element, bare, origins_of
from ..inference.kinds import INTERVAL, TIME
from ..inference.scope import Scope
from . import zones
from .arithmetic import epoch_seconds, microseconds, whole_seconds, witness
from .microseconds import DAY, HOUR, MIDNIGHT, MINUTE, SECOND, checked, remainder, to_text

_LENGTHS = {
    "day": DAY,
    "hour": HOUR,
    "minute": MINUTE,
    "second": SECOND,
    "millisecond": 1000,
    "microsecond": 1,
}
#: From an interval's microseconds. Like a `timedelta`, it has no months.
_FIELDS_OF_INTERVAL = {
    "epoch": "({} / 1e6)",
    "year": "({} * 0)",
    "month": "({} * 0)",
    "day": f"({{}} / {DAY})",
    "hour": f"({{}} % {DAY} / {HOUR})",
    "minute": f"({{}} % {HOUR} / {MINUTE})",
    "second": f"({{}} % {MINUTE} / {SECOND})",
    "millisecond": f"({{}} % {MINUTE} / 1e3)",
    "microsecond": f"({{}} % {MINUTE})",
}
_YEAR = "CAST(strftime('%Y', {0}) AS INTEGER)"
_THURSDAY = "{0}, '-3 days', 'weekday 4'"  # an ISO week belongs to the year of its Thursday
#: From the arguments of a date function.
_FIELDS_OF_DATE = {
    "isodow": "((strftime('%w', {0}) + 6) % 7 + 1)",
    "week": f"((strftime('%j', {_THURSDAY}) + 6) / 7)",
    "isoyear": _YEAR.format(_THURSDAY),
    "quarter": "((strftime('%m', {0}) + 2) / 3)",
    "decade": f"({_YEAR} / 10)",
    "century": f"(({_YEAR} + 99) / 100)",
    "millennium": f"(({_YEAR} + 999) / 1000)",
}
#: These keep the very SQL of SQLite's dialect, which an index may repeat.
_FIELDS_OF_SQLITE = {
    field: SQLiteCompiler.extract_map[field]
    for field in ("year", "month", "day", "hour", "minute", "second", "dow", "doy", "epoch")
}
_NEW_YEAR = f"'-01-01{MIDNIGHT}'"
#: From the arguments of a date function, and the fraction. The usual units come first.
_TRUNCATIONS = {
    "day": f"strftime('%Y-%m-%d{MIDNIGHT}', {{0}})",
    "month": f"strftime('%Y-%m-01{MIDNIGHT}', {{0}})",
    "hour": "strftime('%Y-%m-%d %H:00:00.000000', {0})",
    "week": f"strftime('%Y-%m-%d{MIDNIGHT}', {{0}}, '-6 days', 'weekday 1')",
    "year": f"strftime('%Y-01-01{MIDNIGHT}', {{0}})",
    "minute": "strftime('%Y-%m-%d %H:%M:00.000000', {0})",
    "quarter": f"strftime('%Y-%m-01{MIDNIGHT}', {{0}}, 'start of month',"
    " -((strftime('%m', {0}) - 1) % 3) || ' months')",
    "second": "strftime('%Y-%m-%d %H:%M:%S.000000', {0})",
    "millisecond": "(datetime({0}) || printf('.%03d000', {1} / 1000))",
    "microsecond": "(datetime({0}) || printf('.%06d', {1}))",
    "decade": f"(substr(date({{0}}), 1, 3) || '0' || {_NEW_YEAR})",
    "century": f"(substr(10000 + ({_YEAR} - 1) / 100 * 100 + 1, 2) || {_NEW_YEAR})",
    "millennium": f"(substr(10000 + ({_YEAR} - 1) / 1000 * 1000 + 1, 2) || {_NEW_YEAR})",
}


class _Unit(types.TypeDecorator[str]):
    """Checks the unit of `date_trunc`, which a cached statement gets at each execution."""

    impl = types.String
    cache_ok = True

    def __init__(self, known: tuple[str, ...]) -> None:
        super().__init__()
        self.known = known

    def process_bind_param(self, value: str | None, dialect: object) -> str | None:
        """Return the unit's name in the SQL; raises `CompileError` for an unknown one."""
        return value if value is None else _choose("date_trunc()", value, self.known)


def extract(scope: Scope, element: Extract) -> str:
    """Compile EXTRACT. Raises `CompileError` for a field that the value lacks."""
    value = element.expr
    if scope.kind(value) is INTERVAL:
        field = _choose("extract() of an interval", element.field, _FIELDS_OF_INTERVAL)
        # A stored interval's epoch is an integer, as that of a time is.
        if field != "epoch" or any(map(scope.inference.computed, origins_of(value))):
            return _FIELDS_OF_INTERVAL[field].format(microseconds(scope, value))
    else:
        known = (*_FIELDS_OF_SQLITE, *_FIELDS_OF_DATE, "millisecond", "microsecond")
        field = _choose("extract()", element.field, known)

    if field in _FIELDS_OF_DATE:
        return _FIELDS_OF_DATE[field].format(whole_seconds(scope, value))
    if field not in _FIELDS_OF_SQLITE:
        return _FIELDS_OF_INTERVAL[field].format(remainder(microseconds(scope, value), MINUTE))
    if field == "epoch" and scope.kind(value) is TIME:
        return f"({microseconds(scope, value)} / {SECOND})"
    return f"CAST(STRFTIME('{_FIELDS_OF_SQLITE[field]}', {scope.sql(value)}) AS INTEGER)"


def date_trunc(scope: Scope, arguments: Sequence[Element]) -> str:
    """Compile `date_trunc(unit, value)`, or with a zone. Raises `CompileError` otherwise."""
    if not arguments[1:] or arguments[3:]:
        raise CompileError("date_trunc() takes a unit, a time, and perhaps a time zone")
    unit, value, *zone = map(bare, arguments)
    number = microseconds(scope, value)
    if zone:
        results = _truncations_in_zone(scope, value, zone[0])
    elif scope.kind(value) is INTERVAL:
        results = {
            name: to_text(f"({number} / {length} * {length})", INTERVAL)
            for name, length in _LENGTHS.items()
        }
    else:
        parts = whole_seconds(scope, value), remainder(number, SECOND)
        results = {name: pattern.format(*parts) for name, pattern in _TRUNCATIONS.items()}

    found = witness(scope, value)
    found = f"({found} || {scope.operand(zone[0])})" if zone else found  # which may be NULL too
    if isinstance(unit, BindParameter) and not scope.options.get("literal_binds"):
        chosen = scope.sql(type_coerce(unit, _Unit(tuple(results))))
        branches = " ".join(f"WHEN '{name}' THEN {sql}" for name, sql in results.items())
        return checked(f"CASE {chosen} {branches} END", found)

    text = scope.sql(unit) if isinstance(unit, BindParameter | ColumnClause | TextClause) else ""
    if not text.startswith("'"):
        raise CompileError(f'the unit of date_trunc() must be a text such as "day", not {unit}')
    return checked(results[_choose("date_trunc()", text.strip("'"), results)], found)


def _truncations_in_zone(scope: Scope, time: Element, zone: Element) -> dict[str, str]:
    """As on PostgreSQL, a day gets the offset of its midnight, and an hour keeps the time's."""
    zones.require_time(scope, "date_trunc", time)
    seconds, fraction = epoch_seconds(scope, time), remainder(microseconds(scope, time), SECOND)
    local = zones.shifted(scope, zone, seconds, to_local=True)
    results = {}
    for name, pattern in _TRUNCATIONS.items():
        if name.endswith("second"):
            results[name] = pattern.format(f"{seconds}, 'unixepoch'", fraction)
            continue
        start = f"unixepoch({pattern.format(f"{local}, 'unixepoch'")})"
        if name in ("hour", "minute"):
            start = f"{start} - {local} + {seconds}"
        else:
            start = zones.shifted(scope, zone, start, to_local=False)
        results[name] = f"(datetime({start}, 'unixepoch') || '.000000')"
    return results


def _choose(function: str, given: Any, known: Collection[str]) -> str:
    """Return the name of a unit that is given in any letter case, or in the plural."""
    name = str(given).lower().removesuffix("s")
    if name not in known:
        raise CompileError(f"{function} has no unit {given!r}: use one of {', '.join(known)}")
    return name
