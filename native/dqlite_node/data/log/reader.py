"""Reads the transactions of a member's log in order, while it is written and cut.

The newest are in libdqlite's open segments, older ones in closed segments, and the oldest in the
folder `history`, in parts or segments.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Any, Protocol, TypeVar

from dqlite_dbapi import Client
from dqlite_dbapi.backup.log_files import (
    Damaged,
    LogFiles,
    Piece,
    Place,
    from_its_start,
    read_piece,
)
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.wire import log
from dqlite_dbapi.wire.log import PAGE, Segment, Segments, Transaction, is_open_segment
from dqlite_node.data.directory.file_errors import reading
from dqlite_node.data.directory.state_files import BASE, HISTORY
from dqlite_node.data.log.lease import loan
from dqlite_node.data.log.packed_segment import Part, Seal
from dqlite_node.errors import ArchiveError, FileDamaged, LogCut

T = TypeVar("T")
ALL = 2**62  #: an entry after all others
_AT_ONCE = 1 << 20
_ONE_CALL = 1 << 25  #: bytes that are read by one
_PATIENCE, _PAUSE = 2.0, 0.01  #: seconds for which a member may be behind, and between looks
_ELSEWHERE = "use another member's data, or an archive"
_KEPT = re.compile(rf"{HISTORY}/(\d+)-(\d+)\.(?:log|segment|parts)")


class Files(Protocol):
    """The files of a member's directory: those of this machine, or of a running member."""

    def names(self) -> dict[str, int]:
        """Return the sizes of the files, by names such as `open-3`, `base/0`, `history/1-7.log`."""

    def read(self, name: str, start: int = 0, size: int | None = None) -> bytes:
        """Return a file from an offset on, an open segment without the zeros behind its entries.

        `size`: bytes, at least, unless the file ends there. FileNotFoundError if it has another
        name by now.
        """

    def last_entry(self) -> int:
        """Return the last entry that may be read: later ones may not be committed."""

    def damaged(self, name: str, how: str) -> FileDamaged:
        """Return the error for one of the files; for all of them if `name` is empty."""

    def loan(self) -> AbstractContextManager[None]:
        """Return a context in which a running member keeps its log, within limits."""


class LocalFiles:
    """Implements `Files` for a directory."""

    def __init__(self, directory: Path, ignored: Iterable[str] = ()) -> None:
        """`ignored`: names of files that do not belong to the others."""
        self._directory, self._ignored = directory, frozenset(ignored)

    def names(self) -> dict[str, int]:
        """See `Files`."""
        found = {}
        for folder in ("", f"{BASE}/", f"{HISTORY}/"):
            if (self._directory / folder).is_dir():
                with os.scandir(self._directory / folder) as entries:
                    for each in entries:
                        with suppress(FileNotFoundError):
                            found[folder + each.name] = each.stat().st_size
        return {name: size for name, size in found.items() if name not in self._ignored}

    def read(self, name: str, start: int = 0, size: int | None = None) -> bytes:
        """See `Files`."""
        path = self._directory / name
        with reading(path), path.open("rb") as file:
            file.seek(start)
            if size is not None or not is_open_segment(name):
                return file.read(size)
            parts = [file.read(_AT_ONCE)]
            while parts[-1].strip(b"\0"):
                parts.append(file.read(_AT_ONCE))
        return b"".join(parts)

    def last_entry(self) -> int:
        """See `Files`. A member that was lost may have acknowledged all that it has."""
        return ALL

    def damaged(self, name: str, how: str) -> FileDamaged:
        """See `Files`."""
        return FileDamaged(f"{self._directory / name} is damaged: {how}", hint=_ELSEWHERE)

    def loan(self) -> AbstractContextManager[None]:
        """See `Files`."""
        return nullcontext()


class RemoteFiles:
    """Implements `Files` for a running member."""

    def __init__(self, client: Client, address: str, least: int = 0) -> None:
        """`least`: the entry that the member must have, since the leader had it."""
        self._client = client
        self._address = address
        self._least = least

    def names(self) -> dict[str, int]:
        """See `Files`."""
        return self._client.files(self._address)

    def read(self, name: str, start: int = 0, size: int | None = None) -> bytes:
        """See `Files`."""
        if content := self._read(name, start, size):
            return content
        # The member answers alike for a missing file and at the end of one.
        listed = self.names().get(name)
        if listed is None:
            raise FileNotFoundError(name)
        return self._read(name, start, size) if listed > start else b""  # it has come meanwhile

    def _read(self, name: str, start: int, size: int | None) -> bytes:
        parts: list[bytes] = []
        at, end = start, start + (ALL if size is None else size)
        while at < end:
            step = 1 if is_open_segment(name) else min(end - at, _ONE_CALL)
            before = at
            at = self._client.read_file(self._address, name, at, at + step, parts.append)
            if at < before + step or (step == 1 and not parts[-1].strip(b"\0")):
                break
        return b"".join(parts)

    def last_entry(self) -> int:
        """See `Files`. ArchiveError if the member remains behind the leader."""
        until = time.monotonic() + _PATIENCE
        while (last := self._client.inspect(self._address).entries) < self._least:
            if time.monotonic() > until:
                raise ArchiveError(f"the member {self._address} lacks the newest transactions")
            time.sleep(_PAUSE)
        return last

    def damaged(self, name: str, how: str) -> FileDamaged:
        """See `Files`."""
        what = f"the member's file {name}" if name else "the member's directory"
        return FileDamaged(f"{what} is damaged: {how}", address=self._address, hint=_ELSEWHERE)

    def loan(self) -> AbstractContextManager[None]:
        """See `Files`."""
        return loan(self._client, self._address)


class _Blocking:
    """Implements `LogFiles` by flows that never wait for a runner."""

    def __init__(self, files: Files) -> None:
        self._files = files

    def names(self) -> Flow[Iterable[str]]:
        yield from ()
        return self._files.names()

    def read(self, name: str, start: int, size: int | None) -> Flow[bytes]:
        yield from ()
        try:
            return self._files.read(name, start, size)
        except FileNotFoundError:
            return b""


def run_on(files: Files, flow: Callable[[LogFiles], Flow[T]]) -> T:
    """Run a flow of `log_files` on files that block; FileDamaged in place of `Damaged`."""
    try:
        next(flow(_Blocking(files)))
    except StopIteration as end:
        result: T = end.value
    except Damaged as error:
        raise files.damaged(error.file, error.how) from None
    return result


def piece_of(files: Files, entry: int, **options: Any) -> Piece | None:
    """Call `read_piece`, with its options, on files that block."""
    return run_on(files, lambda each: read_piece(each, entry, **options))


def read_part(files: Files, name: str) -> Part:
    """Read a file of the history that is one part; FileDamaged or FileNotFoundError."""
    content = files.read(name)
    while True:
        try:
            return open_part(files, name, content)
        except FileDamaged:  # a file that the member replaces meanwhile may end like the new one
            earlier, content = content, files.read(name)
            if content == earlier:
                raise


def open_part(files: Files, name: str, content: bytes) -> Part:
    """Return the part in the content of a file of the history; or raise FileDamaged."""
    try:
        return Part.decode(Seal().open(name, content))
    except ArchiveError:
        raise files.damaged(name, "it does not match its checksum") from None


def all_segments(names: Iterable[str]) -> Segments:
    """Return the segments; those that the history has are among the closed ones."""
    closed, opened = Segments.of(names)
    kept = filter(None, map(_KEPT.fullmatch, names))
    closed += [Segment(int(each[1]), int(each[2]), each[0]) for each in kept]
    return Segments(sorted(closed), opened)


class LogReader:
    """Reads the log of one member; it remembers where it was, to read each segment once."""

    def __init__(self, files: Files, checksum: log.Checksum = log.checksum) -> None:
        """`checksum`: a faster way to compute that of libdqlite."""
        self._files = files
        self._checksum = checksum
        #: Name and first entry of the segment that was read last, and how far it was read.
        self._known = "", 0, Place(0, 0)
        self._listed: list[Segment] = []  # the closed segments that this call of `read` has seen

    def read(self, after: int, until: int, most: int) -> tuple[int, list[Transaction]]:
        """Return the last entry that was read, and the transactions after entry `after` up to it.

        It is `until`, or less if that is all there is yet, or if they have `most` bytes of pages.
        Each entry of a large transaction comes by itself, also if that is never committed.
        LogCut if the entry after `after` is no longer there, FileDamaged if it is in a damaged
        file, unless that is an open segment.
        """
        found: list[Transaction] = []
        last, size, self._listed = after, 0, []
        while last < until and size < most:
            before = last
            try:
                last, some = self._next(last, until, most - size)
            except (FileDamaged, LogCut):
                if last == after:
                    raise
                break  # the caller may need no more than this
            if last == before:
                break
            found += some
            size += sum(len(each.pages) for each in some) * PAGE
        return last, found

    def _next(self, after: int, until: int, most: int) -> tuple[int, list[Transaction]]:
        """Read from the file that has the next entry; LogCut if none can have it."""
        piece = self._fetch(after + 1)
        if piece is None:
            raise LogCut(f"the log no longer has the entries after entry {after}")
        if not piece.name.endswith(".log"):
            return self._segment(piece, after, until, most)
        part = open_part(self._files, piece.name, piece.content)
        wanted = [each for each in part.transactions if after < each.entry <= until]
        return min(part.last, until), wanted

    def _begin(self, name: str, first: int, entry: int) -> Place:
        """Return where to begin in a segment to find `entry`."""
        known_name, known_first, place = self._known
        # An empty open segment has the same first entry as the next one.
        is_same = first == known_first and (name == known_name or not is_open_segment(name))
        is_usable = is_same and place.entry <= entry and not name.endswith(".log")
        return place if is_usable else from_its_start(name, first)

    def _fetch(self, entry: int) -> Piece | None:
        """Read the segment that contains `entry`; list the files only if the last listing fails.

        With a long history, a listing takes far longer than a read. A file that is deleted during
        the read may seem damaged: `read` then returns what it has, and its next call lists again.
        """
        begin = partial(self._begin, entry=entry)
        with suppress(FileNotFoundError):
            for first, last, name in reversed(self._listed):
                if first <= entry <= last:
                    place = begin(name, first)
                    content = self._files.read(name, place.offset - log.VERSION_SIZE)
                    return Piece(name, first, last, place, content)
        return piece_of(self._files, entry, find=self._list, begin=begin, checksum=self._checksum)

    def _list(self, names: Iterable[str]) -> Segments:
        segments = all_segments(names)
        self._listed = segments.closed
        return segments

    def _segment(
        self, piece: Piece, after: int, until: int, most: int
    ) -> tuple[int, list[Transaction]]:
        wanted: list[Transaction] = []
        size, last = 0, after
        try:
            for place, entries in piece.batches(self._checksum):
                for entry in entries:
                    if after < entry.index <= until:
                        last = entry.index
                        size += len(entry.content)
                        transaction = log.read_transaction(entry)
                        wanted += [transaction] if transaction else []
                if entries[-1].index > until:
                    break
                self._known = piece.name, piece.first, place
                if size >= most:
                    break
        except Damaged as error:
            if last == after:
                raise self._files.damaged(error.file, error.how) from None
        return last, wanted
