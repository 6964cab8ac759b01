"""Measures one of the `workloads` in turns, on new secured servers for each side."""

from __future__ import annotations

import statistics
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from operator import truediv
from typing import Any, NamedTuple

from benchmarks.comparison import FAILURES, Setup, TurnError, in_parallel, order, start_servers
from benchmarks.contestants import Contestant, with_baselines
from benchmarks.emulation import LOCAL, Conditions
from benchmarks.workloads import WORKLOADS
from benchmarks.worlds import Process, Reply

OURS = "modelled"
CONCURRENT = "modelled, concurrent"
BASELINE = "modelled, baseline"
POSTGRES = "modelled, PostgreSQL"

#: Of one side: the rates of the `rounds`, `p99` in seconds, and the `checkpoints` during its turns.
#: For each operation: `retries`, and as `costs` the growth of `Servers.counters`.
Figures = dict[str, Any]
#: By the key of a case: its `error` and whether that is `in_baseline`, or `Figures` by contestant.
Summary = dict[str, dict[str, Any]]


class Case(NamedTuple):
    """A workload, by its key, on a kind of disk and network."""

    title: str
    workload: str
    conditions: Conditions = LOCAL
    seconds: float = 1.2  #: of a turn

    @property
    def contestants(self) -> tuple[str, ...]:
        """Those who do this work."""
        usual = (OURS, POSTGRES)
        return (*usual, CONCURRENT) if WORKLOADS[self.workload].tries_concurrent else usual


class Side:
    """The servers and client processes of one contestant."""

    def __init__(self, contestant: Contestant, case: Case, setup: Setup, stack: ExitStack) -> None:
        """Start them, load the tables, and connect."""
        workload = WORKLOADS[case.workload]
        self._is_sustained = workload.commits > 0 and not setup.quick
        self._confirmed: Counter[str] = Counter()
        self._costs: Counter[str] = Counter()
        self._checkpoints: set[int] = set()
        self._rates: list[float] = []
        self._laps: list[float] = []
        self._retries = 0

        servers = start_servers(contestant, case.conditions, setup, stack, secured=True)
        self._servers = servers
        self._processes: list[Process] = []
        stack.callback(in_parallel, Process.close, self._processes)
        for number in range(workload.processes):
            environment = {
                **servers.login,
                "WORKLOAD": case.workload,
                "PROCESS": str(number),
                "ORDERS": str(setup.orders),
            }
            process = Process(contestant, [servers.address], servers.database, environment)
            self._processes.append(process)
        stack.callback(servers.release)  # before the clients disconnect

        order(self._processes[0], "load")
        self._all("warm", workload.warm_up)
        servers.settle()

    def warm_up(self) -> None:
        """Get ready for the first turn, and start to count."""
        if self._is_sustained:
            self._servers.warm_up(lambda: self._work(0.5))
        self._servers.freeze()
        self._costs.subtract(self._servers.counters())
        self._checkpoints.add(self._servers.last_checkpoint())

    def turn(self, seconds: float) -> None:
        """Work for one turn, which lasts until its last operation has ended."""
        with self._servers.turn(), ThreadPoolExecutor(1) as pool:
            begun = time.monotonic()
            work = pool.submit(self._work, seconds)
            while wait([work], timeout=0.1).not_done:
                self._checkpoints.add(self._servers.last_checkpoint())

        replies = work.result()
        laps = [lap for reply in replies for lap in reply["laps"]]
        if not laps:
            raise TurnError(f"no operation began within {seconds} s: the machine is too busy")

        ended = max(reply["ended"] for reply in replies)
        self._rates.append(len(laps) / (ended - begun))
        self._laps += laps
        self._retries += sum(reply["retries"] for reply in replies)

    def finish(self) -> Figures:
        """Return the figures if the tables are consistent, and have just the confirmed work."""
        self._servers.release()
        if self._is_sustained:
            self._servers.catch_up()
        self._costs.update(self._servers.counters())

        auditor = self._processes[0]
        for name, stored in order(auditor, "audit")["stored"].items():
            confirmed = self._confirmed[name]
            if stored != confirmed:
                raise TurnError(f"{auditor.name}: {confirmed} {name} confirmed, {stored} stored")

        calls = len(self._laps)
        return {
            "rounds": self._rates,
            "p99": sorted(self._laps)[calls * 99 // 100],
            "checkpoints": len(self._checkpoints) - 1,
            "retries": self._retries / calls,
            "costs": {name: total / calls for name, total in self._costs.items()},
        }

    def _work(self, seconds: float) -> list[Reply]:
        return self._all("turn", int((time.monotonic() + seconds) * 1000))

    def _all(self, operation: str, n: int) -> list[Reply]:
        replies = in_parallel(lambda each: order(each, operation, n), self._processes)
        for reply in replies:
            self._confirmed.update(reply["confirmed"])
        return replies


def measure(case: Case, setup: Setup) -> dict[str, Any]:
    """Return the case's entry in a `Summary`."""
    names = [name for name in with_baselines(case.contestants) if name in setup.ready]
    failed: list[Contestant] = []

    def watched(step: Callable[[str], Any]) -> Callable[[str], Any]:
        def run(name: str) -> Any:
            try:
                return step(name)
            except FAILURES:
                failed.append(setup.ready[name])
                raise

        return run

    def for_all(step: Callable[[str], Any]) -> dict[str, Any]:
        return dict(zip(names, in_parallel(watched(step), names), strict=True))

    try:
        with ExitStack() as stack:
            sides = for_all(lambda name: Side(setup.ready[name], case, setup, stack))
            for_all(lambda name: sides[name].warm_up())

            turn = watched(lambda name: sides[name].turn(setup.seconds or case.seconds))
            for name in names * setup.rounds:
                turn(name)

            return for_all(lambda name: sides[name].finish())
    except FAILURES as error:
        in_baseline = bool(failed) and all(each.checkout for each in failed)
        return {"error": str(error), "in_baseline": in_baseline}


def rate(side: Figures) -> float:
    """Return the mean of the rounds. A median would hide those that have a checkpoint."""
    return statistics.mean(side["rounds"])


def rate_cells(ours: Figures, theirs: Figures | None) -> list[str]:
    """Return cells of a table: both rates, their ratio, and its range over the rounds."""
    if theirs is None:
        return [f"{rate(ours):,.0f}", "", "", ""]

    ratios = list(map(truediv, ours["rounds"], theirs["rounds"], strict=False))
    return [
        f"{rate(ours):,.0f}",
        f"{rate(theirs):,.0f}",
        f"{rate(ours) / rate(theirs):.2f}",
        f"{min(ratios):.2f} to {max(ratios):.2f}",
    ]
