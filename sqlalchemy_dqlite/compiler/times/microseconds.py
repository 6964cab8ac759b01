"""SQL that turns the text of a time into microseconds since 1970, and back.

It has only SQLite's own functions, so it works on any member, in a schema and in a dump.
"""

from __future__ import annotations

from ..inference.kinds import DATE, TIME, Kind

SECOND = 10**6
MINUTE = 60 * SECOND
HOUR = 60 * MINUTE
DAY = 24 * HOUR
MIDNIGHT = " 00:00:00.000000"
#: The problems that `checked` reports.
UNREADABLE_TIME = "unreadable time"
TIME_OUT_OF_RANGE = "time out of range"
MONTHS_WITHOUT_TIME = "months without a time"
_NO_FRACTION = 1.5 * 2**52  # a float this large has no bits for a fraction
_BEFORE_1970 = 62_135_596_800  # seconds since the year 1


def seconds_of_text(text: str) -> str:
    """Return the arguments with which SQLite's date functions read the whole seconds of a time.

    They take `T`, `Z`, an offset and a date alone, and with `auto` Unix seconds. But some versions
    would round a fraction from .9995 on up to the next second.
    """
    return f"replace({text}, '.999', '.998'), 'auto'"


def seconds_of_number(microseconds: str) -> str:
    """Return such arguments for microseconds since 1970."""
    return f"{_positive(microseconds)} / {SECOND} - {_BEFORE_1970}, 'unixepoch'"


def from_text(text: str, kind: Kind) -> str:
    """Return the microseconds of a time in any spelling."""
    if kind is DATE:
        seconds = checked(f"unixepoch({text}, 'auto', 'start of day')", text)
        return f"({seconds} * {SECOND})"
    if kind is TIME:
        text = f"('1970-01-01 ' || {text})"
    fraction = f"CAST(('0' || substr({text}, 20)) * 1e6 + 0.5 AS INTEGER)"
    seconds = checked(f"unixepoch({seconds_of_text(text)})", text)
    return f"({seconds} * {SECOND} + {fraction})"


def to_text(microseconds: str, kind: Kind) -> str:
    """Return the text with which SQLAlchemy stores a value of this kind."""
    seconds = seconds_of_number(microseconds)
    if kind is DATE:
        return checked(f"date({seconds})", microseconds, TIME_OUT_OF_RANGE)
    function = "time" if kind is TIME else "datetime"
    whole = checked(f"{function}({seconds})", microseconds, TIME_OUT_OF_RANGE)
    return f"({whole} || printf('.%06d', {_positive(microseconds)} % {SECOND}))"


def checked(result: str, value: str, problem: str = UNREADABLE_TIME) -> str:
    """Return SQL that fails if a date function gives NULL for a value, which an UPDATE would lose.

    Only triggers can raise an error. But SQLite's error for a bad JSON path quotes that path.
    """
    return f"ifnull({result}, json_type('0', '{problem} ' || {value}))"


def rounded(number: str) -> str:
    """Return the nearest integer. Like PostgreSQL and `timedelta`, this rounds a half to even."""
    return f"CAST({number} + {_NO_FRACTION} - {_NO_FRACTION} AS INTEGER)"


def remainder(microseconds: str, period: int) -> str:
    """Return what is left after whole periods, which is never negative."""
    return f"(({microseconds} % {period} + {period}) % {period})"


def _positive(microseconds: str) -> str:
    """Count from the year 1, since `/` and `%` round a negative number up."""
    return f"({microseconds} + {_BEFORE_1970 * SECOND})"
