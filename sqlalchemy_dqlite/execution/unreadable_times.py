"""Explains the error by which the SQL of a computation refuses a time."""

from __future__ import annotations

import re

from dqlite_dbapi import DataError, Error, NotSupportedError

from ..compiler.times.microseconds import MONTHS_WITHOUT_TIME, TIME_OUT_OF_RANGE, UNREADABLE_TIME

_PROBLEMS = f"{UNREADABLE_TIME}|{TIME_OUT_OF_RANGE}|{MONTHS_WITHOUT_TIME}"
_REFUSAL = re.compile(rf"JSON path.* '({_PROBLEMS}) (.*)'", re.DOTALL)


def raise_if_time_is_refused(error: Error) -> None:
    """Raise `DataError` in place of the error about a JSON path that stands for one."""
    _raise_if_zone_is_missing(error)
    match = _REFUSAL.search(str(error))
    if match is None:
        return
    if match[1] == UNREADABLE_TIME:
        raise DataError(
            f"cannot read {match[2]!r:.80} as a time",
            hint="store it as a time such as 2024-03-01 13:00:00+02:00, or as NULL",
        ) from error
    if match[1] == MONTHS_WITHOUT_TIME:
        raise DataError(
            "an interval of months or years has no fixed length",
            hint="add it to a time, and compare or store that",
        ) from error
    raise DataError(
        "a computed time is after the year 9999", hint="leave such rows out with a condition"
    ) from error


def _raise_if_zone_is_missing(error: Error) -> None:
    message, address = error.message, error.address
    if message.startswith("no such time zone"):
        raise DataError(message, hint="use a name such as Europe/Berlin or UTC") from error
    if message.startswith("the leader cannot read the time zone"):
        hint = "install the package tzdata on each member, from the system or by pip"
        raise NotSupportedError(message, address=address, hint=hint) from error
    if message in ("no such function: zone_local", "no such function: zone_utc"):
        hint = "run members of dqlite-python 0.9 or later, or convert the times in Python"
        raise NotSupportedError(
            "the leader has no time zones", address=address, hint=hint
        ) from error
