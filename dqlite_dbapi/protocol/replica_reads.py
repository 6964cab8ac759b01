"""Finds the nearest member, and runs SELECTs on its own copy of a database (protocol.md, 2.5)."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from dqlite_dbapi.errors import (
    COPY_TOO_OLD,
    LOGIN_REFUSED,
    READ_FOR_LEADER,
    READ_TOO_LONG,
    Error,
    Interrupted,
    MemberCrashed,
    NoLeader,
    NotLeader,
)
from dqlite_dbapi.protocol.effects import Flow, Limit, Race, Sleep
from dqlite_dbapi.protocol.identity import OTHER_CLUSTER, are_disjoint, greet
from dqlite_dbapi.protocol.leader.search import RACE_WIDTH, refusal_among
from dqlite_dbapi.protocol.member_queries import NOT_FOUND, UNKNOWN_REQUEST
from dqlite_dbapi.protocol.membership import is_leader
from dqlite_dbapi.protocol.nodestore_interface import MemberView
from dqlite_dbapi.protocol.session import RowChunk, Session, SessionState
from dqlite_dbapi.sql import Statement
from dqlite_dbapi.wire.constants import MAX_NARROW_PARAMS, Request
from dqlite_dbapi.wire.primitives import U64, encode_text
from dqlite_dbapi.wire.requests import encode_sql

#: Seconds by which a less preferred member is held back in a race.
_LEADER_DELAY = 0.05
_ISOLATED_DELAY = 0.5
#: Seconds for a greeting, and for a read, which takes a member 25 ms at most.
_CONNECT_TIMEOUT = 2.0
_READ_TIMEOUT = 1.0
#: Seconds for which no member is asked after one gave this reason, and none could answer.
_COOLDOWNS = {COPY_TOO_OLD: 1.0, LOGIN_REFUSED: 1.0, UNKNOWN_REQUEST: 60.0}
#: Seconds for which a statement runs at the leader after a member has refused it, and the number of
#: long statements that are remembered.
_REFUSAL_TTL = 60.0
_MAX_LONG = 256
_READ = int(Request.READ)
_LONG_READ = int(Request.LONG_READ)
_NO_LIMIT = 2**64 - 1


def no_member_error(errors: dict[str, Error]) -> Error:
    """Return the error to raise when all members have failed: see `NearestMember.find`."""
    for error in errors.values():
        if error.code == NOT_FOUND:
            return error
    if refusal := refusal_among(errors.values()):
        return refusal
    reasons = "; ".join(f"{address}: {error.message}" for address, error in errors.items())
    return NoLeader(f"no member could answer from its own copy: {reasons}")


class NearestMember:
    """Races the members: prefers followers, then the leader, then members that know no leader.

    A follower that names a leader has heard from it within an election timeout. `errors` has the
    members that are left out, and why.
    """

    def __init__(self, view: MemberView, clock: Callable[[], float]) -> None:
        self._view = view
        self._clock = clock
        self.errors: dict[str, Error] = {}

    def find(self, deadline: float) -> Flow[Session]:
        """Return a session with the first to answer.

        If none does, this raises `OperationalError` if a member said that it lacks the database,
        else the error of a refused login or certificate, else `NoLeader`.
        """
        candidates = [each for each in self._view.candidates() if each not in self.errors]
        greetings = tuple(partial(self._compete, each, deadline) for each in candidates)
        race = (yield Race(greetings, RACE_WIDTH)) if greetings else None
        if race is None or race.value is None:
            self.errors.update(zip(candidates, race.errors if race else (), strict=True))
            raise no_member_error(self.errors)
        session: Session = race.value
        return session

    def _compete(self, address: str, deadline: float) -> Flow[Session]:
        remaining = max(deadline - self._clock(), 0.01)
        session = yield from greet(address, self._clock, min(remaining, _CONNECT_TIMEOUT))
        if are_disjoint(self._view.members, session.members):
            raise NotLeader(OTHER_CLUSTER, address=address)

        if leads := (yield from is_leader(session)):
            self._view.learn(session)
        if not session.leader:
            yield Sleep(min(_ISOLATED_DELAY, remaining))
        elif leads and len(session.members) > 1:
            yield Sleep(_LEADER_DELAY)
        return session


class Freshness(NamedTuple):
    """How fresh rows must be: at most `age` seconds old, with `entries` log entries applied."""

    age: float
    entries: int = 0


class ReplicaSession:
    """Keeps a session with the nearest member that lets clients read its copy of one database."""

    def __init__(
        self, view: MemberView, database: str, clock: Callable[[], float], address: str = ""
    ) -> None:
        """`address`: the only member to ask, if it is not the nearest."""
        self._view = view
        self._database = encode_text(database)
        self._clock = clock
        self._only = address
        self._session: Session | None = None
        self._retry_at = 0.0
        # Statements for which a member needs a thread, and until when they run at the leader.
        self._long: dict[bytes, float] = {}

    @property
    def address(self) -> str:
        """The member that is asked; "" if there is none yet."""
        session = self._session
        return session.address if session and session.state is SessionState.READY else ""

    def select(
        self,
        statement: Statement,
        values: Sequence[object],
        freshness: Freshness,
        deadline: float,
        *,
        is_typed: bool = False,
    ) -> Flow[RowChunk | None]:
        """Run one SELECT. Returns None if it has to run at the leader. Its errors are raised.

        `is_typed`: each row ends with the type codes of its values.
        """
        schema = int(len(values) > MAX_NARROW_PARAMS)
        text = statement.encoded
        if self._clock() < max(self._retry_at, self._long.get(text, 0.0)):
            return None

        age = _NO_LIMIT if math.isinf(freshness.age) else int(freshness.age * 1000)
        start = U64.pack(age) + U64.pack(freshness.entries) + self._database
        nearest = NearestMember(self._view, self._clock)
        while True:
            try:
                session = yield from self._connected(nearest, deadline)
            except Interrupted:
                raise
            except Error:
                codes = {error.code for error in nearest.errors.values()}
                pause = min((_COOLDOWNS[each] for each in _COOLDOWNS if each in codes), default=0.0)
                self._retry_at = self._clock() + pause
                return None

            is_long = text in self._long
            kind = _LONG_READ if is_long else _READ
            remaining = max(deadline - self._clock(), 0.01)
            session.timeout = remaining if is_long else min(remaining, _READ_TIMEOUT)
            yield Limit(session.timeout)
            message = encode_sql(kind, text, values, schema, start=start)

            try:
                return (yield from session.query(message, is_typed=is_typed))
            except Error as error:
                is_refused = error.code in (READ_TOO_LONG, READ_FOR_LEADER)
                if is_refused or (is_long and error.code == UNKNOWN_REQUEST):
                    if len(self._long) >= _MAX_LONG:
                        self._long.clear()
                    # A refused READ is repeated as a LONG_READ, and only then left to the leader.
                    self._long[text] = self._clock() + _REFUSAL_TTL if is_long else 0.0
                    if is_long:
                        return None
                    continue

                can_try_other = error.code in (COPY_TOO_OLD, NOT_FOUND, UNKNOWN_REQUEST)
                is_final = (
                    isinstance(error, (Interrupted, MemberCrashed)) or self._clock() >= deadline
                )
                if is_final or not (can_try_other or error.is_disconnect):
                    raise
                nearest.errors[session.address] = error
                session.drop()

    def _connected(self, nearest: NearestMember, deadline: float) -> Flow[Session]:
        session = self._session
        if session is None or session.state is not SessionState.READY:
            if self._only and self._only in nearest.errors:
                raise NoLeader
            timeout = min(max(deadline - self._clock(), 0.01), _READ_TIMEOUT)
            flow = greet(self._only, self._clock, timeout) if self._only else nearest.find(deadline)
            session = self._session = yield from flow
        return session
