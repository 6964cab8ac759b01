"""Writes a constant default as its column stores that value. It is read as PostgreSQL reads it.

SQLite keeps a default as it is typed. So `'09:00'` would not equal `time(9)`, and an `Interval`
could not read `'30 minutes'`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time, timedelta, timezone
from decimal import MAX_PREC, ROUND_HALF_UP, Context, Decimal
from typing import Any
from uuid import UUID

from sqlalchemy import types
from sqlalchemy.engine import Dialect

from dqlite_dbapi import DataError
from dqlite_dbapi.sql.identifiers import literal

from ...types.arrays import JsonArray
from ...types.colspecs import BINARY, stored_type
from ...types.decimals import ExactNumeric, scale_of

#: The words that PostgreSQL takes for a Boolean.
TRUE_WORDS = ("1", "on", "t", "true", "y", "yes")
FALSE_WORDS = ("0", "off", "f", "false", "n", "no")
_STRING = re.compile(r"'((?:[^']|'')*)'")
_DIGITS = r"[-+]?(?:\d+\.?\d*|\.\d+)"
_NUMBER = re.compile(rf"{_DIGITS}(?:e[-+]?\d{{1,3}})?", re.I | re.A)
_MOMENT = re.compile(
    r"(?:(?P<year>\d{4})(?:[-/](?P<month>\d\d?)[-/](?P<day>\d\d?)|(?P<mm>\d\d)(?P<dd>\d\d)))?"
    r"(?:(?(year)(?:t| +))(?P<hour>\d\d?):(?P<minute>\d\d?)(?::(?P<second>\d\d?(?:\.\d*)?))?"
    r" *(?P<half>[ap]m)? *(?:z|utc|gmt|(?P<hours>[-+]\d\d?):?(?P<minutes>\d\d)?)?)?",
    re.A,
)
_EPOCH = datetime(1970, 1, 1)  # as `Interval` has it
#: Microseconds. Months and years are missing, since they have no fixed length.
_UNITS = {
    name: size
    for size, names in {
        1: "us usec usecs microsecond microseconds",
        10**3: "ms msec msecs millisecond milliseconds",
        10**6: "s sec secs second seconds",
        60 * 10**6: "m min mins minute minutes",
        3600 * 10**6: "h hr hrs hour hours",
        86400 * 10**6: "d day days",
        7 * 86400 * 10**6: "w week weeks",
    }.items()
    for name in names.split()
}
_PART = re.compile(
    rf"([-+]?)(\d+):(\d+)(?::(\d+\.?\d*))?(?![\d.])[ ,]*|({_DIGITS}) *([a-z]*)[ ,]*", re.A
)
_ISO_DURATION = re.compile(rf"p((?:{_DIGITS}[wd])*)(?:t((?:{_DIGITS}[hms])+))?")
_ITEM = re.compile(r'"((?:[^"\\]|\\.)*)"|[^{},"\s](?:[^{},"]*[^{},"\s])?|[{}]', re.S)
_BYTE = re.compile(rb"\\(\\|[0-3][0-7]{2})?")


def stored_constant(sql: str, type_: types.TypeEngine[Any], dialect: Dialect) -> str | None:
    """Return the SQL of a string or number as the type stores it; None if it needs no change.

    Raises `ValueError`, with the remedy, if it is no value of the type.
    """
    string = _STRING.fullmatch(sql)
    if not (string or _NUMBER.fullmatch(sql)):
        return None
    text = string[1].replace("''", "'") if string else sql
    stored = stored_type(type_, dialect)
    read = _interval if _is_interval(type_, dialect) else None
    for kind, reader in _READERS.items():
        if isinstance(stored, kind):
            try:
                written = (read or reader)(text, stored, dialect)
            except ValueError, ArithmeticError:
                if kind in _TIMES and _has_own_format(stored, dialect):
                    return None
                raise ValueError(_PROBLEMS[read or reader]) from None
            return None if written in (sql, text) else written
    return None


def _is_interval(type_: types.TypeEngine[Any], dialect: Dialect) -> bool:
    layer = type_.dialect_impl(dialect)
    while isinstance(layer, types.TypeDecorator) and not isinstance(layer, types.Interval):
        layer = layer.impl_instance
    return isinstance(layer, types.Interval)


def _has_own_format(type_: Any, dialect: Dialect) -> bool:
    """Whether a type for times has a `storage_format` or conversions of its own."""
    sample: Any = _EPOCH.replace(day=2, microsecond=1)
    if not isinstance(type_, types.DateTime):
        sample = sample.date() if isinstance(type_, types.Date) else sample.time()
    store = type_.bind_processor(dialect)
    return store is not None and str(store(sample)) != str(sample)


def _written(value: object, text: str, type_: Any, dialect: Dialect) -> str:
    """Return the SQL of a time, or its `text` if that is in the type's own format already."""
    store = type_.bind_processor(dialect) or str
    with suppress(ValueError, TypeError):
        if store(type_.result_processor(dialect, None)(text)) == text:
            return text
    stored = store(value)
    return str(stored) if isinstance(stored, int | float) else literal(str(stored))


def _moment(text: str) -> tuple[date | None, time | None]:
    """Parse a date, a time of day, or both."""
    text = text.strip().lower()
    if not (found := _MOMENT.fullmatch("1970-01-01 00:00" if text == "epoch" else text)):
        raise ValueError(text)
    day = clock = zone = None
    if found["year"]:
        month, number = found["month"] or found["mm"], found["day"] or found["dd"]
        day = date(int(found["year"]), int(month), int(number))
    if hours := found["hours"]:
        minutes = int(hours[0] + (found["minutes"] or "0"))
        zone = (
            timezone(timedelta(hours=int(hours), minutes=minutes))
            if int(hours) or minutes
            else None
        )
    if found["hour"]:
        hour = int(found["hour"])
        if found["half"] and hour <= 12:  # noqa: PLR2004
            hour = hour % 12 + (12 if found["half"] == "pm" else 0)
        second, fraction = divmod(round(Decimal(found["second"] or 0) * 10**6), 10**6)
        clock = time(hour, int(found["minute"]), second, fraction, zone)
    return day, clock


def _date(text: str, type_: Any, dialect: Dialect) -> str:
    day, _ = _moment(text)
    if day is None:
        raise ValueError(text)
    return _written(day, text, type_, dialect)


def _time(text: str, type_: Any, dialect: Dialect) -> str:
    _, clock = _moment(text)
    if clock is None or clock.tzinfo:
        raise ValueError(text)
    return _written(clock, text, type_, dialect)


def _datetime(text: str, type_: Any, dialect: Dialect) -> str:
    day, clock = _moment(text)
    # Without `timezone=True`, PostgreSQL ignores the offset here, but not that of a parameter.
    if day is None or (clock and clock.tzinfo and not type_.timezone):
        raise ValueError(text)
    return _written(datetime.combine(day, clock or time()), text, type_, dialect)


def _interval(text: str, type_: Any, dialect: Dialect) -> str:
    if re.match(r"\d{4}-\d\d-\d\d", text):  # as it is stored
        return _datetime(text, type_, dialect)

    words = text.lower().strip("@ ")
    if iso := _ISO_DURATION.fullmatch(words):
        words = "".join(iso.groups(""))
    rest, total = words.removesuffix(" ago"), Decimal(0)
    while part := _PART.match(rest):
        sign, hours, minutes, seconds, number, unit = part.groups("")
        rest = rest[part.end() :]
        if hours:
            whole = int(hours) * 3600 + int(minutes) * 60 + Decimal(seconds or 0)
            total += (-whole if sign == "-" else whole) * _UNITS["s"]
        elif unit in _UNITS or not (unit or rest) or (not unit and re.match(r"\d+:", rest)):
            total += Decimal(number) * _UNITS[unit or ("d" if rest else "s")]
        else:
            raise ValueError(text)
    if rest or not words:
        raise ValueError(text)
    length = timedelta(microseconds=round(-total if words.endswith(" ago") else total))
    return _written(_EPOCH + length, text, type_, dialect)


def _uuid(text: str, type_: Any, dialect: Dialect) -> str:
    # A subclass with a format of its own gets what it would store.
    value = UUID(text)
    store = type_.bind_processor(dialect)
    stored = store(value if type_.as_uuid else str(value)) if store else value.hex
    return literal(stored) if isinstance(stored, str) else text


def _boolean(text: str, type_: Any, dialect: Dialect) -> str:
    word = text.strip().lower()
    if word not in TRUE_WORDS + FALSE_WORDS:
        raise ValueError(text)
    return "1" if word in TRUE_WORDS else "0"


def _decimal(text: str, type_: Any, dialect: Dialect) -> str:
    if not _NUMBER.fullmatch(text.strip()):
        raise ValueError(text)
    number, scale = Decimal(text), scale_of(type_)
    if scale is None:
        return text
    rounded = Context(MAX_PREC, ROUND_HALF_UP).quantize(number, Decimal(f"1e{-scale}"))
    return text if rounded == number else f"{rounded:f}"


def _json(text: str, type_: Any, dialect: Dialect) -> str:
    type_.result_processor(dialect, None)(text)  # with the engine's `json_deserializer`
    return text


def _array(text: str, type_: Any, dialect: Dialect) -> str:
    """Read `{a,"b c"}`. JSON stays as it is: that is how a reflected table has it."""

    def as_json(part: re.Match[str]) -> str:
        if part[1] is not None:
            return json.dumps(re.sub(r"\\(.)", r"\1", part[1], flags=re.S))
        return {"{": "[", "}": "]", "null": "null"}.get(part[0].lower()) or json.dumps(part[0])

    def value_of(item: Any) -> Any:
        if isinstance(item, list):
            return [*map(value_of, item)]
        if item is not None and isinstance(stored, types.Boolean):
            return _boolean(item, stored, dialect) == "1"
        return _bytes(item) if item is not None and isinstance(stored, BINARY) else item

    if text.startswith("["):
        type_.result_processor(dialect, None)(text)
        return text
    stored = stored_type(type_.item_type, dialect)
    try:
        items = value_of(json.loads(_ITEM.sub(as_json, text)))
        return literal(type_.bind_processor(dialect)(items))
    except DataError, LookupError, TypeError:
        raise ValueError(text) from None


def _binary(text: str, type_: Any, dialect: Dialect) -> str:
    return f"(x'{_bytes(text).hex()}')"


def _bytes(text: str) -> bytes:
    def byte(escape: re.Match[bytes]) -> bytes:
        if escape[1] is None:
            raise ValueError(text)
        return b"\\" if escape[1] == b"\\" else bytes([int(escape[1], 8)])

    return bytes.fromhex(text[2:]) if text.startswith("\\x") else _BYTE.sub(byte, text.encode())


_TIMES = (types.Date, types.Time, types.DateTime)
#: Each returns the SQL of the stored value, or the text itself if that needs no change.
_READERS: dict[Any, Callable[[str, Any, Dialect], str]] = {
    types.Date: _date, types.Time: _time, types.DateTime: _datetime, types.Uuid: _uuid,
    types.Boolean: _boolean, ExactNumeric: _decimal, types.JSON: _json,
    BINARY: _binary, JsonArray: _array,
}  # fmt: skip
_PROBLEMS: dict[object, str] = {
    _date: "it is no date. Write it like '2026-01-31'",
    _time: "it is no time of day without an offset. Write it like '09:30:00'",
    _datetime: (
        "it is no date and time, or has an offset that the type lacks. Write it like"
        " '2026-01-31 09:30:00'. If alter_column() changes an Interval, pass that as existing_type"
    ),
    _interval: (
        "it is no interval of a fixed length. Write it in weeks, days, hours, minutes and seconds,"
        " like '30 days 12 hours'"
    ),
    _uuid: "it is no UUID. Write 32 hexadecimal digits, with or without hyphens",
    _boolean: "it is no Boolean. Write 'true' or 'false'",
    _decimal: "it is no number. Write it like '19.99'",
    _json: "it is no JSON document. Write it like '{}', or a string like '\"text\"'",
    _array: "it is no list of the items' type. Write it like '{}' or '{1,2}'",
    _binary: "it has a stray backslash. Write the bytes in hexadecimal, like '\\x00ff'",
}
