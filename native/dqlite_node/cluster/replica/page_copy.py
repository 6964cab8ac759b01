"""Gets single pages from another member, as they were after a certain entry of the log.

The other member's files have the state of another entry, and change meanwhile. The log between the
two tells what differs. If that member is behind, the log has the wanted version of such a page. If
it is ahead, it has written over that version, and cannot help.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from dqlite_dbapi import Client, Error
from dqlite_dbapi.backup.log_files import Damaged
from dqlite_dbapi.errors import DAMAGED_PAGE
from dqlite_dbapi.wire.log import PAGE, Assembly, Entry, MissingParts, read_transaction
from dqlite_node.binding.libdqlite import checksum, page_sums
from dqlite_node.data.base.reader import SUM, read_mark
from dqlite_node.data.log.lease import loan
from dqlite_node.data.log.reader import Files, RemoteFiles, piece_of
from dqlite_node.errors import FileDamaged, LogCut

Pages = dict[int, bytes]
_UNUSED = bytes(PAGE)  #: a page that was cut off, and that SQLite has not written since


class PageCopy:
    """Asks one member of the same cluster."""

    def __init__(self, client: Client, address: str, own: Files) -> None:
        """`own`: the files of the member that needs the pages."""
        self._client = client
        self._address = address
        self._own = own
        self._theirs = RemoteFiles(client, address)

    def fetch(self, database: str, numbers: Sequence[int], entry: int) -> Pages:
        """Return those of these pages (ascending) that can be had as they were after `entry`.

        That entry is committed, and in the asking member's log. Raises the client's errors.
        """
        with loan(self._client, self._address):
            return self._fetch(database, numbers, entry)

    def _fetch(self, database: str, numbers: Sequence[int], entry: int) -> Pages:
        before = read_mark(self._theirs)
        place = before.places.get(database)
        pages = {} if place is None else self._stored(f"base/{place}", numbers)
        after = read_mark(self._theirs)
        try:
            if before.index < entry:
                pages |= self._written_since(before.index, database, numbers, entry)
            for number in written(self._theirs, database, numbers, entry, after.begun):
                pages.pop(number, None)
        except (FileDamaged, LogCut, MissingParts):
            pages = {}
        return pages

    def _written_since(self, after: int, database: str, numbers: Sequence[int], last: int) -> Pages:
        try:
            return written(self._own, database, numbers, after, last)
        except (FileDamaged, LogCut):
            # What the other member has not applied may be of a leader that was deposed.
            if self._theirs.last_entry() < last:
                raise
            return written(self._theirs, database, numbers, after, last)

    def _stored(self, name: str, numbers: Sequence[int]) -> Pages:
        """Return those pages of a file that fit their checksums."""
        pages = self._items(name, PAGE, numbers)
        sums = self._items(f"{name}.sums", SUM, list(pages))
        return {at: page for at, page in pages.items() if page_sums(page) == sums.get(at)}

    def _items(self, name: str, size: int, numbers: Sequence[int]) -> Pages:
        """Read items of `size` bytes by their numbers. Each answer has many, which is used."""
        found: Pages = {}
        start, part = 0, b""
        for number in numbers:
            at = (number - 1) * size
            if at + size > start + len(part):
                parts: list[bytes] = []
                try:
                    self._client.read_file(self._address, name, at, at + size, parts.append)
                except Error as error:
                    if error.code != DAMAGED_PAGE:
                        raise
                    continue  # there, too; the log or another member may have it
                start, part = at, b"".join(parts)
                if len(part) < size:  # the file ends
                    break
            found[number] = part[at - start : at - start + size]
        return found


def written(files: Files, database: str, numbers: Sequence[int], after: int, last: int) -> Pages:
    """Return what the committed entries behind `after`, up to `last`, have made of some pages.

    Pages that they leave as they are do not appear. Errors as for `_entries`.
    """
    found: Pages = {}
    parts: dict[int, Pages] = {}  # by entry
    wanted, assembly = set(numbers), Assembly()
    for entry in _entries(files, after, last):
        assembly.note_term(entry.term)
        if (transaction := read_transaction(entry)) is None:
            continue
        completed = assembly.add(transaction)
        if transaction.database != database:
            continue
        if transaction.place <= 1:  # earlier parts were abandoned
            parts.clear()
        parts[entry.index] = {
            at: bytes(transaction.pages[at]) for at in wanted & {*transaction.pages}
        }
        if completed is not None:
            for index in (*completed.parts, entry.index):
                found |= parts.pop(index)
            if (size := completed.last.size) is not None and size < numbers[-1]:
                found |= {at: _UNUSED for at in numbers if at > size}
    return found


def _entries(files: Files, after: int, last: int) -> Iterator[Entry]:
    """Yield the entries behind `after`, up to `last`; LogCut or FileDamaged if one is lost."""
    while after < last:
        piece, before = piece_of(files, after + 1, checksum=checksum), after
        try:
            for entry in piece.entries(checksum) if piece else ():
                if entry.index > after:
                    yield entry
                    after = entry.index
                if after == last:
                    return
        except Damaged as error:
            raise files.damaged(error.file, error.how) from None
        if after == before:
            raise LogCut(f"the log does not have the entry {after + 1}")
