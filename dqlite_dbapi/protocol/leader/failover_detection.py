"""Checks whether an unresponsive leader has been replaced.

A machine that has lost its power or its network closes no connection. But a member that answers
others is only busy, and ends a long SELECT even if it no longer leads.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from weakref import WeakValueDictionary

from dqlite_dbapi.errors import ConnectionLost, Error, Timeout
from dqlite_dbapi.protocol.effects import SILENCE, Flow, Sleep
from dqlite_dbapi.protocol.identity import greet, greet_member
from dqlite_dbapi.protocol.leader.connect_queue import Group, Ticket
from dqlite_dbapi.protocol.nodestore_interface import MemberView
from dqlite_dbapi.protocol.session import Session
from dqlite_dbapi.wire.constants import Role

#: Seconds for a member to say who leads. A follower at which all clients log in at once gets a
#: tenth of the call's time, up to the maximum.
_TIMEOUT = 0.3
_MAX_TIMEOUT = 3.0
_MAX_AGE = 0.2  # seconds for which the result "no successor" is used


@dataclass
class _Result:
    successor: str = ""
    expires: float = -math.inf


#: By group and leader, for as long as a connection to that leader exists.
_results: WeakValueDictionary[Hashable, _Result] = WeakValueDictionary()


class SuccessorSearch:
    """Monitors the leader of `session`. In a `group`, one connection searches for all."""

    def __init__(
        self,
        session: Session,
        view: MemberView,
        clock: Callable[[], float],
        group: Group | None = None,
    ) -> None:
        self._silent = session
        self._view = view
        self._clock = clock
        self._max_timeout = _MAX_TIMEOUT if group and group.is_secured else _TIMEOUT
        self._group = Group((group.key, session.address)) if group else None
        self._result = _results.setdefault(self._group, _Result()) if group else _Result()

    def check(self) -> Flow[None]:
        """Raise `ConnectionLost` if the member hangs, and another one leads."""
        result = self._result
        began = self._clock()
        ticket = Ticket(self._clock)
        timeout = min(max(self._silent.timeout / 10, _TIMEOUT), self._max_timeout)
        total = 3 * timeout  # two followers, and the silent member

        try:
            yield from ticket.join(self._group)
            if not (yield from ticket.wait(began + total, lambda: result.expires < began)):
                return
            if result.expires < began:
                ticket.renew(total)
                result.successor = yield from self._find(timeout)
                # A successor counts for all connections that were waiting when it was found.
                result.expires = self._clock() + (SILENCE if result.successor else _MAX_AGE)
        finally:
            ticket.leave()

        if successor := result.successor:
            reason = f"the member does not answer, and {successor} is the leader now"
            raise ConnectionLost(reason, address=self._silent.address)

    def _find(self, timeout: float) -> Flow[str]:
        """Return the address of the successor, or ""."""
        silent = self._silent
        view = self._view
        voters = {each.address for each in view.members if each.role == Role.VOTER}
        others = [each for each in view.candidates() if each in voters and each != silent.leader]
        seeds = [each for each in view.seeds if each != silent.address]

        while others:
            address = others.pop(0)
            greeting = greet_member(address, view.members, seeds, self._clock, timeout)
            session = yield from self._if_answered(address, greeting)
            if session is None:
                continue

            if session.leader == silent.leader:  # a follower hears from it several times a second
                break
            if session.leader == address:
                greeting = greet(silent.address, self._clock, _TIMEOUT)
                if (yield from self._if_answered(silent.address, greeting)):
                    break
                view.forget(silent.address, is_slow=True)
                view.prefer(session.address)
                return address

            # Ask the leader that this member names next.
            others.sort(key=session.leader.__ne__)
        return ""

    def _if_answered(self, address: str, greeting: Flow[Session]) -> Flow[Session | None]:
        """Return the session of `greeting`, or None if the member at `address` does not answer."""
        try:
            return (yield from greeting)
        except Error as error:
            yield Sleep(0)  # raises if the runner was stopped, which says nothing about the member
            if isinstance(error, Timeout) and address != self._view.leader:
                self._view.forget(address, is_slow=True)
            return None
