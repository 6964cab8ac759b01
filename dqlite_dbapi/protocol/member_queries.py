"""Asks one member about itself, reads its files, and ends its statements, as flows."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from dqlite_dbapi.errors import (
    COPY_TOO_OLD,
    READ_FOR_LEADER,
    Error,
    InternalError,
    NotSupportedError,
    OperationalError,
    ProtocolViolation,
)
from dqlite_dbapi.options import FREE_PLACE, MEMBERS_DATABASE, USERS_DATABASE
from dqlite_dbapi.protocol.effects import Flow, Open, Sleep
from dqlite_dbapi.protocol.session import Session
from dqlite_dbapi.wire.constants import Request
from dqlite_dbapi.wire.requests import encode

#: FAILURE code for a DUMP of an unknown database. Members before 1.18.3 send empty files.
NOT_FOUND = 1002
#: FAILURE code for a type of request that a member does not know.
UNKNOWN_REQUEST = 1005


class RunningStatement(NamedTuple):
    """A statement that has been running on a member for more than 0.1 s.

    `session`: number of the client's connection to that member, for `Client.cancel`. `seconds`: how
    long it has been running. `sql`: its first 249 characters.
    """

    session: int
    seconds: float
    sql: str


class Inspection(NamedTuple):
    """The state of one member, as the member itself reports it.

    `id`: its id in the cluster. `age`: maximum age of its copies of the databases, in seconds; None
    if unknown. `entries`: number of log entries that it has applied; each transaction is one.
    `statements`: the statements that run there, if it is the leader.
    """

    id: int
    age: float | None
    entries: int
    statements: list[RunningStatement]


class Usage(NamedTuple):
    """A member's numbers of client connections and of databases, with their limits.

    The limit of connections follows from the process's limit of file descriptors.
    """

    connections: int
    max_connections: int
    databases: int
    max_databases: int


_INSPECT = "SELECT dqlite_id(), dqlite_age(), dqlite_index(), dqlite_statements()"
_ID = "SELECT dqlite_id()"
_APPLIED = "SELECT dqlite_index(), dqlite_size(?)"
_SIZE = "SELECT dqlite_size(?)"
_NEXT_SIZES = "SELECT dqlite_sizes(?)"
_USAGE = "SELECT dqlite_usage()"
_CANCEL = "SELECT dqlite_cancel(?)"
_DISCONNECT = "SELECT dqlite_disconnect(?)"
_AGE = "SELECT dqlite_age()"
_ARCHIVE = "SELECT dqlite_archive()"
PROFILE = "SELECT dqlite_profile()"
FILES = "SELECT dqlite_files()"
READ_CHUNK = "SELECT dqlite_part(?, ?)"
#: The names to read before and after a copy, with the id of a lease as offset: see `begin_lease`.
LEASE = "loan"
DONE = ""
#: The name to read at the leader, with a member's id as offset, to have its log kept for it.
HOLD = "hold"
#: Before the name of a file: the reader checks each page itself, so a withheld copy is sent, too.
REPAIR = "repair/"
CHECKPOINT = "base/mark"  #: the only file that is replaced atomically, so it is read whole
_DISK_POLL = 0.005  #: seconds before asking again for data that the member is still reading
_ANY_AGE = 2**64 - 1  #: as a maximum age in ms, it also admits an unknown one


def inspect(session: Session) -> Flow[Inspection]:
    """Return the member's state. Raises `NotSupportedError` if another program hosts it."""
    ((number, age, entries, statements),) = yield from _read(session, _INSPECT)
    running = [RunningStatement(who, ms / 1000, sql) for who, ms, sql in json.loads(statements)]
    return Inspection(number % 2**64, None if age is None else age / 1000, entries, running)


def member_id(session: Session) -> Flow[int | None]:
    """Return the id of the member, or None if another program hosts it."""
    try:
        rows = yield from _read(session, _ID)
    except NotSupportedError:
        return None
    match rows:
        case [(int(number),)]:
            return number % 2**64
    raise ProtocolViolation("the member sent an id that cannot be read", address=session.address)


def archive_age(session: Session) -> Flow[float | None]:
    """Return how many seconds the archive is behind; the member must be the leader.

    Returns None without an archive, and if the member is too old to report it.
    """
    return _seconds(session, _ARCHIVE)


def copy_age(session: Session) -> Flow[float | None]:
    """Return the member's `Inspection.age`; None also if it does not report that."""
    return _seconds(session, _AGE)


def _seconds(session: Session, query: str) -> Flow[float | None]:
    try:
        ((age,),) = yield from _read(session, query)
    except Error:
        return None
    return None if age is None else age / 1000


def profile(session: Session) -> Flow[Any]:
    """The member's profile as JSON, or None; plain members raise an error."""
    rows = yield from _read(session, PROFILE)
    return rows[0][0] if rows and rows[0] else None


def usage(session: Session) -> Flow[Usage | None]:
    """Return the member's `Usage`, or None if it is too old to report it."""
    try:
        return Usage(*json.loads((yield from read_value(session, _USAGE))))
    except Error:
        return None


def databases(session: Session) -> Flow[dict[str, int]]:
    """Return the size in bytes of each database that the member has.

    Raises `NotSupportedError` if another program hosts the member.
    """
    sizes: dict[str, int] = {}
    last = 0
    while batch := json.loads((yield from read_value(session, _NEXT_SIZES, last))):
        sizes.update((name, size) for _, size, name in batch)
        last = batch[-1][0]

    hidden = {MEMBERS_DATABASE, USERS_DATABASE, FREE_PLACE}
    return {name: sizes[name] for name in sorted(sizes.keys() - hidden)}


def size(session: Session, database: str) -> Flow[int]:
    """Return the size in bytes of a member's database, or 0 if it has no such database.

    Raises `NotSupportedError` if another program hosts the member.
    """
    ((total,),) = yield from _read(session, _SIZE, database)
    return total or 0


def applied(session: Session, database: str) -> Flow[tuple[int, int]]:
    """Number of log entries that a member has applied, and size in bytes of a database there.

    Raises `NotSupportedError` as `inspect` does.
    """
    ((entries, size),) = yield from _read(session, _APPLIED, database)
    return entries, size or 0


def has_applied(session: Session, entries: int) -> Flow[bool]:
    """Whether a member has applied so many entries of the log."""
    return _is_current(session, _ANY_AGE, entries)


def is_up_to_date(session: Session) -> Flow[bool]:
    """Whether a member is certain to have all commits. Only a leader with a lease is."""
    return _is_current(session, 0, 0)


def _is_current(session: Session, age: int, entries: int) -> Flow[bool]:
    try:
        yield from _read(session, "SELECT 1", age=age, entries=entries)
    except OperationalError as error:
        if error.code != COPY_TOO_OLD:
            raise
        return False
    return True


def files(session: Session) -> Flow[dict[str, int]]:
    """Return the name and size of each file of a member's base and log.

    Raises `NotSupportedError` if another program hosts the member.
    """
    ((listed,),) = yield from _read(session, FILES)
    return {name: size for name, size in json.loads(listed) if name}


def read_file(
    session: Session, name: str, start: int, end: int, write: Callable[[bytes], object]
) -> Flow[int]:
    """Pass a range of one of these files to `write`; return where it ended.

    That is `end` or a little later, or earlier if the file ends there. `CHECKPOINT` comes whole.
    """
    if name != CHECKPOINT:
        return (yield from _read_chunks(session, name, start, end, write))

    checkpoint = yield from _read_checkpoint(session)
    content = checkpoint[start:]
    if content:
        write(content)
    return start + len(content)


def new_lease() -> int:
    """Return a random id for `begin_lease`."""
    return int.from_bytes(os.urandom(7), "little") + 1


def begin_lease(session: Session, lease: int) -> Flow[None]:
    """Prevent log compaction while the member's files are copied, within size and disk limits.

    That lasts until `end_lease`, or until no file was read for 20 seconds. It may be repeated.
    """
    yield from _read(session, READ_CHUNK, LEASE, lease)


def end_lease(session: Session, lease: int) -> Flow[None]:
    """Allow log compaction again, unless others hold leases."""
    yield from _read(session, READ_CHUNK, DONE, lease)


def _read_checkpoint(session: Session) -> Flow[bytes]:
    """Read one version of the checkpoint record, which may be replaced between two requests."""
    before = None
    while True:
        chunks: list[bytes] = []
        size = yield from _read_chunks(session, CHECKPOINT, 0, 1, chunks.append)
        with suppress(ValueError):
            json.loads(b"".join(chunks))
            return chunks[0]

        # It is longer than a chunk, or damaged, or not there.
        yield from _read_chunks(session, CHECKPOINT, size, sys.maxsize, chunks.append)
        content = b"".join(chunks)
        if content == before or not content:
            return content
        before = content


def _read_chunks(
    session: Session, name: str, start: int, end: int, write: Callable[[bytes], object]
) -> Flow[int]:
    while start < end:
        ((chunk,),) = yield from _read(session, READ_CHUNK, name, start)
        if chunk == 0:  # the member is still reading it from disk
            yield Sleep(_DISK_POLL)
            continue
        if not chunk:
            break
        write(chunk)
        start += len(chunk)
    return start


def cancel(session: Session, number: int) -> Flow[None]:
    """End the statement that the connection with this number runs at the member, if any."""
    yield from _read(session, _CANCEL, number)


def disconnect(session: Session, database: str) -> Flow[None]:
    """Close the connections of all clients that have a database open at the member."""
    yield from _read(session, _DISCONNECT, database)


def end_statement(running: Session, clock: Callable[[], float], timeout: float) -> Flow[None]:
    """End the statement of another session. Run this on a socket of its own."""
    yield Open(running.address, timeout)
    session = Session(running.address, clock, timeout)
    yield from session.open(None, lists=False)
    yield from cancel(session, running.number)


def _read(
    session: Session, sql: str, *values: str | int, age: int = _ANY_AGE, entries: int = 0
) -> Flow[Sequence[tuple[Any, ...]]]:
    """Query a member about itself, if its copies are at most `age` ms old and have `entries`."""
    try:
        chunk = yield from session.query(encode(Request.READ, age, entries, "", sql, values))
    except InternalError as error:
        if error.code != UNKNOWN_REQUEST:
            raise
        reason = "this call needs a member that runs with dqlite_node"
        raise NotSupportedError(reason, address=session.address) from None
    return chunk.rows


def read_value(session: Session, sql: str, *values: str | int) -> Flow[Any]:
    """Return the one value of a function. Raises `NotSupportedError` if the member lacks it."""
    try:
        ((value,),) = yield from _read(session, sql, *values)
    except Error as error:
        if error.code != READ_FOR_LEADER or not error.message.startswith("no such function"):
            raise
        reason = "this call needs a newer version of dqlite-python at the member"
        raise NotSupportedError(reason, address=session.address) from None
    return value


def read_counters(
    session: Session, sql: str, fields: Sequence[str], what: str
) -> Flow[list[int] | None]:
    """Return these fields of the JSON object that a function gives, or None if the member lacks it.

    Raises `ProtocolViolation`, which names `what`, for any other answer.
    """
    try:
        counters = json.loads((yield from read_value(session, sql)))
        return [int(counters[name]) for name in fields]
    except NotSupportedError:
        return None
    except ValueError, TypeError, KeyError, OverflowError, RecursionError:
        reason = f"the member sent {what} that cannot be read"
        raise ProtocolViolation(reason, address=session.address) from None


def unknown(session: Session, database: str) -> OperationalError:
    """The error for a database that a member does not have."""
    return OperationalError(
        f"the member has no database {database!r}, or nothing was written to it yet",
        code=NOT_FOUND,
        address=session.address,
    )
