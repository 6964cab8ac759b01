"""Parses and formats times on the command line."""

from __future__ import annotations

import re
import time
from datetime import datetime, timedelta

import click

from dqlite_dbapi.util.time_format import format_time

__all__ = ["NEWEST", "format_time", "is_relative", "parse_time"]

_AGO = re.compile(r"(\d{1,9}(?:\.\d+)?) ?(s|m|h|d)(?: ago)?")
_SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86400}
#: `now`: later than any commit, even if the clock of the machine that wrote it was ahead.
NEWEST = 2.0**40
_CLOCK = re.compile(r"\d?\d:\d\d(:\d\d(\.\d+)?)?")


def is_relative(text: str) -> bool:
    """Whether a time is counted back from now, as `20m` is."""
    return _AGO.fullmatch(text) is not None


def parse_time(text: str) -> float:
    """Return a time in seconds since 1970.

    `now` (`NEWEST`), `20m` (ago), `14:30` (today, or yesterday if that is in the future), or a date
    with a time, in this machine's time zone unless it names one.
    Raises `BadParameter` if the text is not a time.
    """
    if text == "now":
        return NEWEST

    now = time.time()
    if ago := _AGO.fullmatch(text):
        return now - float(ago[1]) * _SECONDS[ago[2]]

    try:
        if _CLOCK.fullmatch(text):
            today = datetime.now().astimezone().date()
            hour, _, rest = text.partition(":")
            parsed = datetime.fromisoformat(f"{today} {hour.zfill(2)}:{rest}")
            if parsed.timestamp() > now:
                parsed -= timedelta(days=1)
        else:
            parsed = datetime.fromisoformat(re.sub("Z$", "+00:00", text))
        return parsed.timestamp()
    except ValueError:
        form = "'2026-03-01 14:30', '14:30', '20m' (ago) or 'now'"
        raise click.BadParameter(f"{text!r} is not a time; write it like {form}") from None
