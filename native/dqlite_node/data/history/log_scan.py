"""Reads a member's log to its end, and distinguishes that end from damage.

A closed segment's name gives its range of entries. An open segment has no such check: it may be
truncated, and is misnumbered if an earlier segment is lost. So open segments are trusted only once
they reach an entry that the member is known to have stored.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import dropwhile
from typing import NamedTuple

from dqlite_dbapi.backup.log_files import SegmentData
from dqlite_dbapi.wire.log import VERSION_SIZE, Transaction, batch_end, intact
from dqlite_node.binding.libdqlite import checksum
from dqlite_node.data.base.reader import read_checkpoint, read_committed
from dqlite_node.data.log.reader import ALL, Files, LogReader, all_segments, segment_at
from dqlite_node.errors import FileDamaged, LogCut

BATCH_BYTES = 1 << 23  #: bytes of pages that are yielded at a time
WRITE_TIMEOUT = 5.0  #: seconds for a running member to write an entry that it has applied
POLL_INTERVAL = 0.05  #: seconds between reads of a segment that may still be written
_HEADER = 16  #: bytes at the beginning of a batch: its checksums, and its number of entries
_SECTOR = 512  #: bytes that any disk writes as a whole
_BLOCK = 4096  #: bytes that most disks write as a whole


class _OpenSegment(NamedTuple):
    """An open segment's size in bytes, and whether anything was written to it."""

    size: int
    is_begun: bool


class LogScan:
    """One pass over a log.

    `last` is the last entry that was read; `torn` the segment, if it ends in an interrupted write.
    """

    def __init__(self, files: Files, after: int) -> None:
        """`after`: the entry before the first one to read."""
        self.last = after
        self.torn: str | None = None
        self._files = files
        self._reader = LogReader(files, checksum)
        self._on_disk = self._known_entry()
        self._until = files.last_entry()
        self._min_entry = self._on_disk if self._until == ALL else self._until

    def _known_entry(self) -> int:
        """Return the last entry that is known to have been on the disk."""
        entry = read_committed(self._files)
        with suppress(FileDamaged):
            entry = max(entry, read_checkpoint(self._files).begun)
        return entry

    def __iter__(self) -> Iterator[list[Transaction]]:
        """Yield the transactions, in batches.

        Then raises FileDamaged if the log is damaged behind them, LogCut if it was compacted
        meanwhile.
        """
        closed = all_segments(self._files.names()).closed
        yield from self._up_to(min(closed[-1].last if closed else 0, self._until))
        yield from self._open_segments()

    def skip(self) -> bool:
        """Continue behind the damaged or lost segment, after FileDamaged was raised.

        Returns False if no closed segment is left to skip.
        """
        for each in all_segments(self._files.names()).closed:
            if each.last > self.last:
                self.last = each.first - 1 if each.first > self.last + 1 else each.last
                return True
        return False

    def _up_to(self, entry: int) -> Iterator[list[Transaction]]:
        while self.last < entry:
            before = self.last
            try:
                self.last, transactions = self._reader.read(before, entry, BATCH_BYTES)
            except LogCut:
                self._check_compacted()
                raise
            if self.last == before:
                return
            yield transactions

    def _check_compacted(self) -> None:
        """Raise FileDamaged if the member cannot have deleted the segment with the next entry."""
        closed = all_segments(self._files.names()).closed
        last = self.last
        later = [each for each in closed if each.first > last + 1]
        if later and (closed[0].last <= last or 0 < read_checkpoint(self._files).index <= last):
            raise lost_entries(self._files, last + 1, later[0].first - 1)

    def _open_segments(self) -> Iterator[list[Transaction]]:
        first = self.last + 1
        held = list[list[Transaction]]()
        seen = None
        deadline = time.monotonic() + WRITE_TIMEOUT

        while self.last < self._until:
            # Open segments may be misnumbered: hold them back until they reach a known entry.
            for transactions in self._up_to(self._until):
                held.append(transactions)
                if self.last >= self._min_entry:
                    yield from held
                    held = []
            if self.last >= self._until:
                return

            opened = self._list_open()
            segment = segment_at(self._files, self.last + 1, find=all_segments, checksum=checksum)
            if segment is None or segment.last is not None or _last_entry(segment) > self.last:
                continue  # the member has written or closed it meanwhile

            end = _Tail(segment, opened)
            if end.is_clean and self.last >= self._min_entry:
                return

            may_come = self._on_disk <= self.last < self._min_entry and time.monotonic() < deadline
            # Later writes would make up for lost entries, so a clean end is not read again.
            is_new = not end.is_clean and end.batch != seen
            if is_new or (may_come and not end.is_damaged):
                seen = end.batch
                time.sleep(POLL_INTERVAL)
            elif end.is_clean:
                raise lost_entries(self._files, first, self._min_entry, list(opened))
            elif end.is_damaged or self.last < self._min_entry:
                yield from held  # the damage explains why the log is short
                raise self._files.damaged(segment.name, segment.damaged(self.last).reason)
            else:
                self.torn = segment.name  # a write that never ended, and so was not acknowledged
                return

    def _list_open(self) -> dict[str, _OpenSegment]:
        sizes = self._files.names()
        segments = {}
        for name in all_segments(sizes).opened:
            with suppress(FileNotFoundError):  # it was closed meanwhile
                version = self._files.read(name, 0, VERSION_SIZE)[:VERSION_SIZE]
                segments[name] = _OpenSegment(sizes[name], any(version))
        return segments


def lost_entries(files: Files, first: int, last: int, opened: Sequence[str] = ()) -> FileDamaged:
    """Return the error for entries that are in no segment; `opened`: possibly truncated ones."""
    names = " or ".join([f"{first:016}-*", *opened])
    return files.damaged("", f"its log lacks entries between {first} and {last}; see {names}")


def _last_entry(segment: SegmentData) -> int:
    return segment.position.entry + intact(segment.content, checksum)[1] - 1


class _Tail:
    """The bytes after an open segment's intact entries, beginning with `batch`.

    `is_clean`: only zeros. `is_damaged`: a batch that no interrupted write can explain.
    """

    def __init__(self, segment: SegmentData, opened: Mapping[str, _OpenSegment]) -> None:
        """`opened`: all open segments, in order, as they were before `segment` was read."""
        content = segment.content
        start = intact(content, checksum)[0]
        end = batch_end(content, start, checksum)
        self.batch = content[start : end or start + _HEADER]
        self.is_clean = len(content.rstrip(b"\0")) <= max(start, VERSION_SIZE)

        later = list(dropwhile(lambda name: name != segment.name, opened))[1:]
        if end > len(content):
            # libdqlite preallocates them, all of one size; only a large write makes one longer.
            sizes = (each.size for name, each in opened.items() if name != segment.name)
            is_torn = len(content) % _SECTOR == 0 and min(sizes, default=end) <= len(content)
        else:
            is_torn = _lacks_sectors(content, start, end)

        is_last = not any(opened[name].is_begun for name in later)
        self.is_damaged = not (self.is_clean or (is_torn and is_last))


def _lacks_sectors(content: bytes, start: int, end: int) -> bool:
    """Whether a batch has zeros where a disk has stored only some sectors of it, in any order.

    `end`: 0 if its header is not intact. Pages often have a sector of zeros, but seldom a block, so
    only that counts in the middle.
    """

    def is_empty(first: int, last: int | None) -> bool:
        return not content[first:last].strip(b"\0")

    second = (start // _SECTOR + 1) * _SECTOR
    last = (end - 1) // _SECTOR * _SECTOR if end else second
    blocks = range((start // _BLOCK + 1) * _BLOCK, end or second + 1, _BLOCK)
    return (
        is_empty(start, min(second, start + _HEADER))
        or is_empty(last, None)
        or any(is_empty(at, at + _BLOCK) for at in blocks)
    )
