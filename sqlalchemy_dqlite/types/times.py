"""Keeps the instant of an aware time, and the meaning of each stored one.

The dialect declares a time column as `at /* UTC */ /* uniform */ DATETIME`. The digits in a column
without the mark for UTC are in a zone that only the user knows, and names with the URL's option
`timezone`.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime, time, timedelta
from typing import TYPE_CHECKING, Any

from sqlalchemy import types
from sqlalchemy.dialects import sqlite

from dqlite_dbapi import DataError

from ..common import internals
from ..common.meaning import meaning_of

if TYPE_CHECKING:
    from ..common.typing_aliases import DialectArg

_Processor = Callable[[Any], Any]
#: Stands for the driver's type of a result column whose times are in an unknown zone.
UNKNOWN_ZONE = object()
_LENGTH = len("2024-03-01 13:00:00.000000")
_AS_THEY_ARE = (None, UTC)


class OffsetTime(str):
    """The text of a time in another zone than UTC. Its column decides which digits are stored."""

    __slots__ = ("local", "utc")
    local: str
    utc: str


class DateTime(sqlite.DATETIME):
    """Stores an aware time in UTC, and a naive one as it is."""

    def bind_processor(self, dialect: DialectArg) -> _Processor:
        """Return the function that converts a datetime for storing."""
        store: _Processor = super().bind_processor(dialect)  # type: ignore[assignment]
        is_iso = has_iso_format(self)
        zone, takes_texts = dialect.timezone, meaning_of(dialect).translates_expressions

        def spell(value: Any) -> Any:
            if type(value) is datetime and is_iso:  # the same text, in half the time
                return value.isoformat(" ", "microseconds")[:_LENGTH]
            return store(value)

        def process(value: Any) -> object:
            if type(value) is datetime and value.tzinfo in _AS_THEY_ARE and is_iso:
                return value.isoformat(" ", "microseconds")[:_LENGTH]
            if takes_texts and isinstance(value, str):
                value = parse_time(value, self)
            utc = spell(value.astimezone(UTC) if is_aware(value) else value)
            if zone == "utc" or not has_other_zone(value):
                return utc
            local = spell(value)
            text = OffsetTime(local if zone == "naive" else utc)  # as a literal
            text.utc, text.local = utc, local
            return text

        return process

    def result_processor(self, dialect: DialectArg, coltype: object) -> _Processor:
        """Return the function that converts a stored text."""
        parse: Any = super().result_processor(dialect, coltype)

        def parse_text(value: object) -> object:
            # With `detect_types`, the driver has made a datetime.
            return parse(value) if isinstance(value, str) else value

        read = parse_text if dialect.native_datetime else parse
        if not self.timezone or dialect.timezone == "naive" or coltype is UNKNOWN_ZONE:
            return read
        from_iso = datetime.fromisoformat
        is_iso = parse is sqlite.DATETIME().result_processor(dialect, coltype)  # type: ignore[no-untyped-call]

        def read_aware(value: Any) -> object:
            if type(value) is str and len(value) == _LENGTH and is_iso:
                try:
                    return from_iso(value + "Z")
                except ValueError:  # it has an offset, or is no time
                    pass
            return _aware_utc(read(value))

        return read_aware


class Timestamp(DateTime):
    """Leaves the format to the driver if the engine has `native_datetime`."""

    def bind_processor(self, dialect: DialectArg) -> _Processor:
        """Return the function that converts a datetime for storing."""
        if not dialect.native_datetime:
            return super().bind_processor(dialect)
        return naive_utc if dialect.timezone == "utc" else lambda value: value


class Date(sqlite.DATE):
    """Leaves the format to the driver if the engine has `native_datetime`."""

    def bind_processor(self, dialect: DialectArg) -> _Processor | None:
        """Return the function that converts a date for storing."""
        store: _Processor = super().bind_processor(dialect)  # type: ignore[assignment]
        return None if dialect.native_datetime else _taking_texts(dialect, self, store)

    def result_processor(self, dialect: DialectArg, coltype: object) -> Any:
        """Return the function that converts a stored text."""
        return None if dialect.native_datetime else super().result_processor(dialect, coltype)


class Time(sqlite.TIME):
    """Refuses to lose an offset."""

    def bind_processor(self, dialect: DialectArg) -> _Processor:
        """Return the function that converts a time for storing."""
        store: _Processor = super().bind_processor(dialect)  # type: ignore[no-untyped-call]
        if not self.timezone or dialect.timezone == "naive":
            return _taking_texts(dialect, self, store)

        def process(value: object) -> object:
            if isinstance(value, time) and value.utcoffset():
                raise DataError(
                    f"Time(timezone=True) cannot store the offset of {value}",
                    hint="convert the time to UTC, or store its zone in a column of its own",
                )
            return store(value)

        return _taking_texts(dialect, self, process)


def has_iso_format(type_: Any) -> bool:
    """Whether a type of this dialect writes a `datetime` with six places, as it does by default."""
    usual = internals.storage_format(sqlite.DATETIME)
    return not isinstance(type_, sqlite.DATETIME) or internals.storage_format(type_) == usual


def _taking_texts(dialect: DialectArg, type_: Any, store: _Processor) -> _Processor:
    if not meaning_of(dialect).translates_expressions:
        return store
    return lambda value: store(parse_time(value, type_) if isinstance(value, str) else value)


def parse_time(text: str, type_: Any) -> datetime | time:
    """Read a text in ISO format; raises `DataError` for any other.

    As on PostgreSQL, its offset counts only for a type with a time zone.
    """
    is_clock = isinstance(type_, types.Time)
    try:
        value = (time if is_clock else datetime).fromisoformat(text.strip().replace(" UTC", "Z"))
    except ValueError:
        example = "09:30:00" if is_clock else "2026-01-31 or 2026-01-31T09:30:00+02:00"
        raise DataError(
            f"cannot read {text!r:.80} as a time", hint=f"write it in ISO format, like {example}"
        ) from None
    return value if getattr(type_, "timezone", False) else value.replace(tzinfo=None)


def is_aware(value: object) -> bool:
    """Whether a value is a datetime with an offset."""
    return isinstance(value, datetime) and value.utcoffset() is not None


def has_other_zone(value: Any) -> bool:
    """Whether a value is a datetime in a zone other than UTC. London counts in winter too."""
    if not is_aware(value):
        return False
    if value.utcoffset():
        return True
    return bool(value.tzname() != "UTC" and value.tzinfo.utcoffset(None) != timedelta(0))


def naive_utc(value: Any) -> Any:
    """Return an aware datetime in UTC and without its zone, and any other value as it is."""
    return value.astimezone(UTC).replace(tzinfo=None) if is_aware(value) else value


def _aware_utc(value: object) -> object:
    if not isinstance(value, datetime):
        return value
    if value.tzinfo is None:  # `replace` takes three times as long
        return datetime.combine(value, value.time(), UTC)
    return value.astimezone(UTC)
