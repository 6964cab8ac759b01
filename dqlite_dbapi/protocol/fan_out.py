"""Asks several members at the same time, round after round, over one connection to each.

A flow has one socket, so each member gets a flow of its own in a `Race`, which the asking flow wins
when it ends. The flows may run in different threads, and exchange jobs and results by polling.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import Any

from dqlite_dbapi.errors import Error, Timeout
from dqlite_dbapi.protocol.effects import Flow, Race, Sleep
from dqlite_dbapi.protocol.session import Session

type Job[T] = Callable[[Session], Flow[T]]

#: Seconds between two polls.
_MIN_PAUSE = 0.001
_MAX_PAUSE = 0.05
_KEEP_ALIVE = 1.0  #: seconds
_GRACE = 0.05  #: seconds for the other members, once enough have answered


def poll_pause(waited: float) -> Sleep:
    """Return the pause before the next poll, which grows with the seconds `waited` so far."""
    return Sleep(min(max(waited / 5, _MIN_PAUSE), _MAX_PAUSE))


@dataclass
class _Member:
    job: Job[Any] | None = None  #: until `result` is its result
    result: Any = None
    error: Error | None = None


class FanOut:
    """Runs jobs at several members, for one `run`. A member is skipped once a job fails there."""

    def __init__(
        self,
        addresses: Iterable[str],
        connect: Callable[[str], Flow[Session]],
        keep_alive: Job[Any],
        clock: Callable[[], float],
    ) -> None:
        """`keep_alive` runs each second at a member that waits for the others."""
        self.errors: dict[str, Error] = {}  #: of the members that are left out
        self._members = {address: _Member() for address in addresses}
        self._connect = connect
        self._keep_alive = keep_alive
        self._clock = clock

    def run[T](self, flow: Flow[T]) -> Flow[T]:
        """Run a flow that calls `ask`, and close the connections after it."""

        def outcome() -> Flow[T | Error]:
            try:
                return (yield from flow)
            except Error as error:  # raising it would not end the race
                return error

        flows: list[Callable[[], Flow[Any]]] = [outcome]
        flows += [partial(self._serve, address) for address in self._members]
        result: T | Error = (yield Race(tuple(flows), len(flows))).value
        if isinstance(result, Error):
            raise result
        return result

    def ask[T](self, job: Job[T], is_enough: Callable[[set[str]], bool]) -> Flow[dict[str, T]]:
        """Run `job` at all members, and return the results by address.

        Slow members are left out once those that have answered are enough.
        """
        pending = {at: each for at, each in self._members.items() if at not in self.errors}
        for member in pending.values():
            member.job = job

        results: dict[str, T] = {}
        began = self._clock()
        deadline = math.inf
        while pending:
            yield poll_pause(self._clock() - began)
            for address, member in list(pending.items()):
                if member.job is None:
                    results[address] = pending.pop(address).result
                elif member.error or self._clock() > deadline:
                    self.errors[address] = member.error or Timeout("it is slower than the others")
                    del pending[address]

            if is_enough({*results}):
                deadline = min(deadline, self._clock() + _GRACE)
        return results

    def _serve(self, address: str) -> Flow[None]:
        member = self._members[address]
        try:
            session = yield from self._connect(address)
            idle_since = asked_at = self._clock()
            while True:
                if member.job is not None:
                    member.result = yield from member.job(session)
                    member.job = None
                    idle_since = asked_at = self._clock()
                elif self._clock() > asked_at + _KEEP_ALIVE:
                    yield from self._keep_alive(session)
                    asked_at = self._clock()
                yield poll_pause(self._clock() - idle_since)
        except Error as error:
            member.error = error
            raise
