"""Many writers: three members beside PostgreSQL with three copies, in turns."""

from __future__ import annotations

import itertools
import statistics
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from typing import Any, NamedTuple

from benchmarks.comparison import FAILURES, Setup, TurnError, in_parallel, order, start_servers
from benchmarks.contestants import with_baselines
from benchmarks.emulation import Conditions
from benchmarks.servers import Servers
from benchmarks.worlds import Process, Reply

# The contestants.
OURS = "writers"
POSTGRES = "writers, PostgreSQL"
C = "C"
CONCURRENT = "writers, concurrent"  #: ours, with `begin=concurrent` in the URL
BASELINE = "writers, baseline"  #: ours, of another checkout

WORK = {
    "insert": "one INSERT in a transaction",
    "orm": "ORM: get, change, add, commit",
    "autocommit": "autocommit INSERTs",
    "selects": "SELECTs of 4 clients beside writers",
}
#: The work of 16 writers of a secured service: both the network and the disk are slow.
SERVICE = {
    "service-orm": "get, change, add, commit",
    "service-eight": "eight statements",
    "service-call": "a call of 20 ms after the flush",
    "service-slow": "one request in 100 takes a second",
    "service-lines": "add a row and count one's own, three times (ordered_keys=false)",
}
#: With TLS and passwords on both sides. Cursors are in autocommit, unless they commit.
SECURED = {
    "secured-cursor-connect": "cursor: connect, SELECT, close",
    "secured-cursor-select": "cursor: SELECT by key",
    "secured-cursor-insert": "cursor: INSERT",
    "secured-cursor-commit": "cursor: INSERT and `commit()`",
    "secured-connect": "SQLAlchemy: connect, SELECT, close",
    "secured-select": "SQLAlchemy: SELECT by key",
    "secured-insert": "SQLAlchemy: INSERT in a transaction",
}
SLEEPER = "service-sleeper"  #: one request of a service sleeps for 10 s, beside three writers
COMPARED = ("insert", "orm")  #: through SQLAlchemy; the others are the work of the C client
DISKS = {False: "this disk", True: "flush of 2 ms"}
CLIENTS = (1, 16, 64)
PROCESSES = 4
SHARE = 0.3  #: of the rounds
WARM_MS = 200
WINDOW_MS = 1300
SECURED_MS = 600  #: short turns, but in all rounds, which tells close contestants apart
#: A service's requests take longer, and a turn has to have several of the slow ones.
SERVICE_MS = {**dict.fromkeys(SERVICE, 3500), "service-slow": 8000, SLEEPER: 10_500}
IDLE_WINDOWS = 20  #: in a row without an answer, after which a contestant counts as failed
FLUSH_TIME = 0.002  #: seconds, of the slow disk
ROUND_TRIP = 0.001  #: seconds, in a service's network

#: By the key of a cell: its fields, `absent`, and by contestant `rate` (a second), `p50`, `p99` and
#: `longest` (seconds), `cpu` (seconds of the clients for a call) and `repeated` (requests) as
#: medians of the rounds (`rate` as their mean), and the rate of each of the `rounds`.
Summary = dict[str, dict[str, Any]]


class Cell(NamedTuple):
    """One kind of work, by so many clients; `slow`: on an emulated disk."""

    work: str
    slow: bool
    clients: int

    @property
    def key(self) -> str:
        """For `--case`."""
        return f"writers-{self.work}-{'slow' if self.slow else 'disk'}-{self.clients}"

    @property
    def secured(self) -> bool:
        """Whether the servers require TLS and a password."""
        return self.work not in WORK

    @property
    def conditions(self) -> Conditions:
        """The disk and the network."""
        return Conditions(
            flush_time=FLUSH_TIME if self.slow else 0,
            round_trip=ROUND_TRIP if self.work in SERVICE_MS else 0,
        )

    @property
    def writes(self) -> bool:
        """Whether the work includes commits."""
        return not self.work.endswith(("-connect", "-select"))

    @property
    def title(self) -> str:
        """For people."""
        work = {**WORK, **SERVICE, **SECURED, SLEEPER: "one request sleeps for 10 s"}[self.work]
        return f"{work}, {DISKS[self.slow]}, {self.clients} writer(s)"

    @property
    def contestants(self) -> tuple[str, ...]:
        """Those who do this work."""
        if self.work in SERVICE_MS:
            return OURS, CONCURRENT, POSTGRES
        return (OURS, POSTGRES) if self.work in (*COMPARED, *SECURED) else (C,)


LOOPBACK_CELLS = tuple(
    Cell(work, slow, clients)
    for work in WORK
    for slow in DISKS
    for clients in ((16,) if work == "selects" else CLIENTS)
)
SERVICE_CELLS = tuple(Cell(work, True, 16) for work in SERVICE)
SLEEPER_CELL = Cell(SLEEPER, True, PROCESSES)
SECURED_CELLS = tuple(Cell(work, False, clients) for work in SECURED for clients in (1, 16))
CELLS = (*LOOPBACK_CELLS, *SERVICE_CELLS, SLEEPER_CELL, *SECURED_CELLS)


def chosen(patterns: tuple[str, ...]) -> list[Cell]:
    """Cells whose key is one of `patterns`, or begins with one that is no key; by default all."""
    starts = tuple(set(patterns or ["writers"]) - {cell.key for cell in CELLS})
    return [cell for cell in CELLS if cell.key in patterns or cell.key.startswith(starts)]


class Clients:
    """The processes of one contestant, which share the clients of a cell."""

    def __init__(self, processes: Sequence[Process], servers: Servers, max_clients: int) -> None:
        self.servers = servers
        self._processes = processes
        self._is_counted = processes[0].name not in with_baselines([C])
        self._made = 0
        if self._is_counted:
            order(processes[0], "prepare")
            self._made = sum(each["made"] for each in self._all("warm", 0, max_clients))

    def turn(self, cell: Cell) -> dict[str, float]:
        """Work for one window. Returns the rate, and percentiles of the time of a call."""
        window = SECURED_MS if cell.work in SECURED else SERVICE_MS.get(cell.work, WINDOW_MS)
        if self._is_counted:
            self._all("window", window, PROCESSES)
        with self.servers.turn():
            replies = self._work(cell)

        laps = sorted(lap for reply in replies for lap in reply["laps"])
        if cell.slow and cell.work != "selects" and laps[0] < FLUSH_TIME:
            raise TurnError(f"a commit took {laps[0] * 1e3:.2f} ms: it has not waited for the disk")

        return {
            "rate": sum(reply["calls"] for reply in replies) / window * 1000,
            "cpu": statistics.mean(reply.get("cpu", 0) for reply in replies),
            "longest": laps[-1],
            "repeated": sum(reply.get("repeated", 0) for reply in replies),
            **{f"p{percent}": laps[len(laps) * percent // 100] for percent in (50, 99)},
        }

    def finish(self) -> None:
        """Let the servers come to rest after a cell, and check that they have kept each commit."""
        self.servers.release()
        self.servers.settle()
        if self._is_counted and (rows := order(self._processes[0], "count")["rows"]) != self._made:
            raise TurnError(f"{self._made} commits have left {rows} rows")

    def _work(self, cell: Cell) -> list[Reply]:
        """Return the replies for a window; one in which the machine stood still does not count."""
        operation = cell.work.removeprefix("secured-").replace("-", "_")
        for _ in range(IDLE_WINDOWS):
            begin = int(time.monotonic() * 1000) + WARM_MS
            replies = self._all(operation, begin, cell.clients)
            self._made += sum(reply.get("made", 0) for reply in replies)
            if any(reply["calls"] for reply in replies):
                return replies
        raise TurnError("no call was answered in time")

    def _all(self, operation: str, n: int, clients: int) -> list[Reply]:
        working = self._processes[:clients]
        threads = clients // len(working)
        return in_parallel(lambda each: order(each, operation, n, threads), working)


class Stage:
    """The servers and clients for cells of one kind. Each starts when it is first needed."""

    def __init__(self, cells: Sequence[Cell], setup: Setup, stack: ExitStack) -> None:
        self._max_clients = max(cell.clients for cell in cells)
        self._setup = setup
        self._stack = stack
        self._clients: dict[str, Clients] = {}
        self._absent: dict[str, str] = {}  # after an error, a contestant takes part no more

    def measure(self, cell: Cell) -> dict[str, Any]:
        """Run all rounds of a cell, and return its summary."""
        names = with_baselines(cell.contestants)
        turns: dict[str, list[dict[str, float]]] = defaultdict(list)

        def for_each(step: Callable[[str], None]) -> None:
            for name in names:
                if name in self._setup.ready and name not in self._absent:
                    try:
                        step(name)
                    except FAILURES as error:
                        self._absent[name] = f"{cell.key}: {error}"

        def turn(name: str) -> None:
            turns[name].append(self._clients[name].turn(cell))

        for_each(lambda name: self._start(name, cell))
        for_each(lambda name: self._warm_up(name, cell))
        for _ in range(self._rounds(cell)):
            for_each(turn)
        for_each(lambda name: self._clients[name].finish())
        return summarise(cell, turns, self._absent)

    def _rounds(self, cell: Cell) -> int:
        if cell.work == SLEEPER:  # it is long, and shows no close contest
            return 1
        if cell.work in SECURED:
            return self._setup.rounds
        return max(1, round(self._setup.rounds * SHARE))

    def _start(self, name: str, cell: Cell) -> None:
        if name in self._clients:
            return

        contestant = self._setup.ready[name]
        servers = start_servers(
            contestant, cell.conditions, self._setup, self._stack, secured=cell.secured
        )

        processes = []
        for number in range(1 if name in with_baselines([C]) else PROCESSES):
            environment = {
                **servers.login,
                "MEMBER_CLOCKS": "",
                "WINDOW_MS": str(WINDOW_MS),
                "PROCESS": str(number),
            }
            process = Process(contestant, [servers.address], servers.database, environment)
            processes.append(self._stack.enter_context(closing(process)))

        self._stack.callback(servers.release)  # before the clients disconnect
        self._clients[name] = Clients(processes, servers, self._max_clients)

    def _warm_up(self, name: str, cell: Cell) -> None:
        servers = self._clients[name].servers
        if cell.writes and not self._setup.quick:
            servers.warm_up()
        servers.freeze()


def summarise(
    cell: Cell, turns: dict[str, list[dict[str, float]]], absent: dict[str, str]
) -> dict[str, Any]:
    """The cell as it goes into the JSON file. One who has failed has no figures."""
    medians = {
        name: {
            **{key: statistics.median(each[key] for each in found) for key in found[0]},
            # A median would hide the rounds that have a checkpoint.
            "rate": statistics.mean(each["rate"] for each in found),
            "rounds": [each["rate"] for each in found],
        }
        for name, found in turns.items()
        if name not in absent
    }
    missing = {name: absent[name] for name in with_baselines(cell.contestants) if name in absent}
    return {**cell._asdict(), "contestants": medians, "absent": missing}


def measure(cells: Sequence[Cell], setup: Setup) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the items of a `Summary`, for one kind of servers after the other."""
    for slow, secured in itertools.product(DISKS, (False, True)):
        if here := [cell for cell in cells if (cell.slow, cell.secured) == (slow, secured)]:
            with ExitStack() as stack:
                stage = Stage(here, setup, stack)
                for cell in here:
                    yield cell.key, stage.measure(cell)


COMPARED_HEADS = (
    *("work", "writers", "dqlite, commits/s", "PostgreSQL, commits/s", "ratio"),
    "99th percentile in ms: dqlite, PostgreSQL",
)
SECURED_HEADS = (
    *("work", "clients", "dqlite, calls/s", "PostgreSQL, calls/s", "ratio"),
    "client's processor time in µs: dqlite, PostgreSQL",
)
CHEAP_HEADS = ("C client", "writers", "calls/s", "median, ms", "99th percentile, ms")
SERVICE_HEADS = (
    *("work", "dqlite, commits/s", "with `begin=concurrent`", "PostgreSQL"),
    *("ratio", "ratio with `begin=concurrent`"),
)
SLEEPER_HEADS = ("beside a request that sleeps", "longest other request, ms", "errors", "commits/s")
LABELS = {
    OURS: "dqlite, three members",
    CONCURRENT: "dqlite with begin=concurrent",
    POSTGRES: "PostgreSQL, two synchronous standbys",
}


def figures_of(summary: Summary, cell: Cell) -> dict[str, Any]:
    """Return the figures of a cell by contestant, or an empty dict if it was not measured."""
    return summary.get(cell.key, {}).get("contestants", {})


def _measured(summary: Summary, name: str) -> Iterator[tuple[list[str], dict[str, Any]]]:
    """Yield the first two columns and the contestants of each cell in which `name` has figures."""
    for cell in LOOPBACK_CELLS:
        found = figures_of(summary, cell)
        if name in found:
            yield [f"{WORK[cell.work]}, {DISKS[cell.slow]}", str(cell.clients)], found


def _compared_rows(summary: Summary) -> Iterator[list[str]]:
    """Rows for `COMPARED_HEADS`."""
    for first, found in _measured(summary, OURS):
        ours = found[OURS]
        theirs = found.get(POSTGRES)
        rate = f"{ours['rate']:,.0f}"
        slowest = f"{ours['p99'] * 1e3:.1f}"
        if theirs is None or not theirs["rate"]:
            yield [*first, rate, "", "", slowest]
        else:
            beside = f"{theirs['rate']:,.0f}", f"{ours['rate'] / theirs['rate']:.2f}"
            yield [*first, rate, *beside, f"{slowest}, {theirs['p99'] * 1e3:.1f}"]


def _secured_rows(summary: Summary) -> Iterator[list[str]]:
    """Rows for `SECURED_HEADS`."""
    for cell in SECURED_CELLS:
        if found := figures_of(summary, cell):
            ours, theirs = sides = [found.get(name) for name in cell.contestants]
            yield [
                *(SECURED[cell.work], str(cell.clients)),
                *(f"{side['rate']:,.0f}" if side else "" for side in sides),
                f"{ours['rate'] / theirs['rate']:.2f}" if ours and theirs else "",
                ", ".join(f"{side['cpu'] * 1e6:.0f}" for side in sides if side),
            ]


def _cheap_rows(summary: Summary) -> Iterator[list[str]]:
    """Rows for `CHEAP_HEADS`."""
    for first, found in _measured(summary, C):
        times = (f"{found[C][key] * 1e3:.2f}" for key in ("p50", "p99"))
        yield [*first, f"{found[C]['rate']:,.0f}", *times]


def _service_rows(summary: Summary) -> Iterator[list[str]]:
    """Rows for `SERVICE_HEADS`."""
    for cell in SERVICE_CELLS:
        if found := figures_of(summary, cell):
            *ours, theirs = rates = [found.get(name, {}).get("rate") for name in cell.contestants]
            ratios = (f"{rate / theirs:.2f}" if rate and theirs else "" for rate in ours)
            yield [SERVICE[cell.work], *(f"{rate:,.0f}" if rate else "" for rate in rates), *ratios]


def _sleeper_rows(summary: Summary) -> Iterator[list[str]]:
    """Rows for `SLEEPER_HEADS`."""
    for name, each in figures_of(summary, SLEEPER_CELL).items():
        if name not in LABELS:  # the baseline has a table of its own
            continue
        numbers = each["longest"] * 1e3, each["repeated"], each["rate"]
        yield [LABELS[name], *(f"{number:,.0f}" for number in numbers)]


def tables(summary: Summary) -> dict[str, tuple[Sequence[str], list[list[str]]]]:
    """Heads and rows of the tables that have any, by the name of their mark in a page."""
    every = {
        "writers": (COMPARED_HEADS, list(_compared_rows(summary))),
        "secured": (SECURED_HEADS, list(_secured_rows(summary))),
        "cheap writers": (CHEAP_HEADS, list(_cheap_rows(summary))),
        "service": (SERVICE_HEADS, list(_service_rows(summary))),
        "sleeper": (SLEEPER_HEADS, list(_sleeper_rows(summary))),
    }
    return {name: table for name, table in every.items() if table[1]}
