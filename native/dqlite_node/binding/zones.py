"""Lists the offsets of named time zones, for native/member/functions/named_zones.c."""

from __future__ import annotations

from bisect import bisect_left
from datetime import UTC, datetime, timedelta, tzinfo
from functools import cache, lru_cache

_DAY = 86400
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
#: Seconds since 1970. Within these, a `datetime` exists in each zone.
_FIRST, _LAST = -62135596800 + 2 * _DAY, 253402300800 - 2 * _DAY


@cache
def _names() -> dict[str, str]:
    """Return the zones by their names in small letters. No other text may become a path."""
    import zoneinfo

    return {name.lower(): name for name in zoneinfo.available_timezones() - {"localtime"}}


def _zone(name: str) -> tzinfo | None:
    import zoneinfo

    if name.lower() == "utc":
        return UTC
    if not _names():
        _names.cache_clear()  # they may be installed later
        raise FileNotFoundError("no time zones are installed")
    known = _names().get(name.lower())
    return zoneinfo.ZoneInfo(known) if known else None


@lru_cache(maxsize=4096)
def offsets(name: str, start: int, end: int) -> tuple[int, ...]:
    """Return a zone's offset at `start`, and then each later time of a change, with its offset.

    All are in seconds. An unknown zone has none. Raises `OSError` if the machine has no zones.
    """
    if (zone := _zone(name)) is None:
        return ()

    def offset(time: int) -> int:
        moment = _EPOCH + timedelta(seconds=min(max(time, _FIRST), _LAST))
        return (moment.astimezone(zone).utcoffset() or timedelta()) // timedelta(seconds=1)

    numbers = [offset(start)]
    for day in range(start, end, _DAY):  # no zone changes twice in a day
        if (later := offset(day + _DAY)) != numbers[-1]:
            seconds = range(day, day + _DAY + 1)
            numbers += day + bisect_left(seconds, True, key=lambda t: offset(t) == later), later
    return tuple(numbers)
