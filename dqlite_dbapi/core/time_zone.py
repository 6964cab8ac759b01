"""Encodes this process's time zone for the members (protocol.md, 2.4)."""

from __future__ import annotations

import time

#: SQLite asks for local times from 1970 to 2038 only, and maps other years to these.
_MAX_TIME = 2**31 - 1
#: Seconds between two samples of the offset. No zone has kept one for a shorter time since 1970.
_STEP = 6 * 86400
#: The last zone: `time.tzname`, which `time.tzset` replaces, and the text.
_cached: tuple[object, str] = (None, "")


def zone_text() -> str:
    """Return "zone", the first offset from UTC, and the time and offset of each change; seconds."""
    global _cached  # noqa: PLW0603 - the search takes some milliseconds
    names = time.tzname
    if names is not _cached[0]:
        _cached = names, " ".join(map(str, ["zone", offset(0), *_transitions()]))
    return _cached[1]


def offset(timestamp: int) -> int:
    """Return the seconds by which the local time is ahead of UTC at `timestamp`."""
    return time.localtime(timestamp).tm_gmtoff


def _transitions() -> list[int]:
    if time.localtime(0).tm_zone == time.localtime(_MAX_TIME).tm_zone == "UTC":
        return []

    transitions: list[int] = []
    start = 0
    previous = offset(0)
    while start < _MAX_TIME:
        end = min(start + _STEP, _MAX_TIME)
        if offset(end) != previous:
            # Bisect for the first second that has the new offset.
            while end - start > 1:
                middle = (start + end) // 2
                if offset(middle) == previous:
                    start = middle
                else:
                    end = middle
            previous = offset(end)
            transitions += end, previous
        start = end
    return transitions
