"""Times on the command line: what people write, and what the commands print."""

from __future__ import annotations

import re
import time
from datetime import datetime, timedelta

import click

from dqlite_dbapi.util.times import show_moment

__all__ = ["NEWEST", "read_moment", "show_moment"]

_AGO = re.compile(r"(\d{1,9}(?:\.\d+)?) ?(s|m|h|d)(?: ago)?")
_SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86400}
#: `now`: later than all there is, also if the clock of the machine that wrote it was ahead.
NEWEST = 2.0**40
_CLOCK = re.compile(r"\d?\d:\d\d(:\d\d(\.\d+)?)?")


def read_moment(text: str) -> float:
    """Return a time in seconds since 1970; `BadParameter` for anything else than a time.

    `now` (`NEWEST`), `20m` (ago), `14:30` (today, or yesterday if that is to come), or a date with
    a time, in this machine's time zone unless it names one.
    """
    if text == "now":
        return NEWEST
    now = time.time()
    if ago := _AGO.fullmatch(text):
        return now - float(ago[1]) * _SECONDS[ago[2]]
    try:
        if _CLOCK.fullmatch(text):
            today = datetime.now().astimezone().date()
            moment = datetime.fromisoformat(f"{today} {text.zfill(5)}")
            if moment.timestamp() > now:
                moment -= timedelta(days=1)
        else:
            moment = datetime.fromisoformat(re.sub("Z$", "+00:00", text))
        return moment.timestamp()
    except ValueError:
        form = "'2026-03-01 14:30', '14:30', '20m' (ago) or 'now'"
        raise click.BadParameter(f"{text!r} is not a time; write it like {form}") from None
