"""Reads the dates and times of a CSV file."""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import UTC, date, datetime, time

#: The forms of ISO 8601 that SQLite and Python both read, and offsets as any program writes them.
ISO = re.compile(
    r"(?P<date>[0-9]{4}-[0-9]{2}-[0-9]{2})"
    r"(?P<time>[ T](?:[01][0-9]|2[0-3]):[0-5][0-9](?::[0-5][0-9](?:\.[0-9]+)?)?"
    r"(?P<offset> ?(?:Z|UTC|[-+][0-9:]+))?)?"
).fullmatch
ORDERS = ("dmy", "mdy")
_MONTHS = ("january", "february", "march", "april", "may", "june", "july", "august", "september",
           "october", "november", "december")  # fmt: skip
_PART = r"([0-9]{1,4}|[a-z]{3,9})(?:st|nd|rd|th)?"
_CLOCK = r"([0-9]{1,2}):([0-9]{2})(?::([0-9]{2})(?:[.,]([0-9]{1,6}))?)?\s?([ap]m)?"
_IS_CLOCK = re.compile(_CLOCK).fullmatch
_WRITTEN = re.compile(
    rf"(?:(?:mon|tue|wed|thu|fri|sat|sun)[a-z]*,? )?{_PART}([-/., ]+){_PART}[-/., ]+{_PART}"
    rf"(?:(?:,? +|t){_CLOCK})?"
).fullmatch
_YEAR_DIGITS = 4
_NOON = 12


def readings(value: str, order: str | None = None) -> dict[str, datetime]:
    """Return what a value means for each of `ORDERS` in which it is a date.

    The year must have four digits. With points between three numbers, the day comes first, unless
    the user has given an `order`.
    """
    match = _WRITTEN(value.strip().lower())
    if match is None:
        return {}
    first, separator, second, third, *clock = match.groups("")
    if (of_day := _time(*clock)) is None:
        return {}

    if len(first) == _YEAR_DIGITS and first.isdigit():
        parts = [(first, second, third)] * 2
    elif len(third) != _YEAR_DIGITS:
        return {}
    elif first.isalpha():
        parts = [(third, first, second)] * 2
    elif second.isalpha() or ("." in separator and order is None):
        parts = [(third, second, first)] * 2
    else:
        parts = [(third, second, first), (third, first, second)]

    found = {}
    for each, (year, month, day) in zip(ORDERS, parts, strict=True):
        with suppress(ValueError):
            found[each] = datetime.combine(date(int(year), _month(month), int(day)), of_day)
    return found


def in_utc(value: str) -> datetime | None:
    """Return a time of ISO 8601 without a zone: in UTC if it has an offset. None if it is none."""
    if (iso := ISO(value)) is None:
        return None
    offset = iso["offset"] or ""
    text = value.removesuffix(offset) + offset.strip().replace("UTC", "Z")
    with suppress(ValueError, OverflowError):
        moment = datetime.fromisoformat(text)
        return moment.astimezone(UTC).replace(tzinfo=None) if offset else moment
    return None


def time_of_day(value: str) -> time | None:
    """Return what a value such as `9:30` or `9:30:15 PM` means; None if it is no time of day."""
    match = _IS_CLOCK(value.strip().lower())
    return match and _time(*match.groups(""))


def _time(hours: str, minutes: str, seconds: str, fraction: str, half: str) -> time | None:
    hour = int(hours or 0)
    if half and hour > _NOON:
        return None
    if half:
        hour = hour % _NOON + _NOON * (half == "pm")
    with suppress(ValueError):
        return time(hour, int(minutes or 0), int(seconds or 0), int(fraction.ljust(6, "0")))
    return None


def _month(text: str) -> int:
    """Return the number of a month, given as a number or by the start of its English name."""
    named = (number for number, name in enumerate(_MONTHS, 1) if name.startswith(text))
    return next(named, 0) or int(text)
