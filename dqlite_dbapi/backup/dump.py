"""Fetching a whole database (DUMP) from a chosen member, piece by piece as it comes.

Only one chunk is held at a time.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple, Protocol

from dqlite_dbapi.backup.base_files import FileDownload, PagedSink
from dqlite_dbapi.errors import (
    COPY_TOO_OLD,
    DAMAGED_PAGE,
    Error,
    NoLeader,
    NotSupportedError,
    OperationalError,
    ProtocolViolation,
    Timeout,
    from_failure,
)
from dqlite_dbapi.protocol import membership
from dqlite_dbapi.protocol.effects import Flow, Limit, Race, Sleep
from dqlite_dbapi.protocol.leader_search import WIDTH, LeaderSearch, MemberView
from dqlite_dbapi.protocol.near import NearestMember, greet
from dqlite_dbapi.protocol.session import Session, SessionState
from dqlite_dbapi.wire import responses
from dqlite_dbapi.wire.constants import Request, Response, Role
from dqlite_dbapi.wire.log import listed_pages
from dqlite_dbapi.wire.requests import HEADER, encode
from dqlite_dbapi.wire.values import U64

_FILES = 2
#: The leader itself gives copies up to this size in bytes: that takes it about a millisecond.
_SMALL = 1 << 20
#: From this size in bytes on, a member's own file is copied instead of asking for a DUMP.
_LARGE = 64 << 20
#: Seconds that followers have to catch up, and between two looks at them.
_CATCH_UP, _GLANCE = 2.0, 0.02
_AGAIN = 0.2  #: seconds until a member whose connection was lost is asked again
_LONGEST_NAME = 4096
_LONGEST_FAILURE = 1 << 16
_HEADER_SIZE = 100  #: bytes of a database's header
#: Schema cookie, `user_version` and `application_id`, which are 0 in a new database.
_MARKS = (slice(40, 44), slice(60, 64), slice(68, 72))


class Sink(PagedSink, Protocol):
    """Where the bytes of a copy go."""

    def begin(self, index: int) -> None:
        """What follows is the database file (0) or its write-ahead log (1); also starts anew."""


class Origin(NamedTuple):
    """Where a copy came from: the member, whether it led, and when it was asked (of the clock).

    `may_lack_writes`: there was no leader to say what was committed.
    """

    address: str
    is_leader: bool
    asked: float
    may_lack_writes: bool = False


@dataclass
class Fetch:
    """One copy to be made: of `database`, into `sink`; a member is found before `deadline`.

    `patience`: seconds that the copy may stall. A large one goes on after a lost connection.
    `progress` is called with the bytes received so far and those of the whole answer.
    `needs_content`: a member sends an empty database for any name that a client has open, also one
    that was removed or never written. This makes it an unknown one.
    """

    view: MemberView
    database: str
    sink: Sink
    deadline: float
    clock: Callable[[], float]
    random: Callable[[], float]
    patience: float
    progress: Callable[[int, int], object] | None = None
    needs_content: bool = False

    def __post_init__(self) -> None:
        self._file = FileDownload(self.database, self.sink, self._tell)
        self._received = 0  # when `_goes_on` was asked last

    def _tell(self, received: int, total: int) -> None:
        if self.progress is not None:
            self.progress(received, total)

    def _goes_on(self) -> bool:
        """After an error: whether something was received. Then there is as much time again."""
        has_more = self._file.received > self._received
        if has_more:
            self._received = self._file.received
            self.deadline = self.clock() + self.patience
        return has_more

    @property
    def left(self) -> float:
        """Seconds until the deadline, at least a little."""
        return max(self.deadline - self.clock(), 0.01)

    def at(self, address: str) -> Flow[Origin]:
        """Copy from one member, leader or not."""
        while True:
            try:
                session = yield from greet(address, self.clock, self.left)
                return (yield from self._copy(session))
            except Error as error:
                if not error.is_retryable:
                    raise
                if not self._goes_on() and (not self._received or self.clock() >= self.deadline):
                    raise
            yield Sleep(_AGAIN)

    def complete(self) -> Flow[Origin]:
        """Copy all that was committed before this call, from a follower if one has caught up.

        If that one fails, copy from the leader. Where no leader is found in half the time, copy
        from any member.
        """
        search = LeaderSearch(self.view, membership.greet, self.clock, self.random)
        attempts = 2
        while attempts:
            try:
                leader = yield from search.find(self.clock() + self.left / 2, self.left)
                follower = (yield from self._follower(leader)) if attempts > 1 else None
                return (yield from self._copy(follower or leader))
            except Error as error:
                if error.is_retryable and self._goes_on():
                    continue
                is_damaged = error.code == DAMAGED_PAGE and attempts > 1  # the leader may have it
                if not (error.is_retryable or is_damaged) or self.clock() >= self.deadline:
                    raise
                if isinstance(error, NoLeader):
                    break
                attempts -= 1
        return (yield from self.nearest())._replace(may_lack_writes=True)

    def _follower(self, leader: Session) -> Flow[Session | None]:
        """Return the first follower that has all that the leader has applied; None without one.

        A leader that copies a large database does nothing else meanwhile, and may be replaced.
        """
        until = self.clock() + min(_CATCH_UP, self.left / 2)
        while True:
            try:
                entries, size = yield from membership.applied(leader, self.database)
                break
            except NotSupportedError:  # another program hosts it
                return None
            except OperationalError as error:
                if error.code != COPY_TOO_OLD:
                    raise
                if self.clock() >= until:
                    return None
            yield Sleep(_GLANCE)
        if size <= _SMALL:
            return None
        racing = tuple(
            partial(self._caught_up, member.address, entries, until)
            for member in leader.members
            if member.role != Role.SPARE and member.address != leader.address
        )
        found = (yield Race(racing, WIDTH)) if racing else None
        return found.value if found else None

    def _caught_up(self, address: str, entries: int, until: float) -> Flow[Session]:
        """Wait until a member has applied so many `entries` of the log."""
        session = yield from greet(address, self.clock, max(until - self.clock(), 0.01))
        while not (yield from membership.has_applied(session, entries)):
            if self.clock() >= until:
                raise Timeout("the member has not caught up in time", address=address)
            yield Sleep(_GLANCE)
        return session

    def nearest(self) -> Flow[Origin]:
        """Copy from the nearest member; those that do not have the database are left out."""
        nearest = NearestMember(self.view, self.clock)
        while True:
            session = yield from nearest.find(self.deadline)
            self._file.keep_only_of(session.address)
            try:
                return (yield from self._copy(session))
            except OperationalError as error:
                nearest.errors[session.address] = error
                if self.clock() >= self.deadline:
                    raise

    def _copy(self, session: Session) -> Flow[Origin]:
        asked = self.clock()
        yield Limit(self.patience)
        if not (yield from self._copy_file(session)):
            yield from _Download(self, session).run()
        return Origin(session.address, session.leader == session.address, asked)

    def _copy_file(self, session: Session) -> Flow[bool]:
        """Copy a large database from the member's own file, if it has one; whether it had."""
        try:
            if (yield from membership.size(session, self.database)) < _LARGE:
                return False
        except NotSupportedError:  # another program hosts it
            return False
        return (yield from self._file.run(session))


def _has_content(header: bytes) -> bool:
    """Whether a database with this header was ever written; members list databases by this rule."""
    return listed_pages(header) > 1 or any(any(header[each]) for each in _MARKS)


class _Download:
    """Reads one FILES message into the sink."""

    def __init__(self, fetch: Fetch, session: Session) -> None:
        self._fetch = fetch
        self._session = session
        self._held = b""
        self._received = 0
        self._total = 0

    def run(self) -> Flow[None]:
        session = self._session
        session.to(SessionState.BUSY)
        self._held = yield encode(Request.DUMP, self._fetch.database)
        self._received = len(self._held)
        words, kind, _, _ = HEADER.unpack((yield from self._exactly(HEADER.size)))
        size = words << 3
        self._total = size + HEADER.size
        self._tell()
        if kind == Response.FAILURE and size <= _LONGEST_FAILURE:
            failure = responses.decode_failure((yield from self._exactly(size)))
            session.to(SessionState.READY)
            if failure.code == membership.NOT_FOUND:
                raise membership.unknown(session, self._fetch.database)
            raise from_failure(*failure, session.address)
        count = yield from self._word()
        if kind != Response.FILES or count != _FILES:
            raise ProtocolViolation(f"DUMP was answered by type {kind}", address=session.address)
        header = yield from self._file(0, size)
        log = yield from self._file(1, size)
        session.to(SessionState.READY)
        if not (log or (_has_content(header) if self._fetch.needs_content else header)):
            raise membership.unknown(session, self._fetch.database)

    def _file(self, index: int, max_size: int) -> Flow[bytes]:
        """Read one file into the sink; return its first bytes, as many as a header has."""
        yield from self._skip_name()
        size = yield from self._word()
        if size > max_size:
            reason = f"a file of {size} bytes exceeds its message"
            raise ProtocolViolation(reason, address=self._session.address)
        self._fetch.sink.begin(index)
        if start := (yield from self._exactly(min(size, _HEADER_SIZE))):
            self._fetch.sink.write(start)
        yield from self._pour(size - len(start))
        return start

    def _chunk(self) -> Flow[bytes]:
        chunk: bytes = yield b""
        self._received += len(chunk)
        self._tell()
        return chunk

    def _tell(self) -> None:
        if self._fetch.progress is not None and self._total:
            self._fetch.progress(self._received, self._total)

    def _exactly(self, size: int) -> Flow[bytes]:
        while len(self._held) < size:
            self._held += yield from self._chunk()
        taken, self._held = self._held[:size], self._held[size:]
        return taken

    def _word(self) -> Flow[int]:
        return int(U64.unpack((yield from self._exactly(U64.size)))[0])

    def _skip_name(self) -> Flow[None]:
        """The server's names of the two files say nothing new."""
        for _ in range(0, _LONGEST_NAME, U64.size):
            if b"\0" in (yield from self._exactly(U64.size)):
                return
        raise ProtocolViolation("a file name is not terminated", address=self._session.address)

    def _pour(self, size: int) -> Flow[None]:
        write = self._fetch.sink.write
        while size:
            if not self._held:
                self._held = yield from self._chunk()
            piece, self._held = self._held[:size], self._held[size:]
            size -= len(piece)
            write(piece)
