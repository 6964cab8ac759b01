"""Explains the error by which the SQL of a computation refuses a time."""

from __future__ import annotations

import re

from dqlite_dbapi import DataError, Error

from ..compiler.times.microseconds import TIME_OUT_OF_RANGE, UNREADABLE_TIME

_REFUSAL = re.compile(rf"JSON path.* '({UNREADABLE_TIME}|{TIME_OUT_OF_RANGE}) (.*)'", re.DOTALL)


def raise_if_time_is_refused(error: Error) -> None:
    """Raise `DataError` in place of the error about a JSON path that stands for one."""
    match = _REFUSAL.search(str(error))
    if match is None:
        return
    if match[1] == UNREADABLE_TIME:
        raise DataError(
            f"cannot read {match[2]!r:.80} as a time",
            hint="store it as a time such as 2024-03-01 13:00:00+02:00, or as NULL",
        ) from error
    raise DataError(
        "a computed time is after the year 9999", hint="leave such rows out with a condition"
    ) from error
