"""What the comparisons with PostgreSQL share: their options, the sides, and failed turns."""

from __future__ import annotations

from collections.abc import Callable, Collection
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import dqlite_dbapi
from benchmarks.contestants import AbsentError, Contestant, python_of
from benchmarks.emulation import Conditions, Emulation
from benchmarks.members import Members
from benchmarks.postgres import Postgres
from benchmarks.servers import Servers
from benchmarks.worlds import Process, Reply
from dqlite_node import NodeError


class TurnError(Exception):
    """A contestant has failed, or its figure would be wrong."""


#: What costs a contestant its figures, but does not end the run.
FAILURES = (TurnError, AbsentError, dqlite_dbapi.Error, NodeError, OSError)


class Setup(NamedTuple):
    """What the command line has chosen for all comparisons."""

    ready: dict[str, Contestant]
    disk: Path  #: the folder for the servers' data
    rounds: int
    seconds: float | None  #: of a workload's turn, instead of its default
    file_system: str
    orders: int  #: rows in that table
    quick: bool  #: do not warm the servers up


def order(process: Process, operation: str, n: int = 0, m: int = 0) -> Reply:
    """Return the answer to an order. Raises `TurnError` if the order has failed."""
    reply = process.order(operation, n, m)
    if "error" in reply:
        raise TurnError(f"{process.name}: {reply['error']}")
    return reply


def in_parallel[Item, Result](
    action: Callable[[Item], Result], items: Collection[Item]
) -> list[Result]:
    """Call `action` with all items at once, and return the results."""
    with ThreadPoolExecutor(max(len(items), 1)) as pool:
        return list(pool.map(action, items))


def start_servers(
    contestant: Contestant, conditions: Conditions, setup: Setup, stack: ExitStack, *, secured: bool
) -> Servers:
    """Start three servers for this contestant alone; `stack` removes them."""
    folder = Path(stack.enter_context(TemporaryDirectory(dir=setup.disk))).resolve()
    emulation = Emulation(folder, stack, conditions, setup.file_system)
    if contestant.name.endswith("PostgreSQL"):
        return Postgres(emulation, stack, secured=secured)
    return Members(emulation, stack, python_of(contestant.checkout), secured=secured)
