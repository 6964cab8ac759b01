"""Finds the segments that an earlier copy of a directory has left beside those of a later one.

An open segment has no entry numbers, so libdqlite would apply a stale one after all others, and
put old pages back. A current one begins with a later term or a later timestamp than the log before
it. Timestamps alone are not enough: they can go back in a new term, if the clock was set back.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from dqlite_dbapi.wire.log import Segment, Segments, read_entries, read_transaction
from dqlite_node.binding.libdqlite import checksum
from dqlite_node.data.log.segments import read_metadata


def stale_open_segments(directory: Path, names: Iterable[str]) -> list[str]:
    """Return the open segments among `names` that are not newer than the log before them."""
    closed, opened = Segments.of(names)
    stale = []
    newest = None
    for name in opened:
        if first := next(_timestamps(directory / name), None):
            newest = newest or _last_timestamp(directory, closed)
            if first[0] <= newest[0] and first[1] <= newest[1]:
                stale.append(name)
            else:
                newest = first
    return stale


def stale_closed_segments(names: Iterable[str], saved: int) -> list[str]:
    """Return the segments up to the entry `saved` that a member had merged or deleted."""
    stale = []
    first = None
    for each in sorted(Segments.of(names).closed, key=lambda each: (-each.last, each.first)):
        if first in (None, each.last + 1) or each.last > saved:
            first = each.first
        else:
            stale.append(each.name)
    return stale


def has_transactions(path: Path) -> bool:
    """Whether a segment changes any database."""
    return any(_timestamps(path))


def is_of_later_term(directory: Path, name: str) -> bool:
    """Whether a segment has a term that the directory's metadata has not reached."""
    known = max((each.term for each in read_metadata(directory).values()), default=0)
    return any(term > known for term, _ in _timestamps(directory / name))


def _last_timestamp(directory: Path, closed: Sequence[Segment]) -> tuple[int, int]:
    for each in reversed(closed):
        if timestamps := list(_timestamps(directory / each.name)):
            return timestamps[-1]
    return 0, 0


def _timestamps(path: Path) -> Iterator[tuple[int, int]]:
    """Yield (term, timestamp) of each intact transaction; other programs' leaders write none."""
    try:
        content = path.read_bytes()
    except OSError:  # a running member has renamed it; the next reader reports a fault of the disk
        return
    for entry in read_entries(content, 0, checksum):
        if (transaction := read_transaction(entry)) and transaction.at:
            yield entry.term, transaction.at
