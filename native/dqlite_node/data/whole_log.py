"""Reads a member's log up to its end, and tells that end from damage.

A closed segment has its entries in its name. An open one has not: it may have lost its end, and
its entries get wrong numbers if a segment before it is lost. So open segments count only once they
are seen to reach an entry that the member is known to have had.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import suppress

from dqlite_dbapi.backup.log_files import Piece
from dqlite_dbapi.wire.log import VERSION_SIZE, Transaction, batch_end, intact
from dqlite_node.binding.libdqlite import checksum
from dqlite_node.data.base_reader import read_committed, read_mark
from dqlite_node.data.log_reader import ALL, Files, LogReader, all_segments, piece_of
from dqlite_node.errors import FileDamaged, LogCut

AT_ONCE = 1 << 23  #: bytes of pages that are yielded at a time
PATIENCE = 5.0  #: seconds for a running member to write an entry that it has applied
PAUSE = 0.05  #: seconds between two looks at a segment that may be being written
_HEADER = 16  #: bytes at the beginning of a batch: its checksums, and its number of entries
_SECTOR = 512  #: bytes that a disk writes as a whole


class WholeLog:
    """One pass over a log. `last` is the last entry that was read."""

    def __init__(self, files: Files, after: int) -> None:
        """`after`: the entry before the first one to read."""
        self.last = after
        self._files = files
        self._reader = LogReader(files, checksum)
        self._on_disk = self._known_entry()
        self._until = files.last_entry()
        self._least = self._on_disk if self._until == ALL else self._until

    def _known_entry(self) -> int:
        """Return the last entry that is known to have been on the disk."""
        entry = read_committed(self._files)
        with suppress(FileDamaged):
            entry = max(entry, read_mark(self._files).begun)
        return entry

    def __iter__(self) -> Iterator[list[Transaction]]:
        """Yield the transactions, some at a time.

        Then raises FileDamaged if the log is damaged behind them, LogCut if it was cut meanwhile.
        """
        closed = all_segments(self._files.names()).closed
        yield from self._up_to(min(closed[-1].last if closed else 0, self._until))
        yield from self._open_segments()

    def skip(self) -> bool:
        """After FileDamaged: go on behind the damaged or lost segment; False if none follows."""
        for each in all_segments(self._files.names()).closed:
            if each.last > self.last:
                self.last = each.first - 1 if each.first > self.last + 1 else each.last
                return True
        return False

    def _up_to(self, entry: int) -> Iterator[list[Transaction]]:
        while self.last < entry:
            before = self.last
            try:
                self.last, transactions = self._reader.read(before, entry, AT_ONCE)
            except LogCut:
                self._check_cut()
                raise
            if self.last == before:
                return
            yield transactions

    def _check_cut(self) -> None:
        """Raise FileDamaged if the member cannot have deleted the segment with the next entry."""
        closed = all_segments(self._files.names()).closed
        later = [each for each in closed if each.first > self.last + 1]
        if later and (closed[0].last <= self.last or 0 < read_mark(self._files).index <= self.last):
            raise lost_entries(self._files, self.last + 1, later[0].first - 1)

    def _open_segments(self) -> Iterator[list[Transaction]]:
        first, held = self.last + 1, list[list[Transaction]]()
        seen, deadline = None, time.monotonic() + PATIENCE
        while self.last < self._until:
            for transactions in self._up_to(self._until):
                held.append(transactions)
                if self.last >= self._least:
                    yield from held
                    held = []
            if self.last >= self._until:
                return
            piece = piece_of(self._files, self.last + 1, find=all_segments, checksum=checksum)
            if piece is None or piece.last is not None or _last_entry(piece) > self.last:
                continue  # the member has written or closed it meanwhile
            end = _End(piece)
            if end.is_clean and self.last >= self._least:
                return
            may_come = self._on_disk <= self.last < self._least and time.monotonic() < deadline
            # Later writes would make up for lost entries, so a clean end gets no second look.
            is_new = not end.is_clean and end.batch != seen
            if is_new or (may_come and not end.is_damaged):
                seen = end.batch
                time.sleep(PAUSE)
            elif end.is_clean:
                opened = all_segments(self._files.names()).opened
                raise lost_entries(self._files, first, self._least, opened)
            elif end.is_damaged or self.last < self._least:
                yield from held  # the damage explains why the log is short
                raise self._files.damaged(piece.name, piece.damaged(self.last).how)
            else:
                return  # a write that never ended, and so was not acknowledged


def lost_entries(files: Files, first: int, last: int, opened: Sequence[str] = ()) -> FileDamaged:
    """Return the error for entries that are in no segment; `opened`: those that may be cut."""
    names = " or ".join([f"{first:016}-*", *opened])
    return files.damaged("", f"its log lacks entries between {first} and {last}; see {names}")


def _last_entry(piece: Piece) -> int:
    return piece.place.entry + intact(piece.content, checksum)[1] - 1


class _End:
    """What an open segment has behind its intact entries, beginning with `batch`.

    `is_clean`: only zeros. `is_damaged`: a batch that has lost more than its last sectors, which
    are what a write lacks while it is under way, or if it was interrupted.
    """

    def __init__(self, piece: Piece) -> None:
        size, used = intact(piece.content, checksum)[0], len(piece.content.rstrip(b"\0"))
        end = batch_end(piece.content, size, checksum)
        self.batch = piece.content[size : end or size + _HEADER]
        self.is_clean = used <= max(size, VERSION_SIZE)
        has_no_header = not piece.content[size : size + _HEADER].strip(b"\0")
        is_unfinished = used <= (end - 1) // _SECTOR * _SECTOR and end <= len(piece.content)
        self.is_damaged = not (self.is_clean or has_no_header or is_unfinished)
