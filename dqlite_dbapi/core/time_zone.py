"""The time zone of this process, in the form in which members take it (protocol.md, 2.4)."""

from __future__ import annotations

import time

#: SQLite asks for the local time of moments from 1970 to 2038 only, and maps other years to these.
_LAST = 2**31 - 1
#: Seconds between two looks at the offset. No zone has kept one for a shorter time since 1970.
_STEP = 6 * 86400
#: The last zone: `time.tzname`, which `time.tzset` replaces, and the text.
_last: tuple[object, str] = (None, "")


def zone_text() -> str:
    """Return "zone", the first offset from UTC, and the time and offset of each change; seconds."""
    global _last  # noqa: PLW0603 - the search takes some milliseconds
    names = time.tzname
    if names is not _last[0]:
        _last = names, " ".join(map(str, ["zone", offset(0), *_changes()]))
    return _last[1]


def offset(moment: int) -> int:
    """Return the seconds by which the local time is ahead of UTC at a moment."""
    return time.localtime(moment).tm_gmtoff


def _changes() -> list[int]:
    if time.localtime(0).tm_zone == time.localtime(_LAST).tm_zone == "UTC":
        return []
    found: list[int] = []
    start, former = 0, offset(0)
    while start < _LAST:
        end = min(start + _STEP, _LAST)
        if offset(end) != former:
            while end - start > 1:
                middle = (start + end) // 2
                start, end = (middle, end) if offset(middle) == former else (start, middle)
            former = offset(end)
            found += end, former
        start = end
    return found
