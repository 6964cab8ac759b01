"""Where contestants meet: members that run for a case, and one process a contestant."""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
import uuid
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

import dqlite_dbapi
from benchmarks.contestants import Contestant, python_of
from benchmarks.contestants.harness import tables
from benchmarks.emulation import FLUSH, Conditions, Emulation
from benchmarks.processes import companion, processor_clock
from dqlite_node import LocalCluster
from tests.support.plain import plain

Reply = dict[str, Any]
PATIENT: dict[str, Any] = {"network_latency_ms": 60}


class World(NamedTuple):
    """A kind of cluster: how many members, where their data lies, how they run."""

    members: int = 1
    disk: bool = False
    pinned: bool = False  #: members and contestants share one processor
    dialer: str = "own"
    plain: bool = False  #: as another program hosts members, without `native/member`
    functions: tuple[str, ...] = ()  #: in Python, that the members load
    slow_disk: bool = False  #: emulated, with a flush of 2 ms
    patient: bool = False  #: clients that keep all processors busy cause no election
    checkout: Path | None = None  #: of the members, if that is not this one


class Places(NamedTuple):
    """Folders for the members' data."""

    memory: Path
    disk: Path
    file_system: str  #: of emulated disks


@contextmanager
def pinned(processors: set[int] | None) -> Iterator[None]:
    """Let this thread, and what it starts meanwhile, run on `processors` only."""
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, processors or before)
    try:
        yield
    finally:
        os.sched_setaffinity(0, before)


class Process:
    """A running contestant that obeys orders."""

    def __init__(
        self,
        contestant: Contestant,
        addresses: Sequence[str],
        database: str,
        environment: dict[str, str],
    ) -> None:
        self.name = contestant.name
        self._errors = tempfile.TemporaryFile("w+", encoding="utf-8")  # noqa: SIM115 - see close
        self._process = subprocess.Popen(
            [*contestant.words, ",".join(addresses), database],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._errors,
            text=True,
            env={**os.environ, **environment},
        )

    def order(self, operation: str, n: int, m: int = 0) -> Reply:
        """Send an order and return its answer, with `rss` added.

        If the process has ended, the answer has only the key `error`.
        """
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        try:
            self._process.stdin.write(json.dumps([operation, n, m]) + "\n")
            self._process.stdin.flush()
        except BrokenPipeError:
            return {"error": self._last_words()}

        line = self._process.stdout.readline()
        if not line:
            return {"error": self._last_words()}
        return {**json.loads(line), "rss": self._peak()}

    def _peak(self) -> float:
        """Peak resident size of the process so far, in MiB."""
        status = Path(f"/proc/{self._process.pid}/status").read_text(encoding="ascii")
        return int(status.partition("VmHWM:")[2].split()[0]) / 1024

    def _last_words(self) -> str:
        self._process.wait(10)
        self._errors.seek(0)
        lines = self._errors.read().strip().splitlines()
        return lines[-1] if lines else f"it ended with {self._process.returncode}"

    def close(self) -> None:
        """End the process: closing its input tells it to."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        with suppress(BrokenPipeError):
            self._process.stdin.close()

        try:
            self._process.wait(10)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()

        self._process.stdout.close()
        self._errors.close()


def member_clocks(cluster: LocalCluster) -> list[int]:
    """Return the clocks of the members' processor time."""
    pids = [member.pid for member in cluster.members if member.pid is not None]
    return [processor_clock(pid) for pid in pids]


class Arena:
    """One world's members, while they run."""

    def __init__(self, world: World, places: Places) -> None:
        self._stack = ExitStack()
        self._processors = {min(os.sched_getaffinity(0))} if world.pinned else None
        parent = places.disk if world.disk else places.memory
        folder = self._stack.enter_context(tempfile.TemporaryDirectory(dir=parent))
        if world.slow_disk:
            self._emulate_disks(Path(folder).resolve(), places.file_system)

        self.addresses, pids = self._start_members(world, Path(folder).resolve())
        clocks = " ".join(str(processor_clock(pid)) for pid in pids)
        self._environment = {"MEMBER_CLOCKS": clocks, "DATA": str(parent.resolve())}

    def _start_members(self, world: World, folder: Path) -> tuple[list[str], list[int]]:
        """Return their addresses, the leader's first, and their process ids."""
        keywords = {
            "members": world.members,
            "directory": str(folder),
            "dialer": world.dialer,
            "functions": world.functions,
            "launcher": plain() if world.plain else (),
            **(PATIENT if world.patient else {}),
        }
        with pinned(self._processors):
            host = companion(*python_of(world.checkout), "-m", "benchmarks.local_host")
        self._stack.enter_context(host)

        assert host.stdout is not None
        print(json.dumps(keywords), file=host.stdin, flush=True)
        if not (reply := host.stdout.readline()):
            self.close()
            raise OSError("the members did not start")
        addresses, pids = json.loads(reply)
        return addresses, pids

    def _emulate_disks(self, folder: Path, file_system: str) -> None:
        conditions = Conditions(flush_time=FLUSH.flush_time)
        emulation = Emulation(folder, self._stack, conditions, file_system)
        emulation.slow_down()
        for number, disk in enumerate(emulation.disks, start=1):
            (folder / f"member{number}").symlink_to(disk)  # where `LocalCluster` puts the data

    def database(self, rows: int, blob: int) -> str:
        """Create a database with the contestants' tables, and return its name."""
        name = f"bench{uuid.uuid4().hex}"
        with dqlite_dbapi.connect(self.addresses, name, autocommit=True) as connection:
            for sql in tables(rows, blob):
                connection.execute(sql)
        connection.close()
        return name

    def start(self, contestant: Contestant, database: str) -> Process:
        """Start a contestant on this world's processors."""
        with pinned(self._processors):
            return Process(contestant, self.addresses, database, self._environment)

    def close(self) -> None:
        """Stop the members and remove their data."""
        self._stack.close()


class Arenas:
    """The worlds that run now: a case's own, and no others, so that none disturbs it."""

    def __init__(self, places: Places) -> None:
        self._places = places
        self._open: dict[World, Arena] = {}

    def need(self, worlds: set[World]) -> dict[World, Arena]:
        """Close all other worlds and start those that are missing."""
        for world in set(self._open) - worlds:
            self._open.pop(world).close()
        for world in worlds - set(self._open):
            self._open[world] = Arena(world, self._places)
        return self._open

    def close(self) -> None:
        """Close every world."""
        self.need(set())
