"""Measures the `workloads` in turns: three secured members, beside PostgreSQL with three copies."""

from __future__ import annotations

import statistics
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from operator import truediv
from typing import Any

from benchmarks.comparison import FAILURES, Servers, TurnError, order
from benchmarks.contestants import Contestant
from benchmarks.workloads import WORKLOADS, Workload
from benchmarks.worlds import Places, Process, Reply

OURS, CONCURRENT, POSTGRES = "modelled", "modelled, concurrent", "modelled, PostgreSQL"
TURN_MS = 1200
#: By their keys for `--case`.
CASES = {f"modelled-{key}": workload for key, workload in WORKLOADS.items()}
HEADS = (
    *("modelled on", "dqlite, a second", "PostgreSQL, a second", "ratio"),
    *("lowest and highest ratio", "dqlite's retries in 100"),
)

#: By the key of a case: its `error`, or by contestant the rates of the `rounds`, and the `retries`
#: for each operation.
Summary = dict[str, dict[str, Any]]


def chosen(patterns: tuple[str, ...]) -> list[str]:
    """Return the keys that begin with one of `patterns`; by default all."""
    return [key for key in CASES if key.startswith(patterns or "")]


def contestants_of(key: str) -> tuple[str, ...]:
    """Return those who do the work of a case."""
    return (OURS, POSTGRES, CONCURRENT) if CASES[key].tries_concurrent else (OURS, POSTGRES)


class Clients:
    """The processes of one contestant, on tables of their own."""

    def __init__(self, processes: Sequence[Process], workload: Workload) -> None:
        self._processes = processes
        self._confirmed: Counter[str] = Counter()
        self._rates: list[float] = []
        self._calls = self._retries = 0
        order(processes[0], "load")
        self._all("warm", workload.warm_up)

    def turn(self) -> None:
        """Work for one turn, which lasts until its last operation has ended."""
        begun = time.monotonic()
        replies = self._all("turn", int(begun * 1000) + TURN_MS)
        calls = sum(reply["calls"] for reply in replies)
        if not calls:
            raise TurnError(f"no operation began within {TURN_MS} ms: the machine is too busy")
        self._rates.append(calls / (time.monotonic() - begun))
        self._calls += calls
        self._retries += sum(reply["retries"] for reply in replies)

    def figures(self) -> dict[str, Any]:
        """Return the figures if the tables are consistent, and have just the confirmed work."""
        for name, stored in order(self._processes[0], "audit")["stored"].items():
            if stored != self._confirmed[name]:
                raise TurnError(f"{name}: {self._confirmed[name]} confirmed, but {stored} stored")
        return {"rounds": self._rates, "retries": self._retries / self._calls}

    def _all(self, operation: str, n: int) -> list[Reply]:
        with ThreadPoolExecutor(len(self._processes)) as pool:
            replies = list(pool.map(lambda each: order(each, operation, n), self._processes))
        for reply in replies:
            self._confirmed.update(reply["confirmed"])
        return replies


def _start(key: str, contestant: Contestant, servers: Servers, stack: ExitStack) -> Clients:
    addresses, database, login = servers.target(contestant.name == POSTGRES)
    environment = {**login, "WORKLOAD": key.removeprefix("modelled-")}
    started = (
        Process(contestant, addresses, database, {**environment, "PROCESS": str(number)})
        for number in range(CASES[key].processes)
    )
    return Clients([stack.enter_context(closing(each)) for each in started], CASES[key])


def _measure_case(
    key: str, places: Places, ready: dict[str, Contestant], rounds: int
) -> dict[str, Any]:
    """Start new servers, which have no checkpoint or vacuum left to do for an earlier case."""
    names, name = [name for name in contestants_of(key) if name in ready], ""
    clients, figures = {}, {}
    with ExitStack() as stack:
        servers = Servers(places, stack, slow=False, secured=True)
        try:
            for name in names:
                clients[name] = _start(key, ready[name], servers, stack)
            for number in range(rounds):
                for name in names[:: -1 if number % 2 else 1]:
                    clients[name].turn()
            for name in names:
                figures[name] = clients[name].figures()
        except FAILURES as error:
            return {"error": f"{name}: {error}"}
    return figures


def measure(
    keys: Sequence[str], places: Places, ready: dict[str, Contestant], rounds: int
) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the items of a `Summary`, one case after the other."""
    for key in keys:
        yield key, _measure_case(key, places, ready, rounds)


def _row(title: str, ours: dict[str, Any], theirs: dict[str, Any] | None) -> list[str]:
    compared = ["", "", ""]
    if theirs is not None:
        ratios = list(map(truediv, ours["rounds"], theirs["rounds"]))
        compared = [
            f"{statistics.median(theirs['rounds']):,.0f}",
            f"{statistics.median(ratios):.2f}",
            f"{min(ratios):.2f} to {max(ratios):.2f}",
        ]
    rate = statistics.median(ours["rounds"])
    return [title, f"{rate:,.0f}", *compared, f"{ours['retries'] * 100:.0f}"]


def tables(summary: Summary) -> dict[str, tuple[Sequence[str], list[list[str]]]]:
    """Heads and rows of the table, if it has any, by the name of its mark in a page."""
    rows = [
        _row(CASES[key].title + mode, found[name], found.get(POSTGRES))
        for key, found in summary.items()
        for name, mode in ((OURS, ""), (CONCURRENT, ", `begin=concurrent`"))
        if name in found
    ]
    return {"modelled": (HEADS, rows)} if rows else {}
