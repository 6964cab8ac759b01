"""Fetches single pages from another member, as of a given entry of the log.

The other member's files are at another entry, and keep changing. The log between the two entries
shows which pages differ. If that member is behind, the log has the wanted version of such a page.
If it is ahead, it has overwritten that version, and cannot help.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from dqlite_dbapi import Client, Error
from dqlite_dbapi.backup.log_files import Damaged
from dqlite_dbapi.errors import DAMAGED_PAGE
from dqlite_dbapi.wire.log import PAGE, ChunkTracker, Entry, MissingChunks, read_transaction
from dqlite_node.binding.libdqlite import checksum, page_sums
from dqlite_node.data.base.reader import SUM, read_checkpoint
from dqlite_node.data.log.compaction_lease import log_lease
from dqlite_node.data.log.reader import Files, RemoteFiles, segment_at
from dqlite_node.errors import FileDamaged, LogCut

Pages = dict[int, bytes]
_UNUSED = bytes(PAGE)  #: a page that was truncated away, and that SQLite has not written since


class PageCopy:
    """Fetches pages from one member of the same cluster."""

    def __init__(self, client: Client, address: str, own: Files) -> None:
        """`own`: the files of the member that needs the pages."""
        self._client = client
        self._address = address
        self._own = own
        self._theirs = RemoteFiles(client, address)

    def fetch(self, database: str, numbers: Sequence[int], entry: int) -> Pages:
        """Return those of these pages (ascending) whose version as of `entry` is available.

        That entry is committed, and in the asking member's log. Raises the client's errors.
        """
        with log_lease(self._client, self._address):
            return self._fetch(database, numbers, entry)

    def _fetch(self, database: str, numbers: Sequence[int], entry: int) -> Pages:
        before = read_checkpoint(self._theirs)
        file_number = before.file_numbers.get(database)
        pages = {} if file_number is None else self._read_pages(f"base/{file_number}", numbers)
        after = read_checkpoint(self._theirs)

        try:
            if before.index < entry:
                pages |= self._written_since(before.index, database, numbers, entry)
            # The other member's files may already have a later version of these pages.
            for number in from_log(self._theirs, database, numbers, entry, after.begun):
                pages.pop(number, None)
        except FileDamaged, LogCut, MissingChunks:
            pages = {}
        return pages

    def _written_since(self, after: int, database: str, numbers: Sequence[int], last: int) -> Pages:
        try:
            return from_log(self._own, database, numbers, after, last)
        except FileDamaged, LogCut:
            # What the other member has not applied may be of a leader that was deposed.
            if self._theirs.last_entry() < last:
                raise
            return from_log(self._theirs, database, numbers, after, last)

    def _read_pages(self, name: str, numbers: Sequence[int]) -> Pages:
        """Return those pages of a file that match their checksums."""
        pages = self._read_items(name, PAGE, numbers)
        sums = self._read_items(f"{name}.sums", SUM, list(pages))
        return {n: page for n, page in pages.items() if page_sums(page) == sums.get(n)}

    def _read_items(self, name: str, size: int, numbers: Sequence[int]) -> Pages:
        """Read items of `size` bytes by their numbers. One response may serve many of them."""
        items: Pages = {}
        start = 0
        chunk = b""
        for number in numbers:
            pos = (number - 1) * size
            if pos + size > start + len(chunk):
                chunks: list[bytes] = []
                try:
                    self._client.read_file(self._address, name, pos, pos + size, chunks.append)
                except Error as error:
                    if error.code != DAMAGED_PAGE:
                        raise
                    continue  # damaged there too; the log or another member may have it
                start = pos
                chunk = b"".join(chunks)
                if len(chunk) < size:  # the file ends
                    break
            items[number] = chunk[pos - start : pos - start + size]
        return items


def from_log(files: Files, database: str, numbers: Sequence[int], after: int, last: int) -> Pages:
    """Return the versions of pages that the committed entries in (`after`, `last`] have written.

    Pages that they leave as they are do not appear. Raises the errors of `_entries`.
    """
    pages: Pages = {}
    chunks: dict[int, Pages] = {}  # by entry
    wanted = set(numbers)
    assembly = ChunkTracker()

    for entry in _entries(files, after, last):
        assembly.note_term(entry.term)
        if (transaction := read_transaction(entry)) is None:
            continue
        completed = assembly.add(transaction)
        if transaction.database != database:
            continue

        if transaction.chunk <= 1:  # earlier chunks were abandoned
            chunks.clear()
        chunks[entry.index] = {
            n: bytes(transaction.pages[n]) for n in wanted & {*transaction.pages}
        }

        if completed is not None:
            for index in (*completed.chunks, entry.index):
                pages |= chunks.pop(index)
            size = completed.last.size
            if size is not None and size < numbers[-1]:
                pages |= {n: _UNUSED for n in numbers if n > size}
    return pages


def _entries(files: Files, after: int, last: int) -> Iterator[Entry]:
    """Yield the entries in (`after`, `last`]. Raises LogCut or FileDamaged if one is lost."""
    while after < last:
        segment = segment_at(files, after + 1, checksum=checksum)
        before = after
        try:
            if segment:
                for entry in segment.entries(checksum):
                    if entry.index > after:
                        yield entry
                        after = entry.index
                    if after == last:
                        return
        except Damaged as error:
            raise files.damaged(error.file, error.reason) from None
        if after == before:
            raise LogCut(f"the log does not have the entry {after + 1}")
