"""Computes the checksum by which members compare a database, while its file is written.

It is a sum over the pages (native/member/store/checksums.c), so a write costs only its own pages.
"""

from __future__ import annotations

from dqlite_dbapi.backup.base_files import PagedSink
from dqlite_dbapi.wire.log import PAGE
from dqlite_node.binding.libdqlite import combine_sums, page_sums
from dqlite_node.data.base.reader import SUM

_CHUNK = 256  #: pages whose share of the checksum is computed together


class ChecksumSink:
    """A `PagedSink` for whole pages that checksums them, and forwards them to `sink`, if any."""

    def __init__(self, sink: PagedSink | None = None) -> None:
        self._sink = sink
        self._crcs = bytearray()  # those of a page of zeros are zeros
        self._shares: dict[int, int] = {}  # by chunk
        self._changed: set[int] = set()  # chunks
        self._total = 0

    @property
    def pages(self) -> int:
        """The size of the database."""
        return len(self._crcs) // SUM

    @property
    def checksum(self) -> int:
        """The checksum of the database."""
        while self._changed:
            chunk = self._changed.pop()
            crcs = self._crcs[chunk * _CHUNK * SUM : (chunk + 1) * _CHUNK * SUM]
            share = combine_sums(crcs, chunk * _CHUNK + 1)
            self._total += share - self._shares.get(chunk, 0)
            self._shares[chunk] = share
        return self._total % 2**64

    def detached(self) -> ChecksumSink:
        """Return one with the same pages, and without a sink."""
        other = ChecksumSink()
        other._put(0, self._crcs)
        return other

    def begin(self, index: int) -> None:
        """See `PagedSink`."""
        self._set_size(0)
        if self._sink is not None:
            self._sink.begin(index)

    def write(self, chunk: bytes) -> None:
        """See `PagedSink`."""
        self._put(self.pages, page_sums(chunk))
        if self._sink is not None:
            self._sink.write(chunk)

    def patch(self, offset: int, chunk: bytes) -> None:
        """See `PagedSink`."""
        self._put(offset // PAGE, page_sums(chunk))
        if self._sink is not None:
            self._sink.patch(offset, chunk)

    def resize(self, size: int) -> None:
        """See `PagedSink`."""
        self._set_size(size // PAGE)
        if self._sink is not None:
            self._sink.resize(size)

    def _put(self, start: int, crcs: bytes | bytearray) -> None:
        end = start + len(crcs) // SUM
        if end > self.pages:
            self._set_size(end)
        self._crcs[start * SUM : end * SUM] = crcs
        self._note(start, end)

    def _set_size(self, pages: int) -> None:
        self._note(*sorted((pages, self.pages)))
        del self._crcs[pages * SUM :]
        self._crcs += bytes((pages - self.pages) * SUM)

    def _note(self, start: int, end: int) -> None:
        self._changed.update(range(start // _CHUNK, -(-end // _CHUNK)))
