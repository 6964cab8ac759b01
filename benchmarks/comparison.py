"""What the comparisons with PostgreSQL share: the servers of both sides, and failed turns."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack, closing
from functools import cached_property

import dqlite_dbapi
from benchmarks import postgres
from benchmarks.contestants import slow_log
from benchmarks.worlds import Arena, Places, Process, Reply, World
from dqlite_node import NodeError


class TurnError(Exception):
    """A contestant has failed, or its figure would be wrong."""


#: What costs a contestant its figures, but does not end the run.
FAILURES = (TurnError, dqlite_dbapi.Error, NodeError, OSError)


def order(process: Process, operation: str, n: int = 0, m: int = 0) -> Reply:
    """Return the answer to an order; `TurnError` if it has failed."""
    reply = process.order(operation, n, m)
    if "error" in reply:
        raise TurnError(reply["error"])
    return reply


class Servers:
    """Three members, and PostgreSQL with three copies. Each side starts when it is first needed."""

    def __init__(self, places: Places, stack: ExitStack, *, slow: bool, secured: bool) -> None:
        """`stack` stops them. `slow`: each write of a log takes 2 ms longer."""
        self._places, self._stack, self._slow, self._secured = places, stack, slow, secured

    def target(self, is_postgres: bool) -> tuple[Sequence[str], str, dict[str, str]]:
        """Return the addresses, a new database and the environment for one contestant."""
        if is_postgres:
            launcher = slow_log() if self._slow else ()
            servers = postgres.three_copies(self._places.disk, launcher, self._secured)
            address, password = self._stack.enter_context(servers)
            more = postgres.SECURED if self._secured else {}
            return [address], "postgres", {"PGPASSWORD": password, **more}
        database = self._arena.database(1, 0)
        login = f"{database}:{self._arena.add_user(database)}@" if self._secured else ""
        return self._arena.addresses, database, {"BENCH_LOGIN": login}

    @cached_property
    def _arena(self) -> Arena:
        world = World(3, disk=True, slow_disk=self._slow, patient=True, secured=self._secured)
        return self._stack.enter_context(closing(Arena(world, self._places)))
