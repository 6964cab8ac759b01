"""Reads the statistics of a member's page cache (protocol.md, 2.5)."""

from __future__ import annotations

from typing import NamedTuple

from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.protocol.member_queries import read_counters
from dqlite_dbapi.protocol.session import Session

_CACHE = "SELECT dqlite_cache()"
_MIB = 2**20


class PageCache(NamedTuple):
    """The memory in which a member keeps pages of its databases.

    In bytes: `size` is the member's option `cache_size`, of which `used` is filled with pages.
    `changed` are dirty pages, which no checkpoint has written to the database files yet; `overflow`
    are dirty pages that were spilled to disk because the cache was full.

    Counted since the member's start: `hits` are pages that were read from the cache, `misses` those
    that were read from a file, and `loop_waits` how often Raft's event loop has waited for that.
    """

    size: int
    used: int
    changed: int
    overflow: int
    hits: int
    misses: int
    loop_waits: int

    def describe_use(self) -> str:
        """Return for example `12 of 64 MiB`."""
        return f"{self.used / _MIB:,.0f} of {self.size / _MIB:,.0f} MiB"

    def describe_misses(self) -> str:
        """Return the cache's miss rate, such as `0.4 %`."""
        return f"{100 * self.misses / max(self.hits + self.misses, 1):.1f} %"


def read(session: Session) -> Flow[PageCache | None]:
    """Return the member's cache statistics, or None if it is too old to report them."""
    what = "cache statistics"
    counters = yield from read_counters(session, _CACHE, PageCache._fields, what)
    return None if counters is None else PageCache(*counters)
