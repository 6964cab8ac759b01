"""Copies a large database from the file in which a member keeps it, and from its log since then.

Unlike a DUMP, this has no limit of size, goes on after a lost connection, and does not end a member
that has a damaged page. But it needs the log, so it gives way to a DUMP if that is long or was cut.

The file changes meanwhile, so the pages of all transactions since the file's state are written over
it: the log has them whole. The parts of a large transaction are read a second time once it is known
to be committed, so that none has to be kept.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

from dqlite_dbapi.backup.log_files import Damaged, read_mark, read_piece
from dqlite_dbapi.errors import (
    DAMAGED_PAGE,
    Error,
    NotSupportedError,
    OperationalError,
    PermissionDenied,
)
from dqlite_dbapi.protocol import membership
from dqlite_dbapi.protocol.effects import Flow, Sleep
from dqlite_dbapi.protocol.session import Session, SessionState
from dqlite_dbapi.wire.log import (
    PAGE,
    Assembly,
    Entry,
    Segments,
    Transaction,
    read_transaction,
)

_WHOLE = 1 << 62  #: an offset behind the end of each file
_PAUSE = 0.05  #: seconds for an entry to be written to the member's disk
_MAX_PAUSES = 200  #: for one entry, after which it counts as lost
_MAX_LOG = 128 << 20  #: bytes of the log that the file may lack; with more, a DUMP is cheaper
_MAX_DUMP = (32 << 30) - PAGE  #: bytes of a database that fit into the answer to a DUMP
_CACHE = "SELECT dqlite_cache()"  #: members that lack it build that answer in memory


class _LogCut(Exception):
    """The member no longer has an entry that the copy needs."""


class PagedSink(Protocol):
    """Where the file goes."""

    def begin(self, index: int) -> None:
        """What follows is the database's file (0)."""

    def write(self, piece: bytes) -> object:
        """Keep the next bytes."""

    def patch(self, offset: int, piece: bytes) -> None:
        """Write over what is there, or behind it."""

    def resize(self, size: int) -> None:
        """Set the size of the file in bytes."""


class FileDownload:
    """Copies one database, with all that the last asked member has applied.

    After a lost connection it goes on, also at another member.
    """

    def __init__(self, database: str, sink: PagedSink, tell: Callable[[int, int], object]) -> None:
        """`tell` is called with the bytes received so far, and those that are expected."""
        self._received = 0  #: bytes of the database's file
        self._session: Session
        self._address = ""  # of the member that was asked last
        self._database = database
        self._sink = sink
        self._tell = tell
        self._size = 0  # of the database, in bytes
        self._is_removed = False  # by the last transaction that was written over it
        self._oldest: int | None = None  # last entry that is in all parts
        self._loan = membership.new_loan()

    def keep_only_of(self, address: str) -> None:
        """Begin again if another member was asked last: this one may lack what that one had."""
        if address != self._address:
            self.start_over()

    def start_over(self) -> None:
        """Do not count on what the sink has."""
        self._oldest = None

    def run(self, session: Session) -> Flow[bool]:
        """Copy what is left; False if a DUMP has to do it, as for users who may read no files."""
        self._session, self._address = session, session.address
        try:
            yield from membership.begin_loan(session, self._loan)
        except (NotSupportedError, PermissionDenied):
            return False
        try:
            is_copied = yield from self._copy(session)
        except Damaged as error:
            yield from membership.end_loan(session, self._loan)
            raise OperationalError(
                f"the member's file {error}",
                code=DAMAGED_PAGE,
                address=session.address,
                hint="copy another member; `dqlite-py cluster status` shows whether this one is"
                " being repaired",
            ) from None
        except Error as error:
            if session.state is SessionState.READY and not error.is_disconnect:  # else it resumes
                yield from membership.end_loan(session, self._loan)
            raise
        yield from membership.end_loan(session, self._loan)
        return is_copied

    def _copy(self, session: Session) -> Flow[bool]:
        state = yield from read_mark(self)
        files = yield from membership.files(session)
        databases, index = state.get("databases", []), int(state.get("index", 0))
        closed = Segments.of(files).closed
        backlog = sum(files[each.name] for each in closed if each.last > index)
        if backlog > _MAX_LOG and (yield from self._streams_dump()):
            return False
        if self._database in databases:
            name = f"base/{databases.index(self._database)}"
            if name not in files:  # it was removed just now
                return False
            self._size = files[name]
            if self._oldest is None or not closed or closed[0].first > self._oldest + 1:
                self._oldest, self._received, self._is_removed = index, 0, False
                self._sink.begin(0)
            index = self._oldest = min(self._oldest, index)
            yield from membership.read_file(session, name, self._received, _WHOLE, self._write)
        elif closed and closed[0].first <= index + 1:  # it is so new that the log has all of it
            self._oldest, self._received, self._size, self._is_removed = None, 0, 0, True
            self._sink.begin(0)
        else:
            return False
        last = (yield from membership.inspect(session)).entries
        try:
            yield from self._apply(index + 1, last)
        except _LogCut:
            if (yield from self._streams_dump()):
                return False
            raise OperationalError(
                "the member has already deleted log entries that were written during the copy",
                address=session.address,
                hint="try again when there are fewer writes",
            ) from None
        self._sink.resize(self._size)
        if self._is_removed:
            raise membership.unknown(session, self._database)
        return True

    def _streams_dump(self) -> Flow[bool]:
        """Whether the member can send the database piece by piece, from one version of it."""
        try:
            yield from membership.read_recent(self._session, _CACHE)
        except NotSupportedError:
            return False
        return (yield from membership.size(self._session, self._database)) <= _MAX_DUMP

    def _write(self, piece: bytes) -> None:
        self._sink.patch(self._received, piece)  # an earlier attempt may have written elsewhere
        self._received += len(piece)
        self._tell(min(self._received, self._size), self._size)

    def names(self) -> Flow[dict[str, int]]:
        """See `LogFiles`."""
        return membership.files(self._session)

    def read(self, name: str, start: int, size: int | None) -> Flow[bytes]:
        """See `LogFiles`."""
        parts: list[bytes] = []
        end = _WHOLE if size is None else start + size
        yield from membership.read_file(self._session, name, start, end, parts.append)
        return b"".join(parts)

    def _apply(self, next_one: int, last: int) -> Flow[None]:
        """Write the pages of the transactions that the entries from `next_one` to `last` commit."""
        assembly = Assembly()
        while next_one <= last:
            for entry in (yield from self._entries(next_one, last)):
                next_one = entry.index + 1
                completed = assembly.read(entry)
                if completed is not None and completed.last.database == self._database:
                    yield from self._patch_parts(completed.parts)
                    self._patch(completed.last)

    def _patch_parts(self, parts: Sequence[int]) -> Flow[None]:
        done = 0
        while done < len(parts):
            for entry in (yield from self._entries(parts[done], parts[-1])):
                if entry.index == parts[done] and (part := read_transaction(entry)):
                    self._patch(part)
                    done += 1

    def _entries(self, first: int, last: int) -> Flow[list[Entry]]:
        """Return the entries from `first` on that one segment has, at least one, up to `last`."""
        for _ in range(_MAX_PAUSES):
            piece = yield from read_piece(self, first)
            if piece is None:
                raise _LogCut
            found: list[Entry] = []
            for place, entries in piece.batches():
                found += [each for each in entries if first <= each.index <= last]
                if place.entry > last:
                    break
            if found:
                return found
            yield Sleep(_PAUSE)
        name = piece.name if piece else ""
        raise Damaged(name or "open-*", f"it has no intact entry after {first - 1}")

    def _patch(self, transaction: Transaction) -> None:
        self._is_removed = transaction.removes
        for number, page in transaction.pages.items():
            self._sink.patch((number - 1) * PAGE, bytes(page))
        if transaction.size is not None:
            self._size = transaction.size * PAGE
