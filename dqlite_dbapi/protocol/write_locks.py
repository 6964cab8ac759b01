"""Who holds the write locks of the leader's databases, and ending them (protocol.md, 2.5)."""

from __future__ import annotations

import json
from typing import Any, NamedTuple

from dqlite_dbapi.errors import Busy, Error
from dqlite_dbapi.protocol.effects import Flow, Sleep
from dqlite_dbapi.protocol.membership import read_recent
from dqlite_dbapi.protocol.session import Session
from dqlite_dbapi.sql import without_values

_KNOWS = '"writers": true'  #: in the description of a member
_ALL, _OF_ONE = "SELECT dqlite_writers()", "SELECT dqlite_writers(?)"
_TERMINATE = "SELECT dqlite_terminate(?)"
_PAUSE, _LASTING = 0.02, 0.1  # seconds
_TURNS = (
    "no other session has the write lock now, but writers with begin=concurrent take turns after a"
    " conflict over keys; shorten their transactions, or raise `busy_timeout`"
)
_ADVICE = (
    "with begin=concurrent, idle transactions let others write, but must be retried after a"
    " conflict, as run_transaction does"
)


class WriteLock(NamedTuple):
    """The connection that holds the write lock of a database, for which other writers wait.

    `session`: its number, for `Client.terminate`. `address`: host and port of the client.
    `seconds`: how long it has held the lock. `idle_seconds`: how long the leader has waited for the
    client since its last statement; None while that runs. `waiting`: number of statements that wait
    for the lock. `sql`: the first 249 bytes of its last statement.
    """

    database: str
    session: int
    address: str
    seconds: float
    idle_seconds: float | None
    waiting: int
    sql: str

    @property
    def state(self) -> str:
        """`running`, or for example `idle for 12.0 s`."""
        return "running" if self.idle_seconds is None else f"idle for {self.idle_seconds:.1f} s"

    def describe(self) -> str:
        """Return a sentence that names the holder, but not its statement, and how to end it."""
        return (
            f"{self.address} ({self.state}) has held the write lock of {self.database!r} for"
            f" {self.seconds:.1f} s; if it hangs, end it with"
            f" `dqlite-py cluster terminate URL {self.session}`"
        )


def holders(session: Session, database: str | None = None) -> Flow[list[WriteLock]]:
    """The 100 oldest locks at the asked member, or that of one database.

    `NotSupportedError` if another program or an older version hosts the member.
    """
    question = (_ALL,) if database is None else (_OF_ONE, database)
    return [_lock_of(each) for each in json.loads((yield from read_recent(session, *question)))]


def _lock_of(found: dict[str, Any]) -> WriteLock:
    return WriteLock(
        found["database"],
        found["session"],
        found["address"],
        found["ms"] / 1000,
        None if found["idle_ms"] is None else found["idle_ms"] / 1000,
        found["waiting"],
        found["sql"],
    )


def name_holder(error: Busy, session: Session, database: str, is_concurrent: bool) -> Flow[None]:
    """Say in the hint who holds the lock. Programs compare the message, so that stays SQLite's.

    Errors reach logs and end users, so the holder's statement is left out. `is_concurrent`: the
    caller has that option already.
    """
    if _KNOWS not in session.description:
        return
    for found in json.loads((yield from read_recent(session, _OF_ONE, database))):
        if found["session"] != session.number:
            error.hint = _lock_of(found).describe()
            if reason := found.get("keeps_lock"):
                error.hint += f"; its transaction cannot be parked, since {reason}"
            elif session.has_concurrent and not is_concurrent:
                error.hint += f"; {_ADVICE}"
    if error.hint is None and is_concurrent and session.has_concurrent:
        error.hint = _TURNS


def terminate(session: Session, number: int) -> Flow[bool]:
    """Close a client's connection, and wait until it has no write lock; whether there was one."""
    if not (0 <= number < 2**63 and (yield from read_recent(session, _TERMINATE, number))):
        return False
    for _ in range(int(min(session.patience, 86400) / _PAUSE) + 1):
        if all(lock.session != number for lock in (yield from holders(session))):
            return True
        yield Sleep(_PAUSE)
    raise Busy(
        f"session {number} is disconnected, but still holds its write lock",
        address=session.address,
        hint="the lock is free once the current step of its statement, or its COMMIT, has ended",
    )


def lasting(session: Session) -> Flow[tuple[WriteLock, ...]]:
    """The locks that are held for more than 0.1 s; none if the member cannot tell.

    Their statements have no values, since status pages and metrics show them to everybody.
    """
    try:
        found = yield from holders(session)
    except Error:
        return ()
    return tuple(
        lock._replace(sql=without_values(lock.sql)) for lock in found if lock.seconds > _LASTING
    )
