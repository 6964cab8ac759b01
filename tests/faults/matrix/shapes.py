"""The shapes of cluster: how many members and voters there are, and how that changes in a run."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import cycle
from typing import ClassVar

from dqlite_dbapi import Error, Role
from tests.faults.matrix.rig import PATIENCE, Host, NotWell, Rig
from tests.faults.matrix.workloads import Workload
from tests.faults.matrix.workloads.base import patiently
from tests.support.waiting import wait_until

_KILLS = ("kill in commit", "kill on slow disk", "kill random")


class Shape:
    """Three voters that are up before the workload starts, unless the fault needs five hosts.

    The runner calls `writing` around the whole run, and `changing` around each round of the fault.
    """

    name: ClassVar[str] = "three"
    hosts: ClassVar[int | None] = None  #: None: what the fault says
    voters: ClassVar[int | None] = None  #: the target that each `App` gets
    founders: ClassVar[int | None] = None  #: hosts that are well before the run begins; None: all
    faults: ClassVar[tuple[str, ...] | None] = None  #: those that it has to survive; None: all
    most_rounds: ClassVar[int | None] = None  #: for more rounds, further trials are run
    is_up: ClassVar[bool] = True  #: whether each round begins with a cluster that is well

    def __init__(self, rig: Rig, seed: int) -> None:
        self.rig = rig
        self.chance = random.Random(f"{seed} shape")

    @classmethod
    def takes(cls, workload: str, fault: str) -> bool:
        """Whether this pair is run in this shape."""
        return cls.faults is None or fault in cls.faults

    @contextmanager
    def writing(self, workload: Workload) -> Iterator[None]:
        """Start the workload; the caller stops it."""
        workload.setup()
        workload.start()
        yield

    @contextmanager
    def changing(self, note: Callable[[str], None]) -> Iterator[None]:
        """Begin a change that the fault is to interrupt, and finish it after the block."""
        yield


class Standby(Shape):
    """A cluster of two. Its only voter sends entries to the standby before its disk has them."""

    name = "standby"
    hosts, voters = 2, 3
    faults = (*_KILLS, "kill leader", "out of memory", "stop leader", "partition one")


class Five(Shape):
    """Five voters, of which two may be lost."""

    name = "five"
    hosts = voters = 5
    faults = (*_KILLS, "kill leader", "kill majority", "stop leader", "partition one", "wiped disk")


class Founding(Shape):
    """Three members start together with empty directories, while a client tries to write."""

    name = "founding"
    hosts, voters, founders = 3, 3, 0
    faults = _KILLS
    most_rounds = 4
    is_up = False

    @classmethod
    def takes(cls, workload: str, fault: str) -> bool:
        """`parts` and `bulk` want an archive of the run, and this run is too short for one."""
        return workload not in ("parts", "bulk") and super().takes(workload, fault)

    @contextmanager
    def writing(self, workload: Workload) -> Iterator[None]:
        with ThreadPoolExecutor(1) as pool:
            begun = pool.submit(self._begin, workload)
            self.rig.present = [0, 1, 2]
            self.rig.together(Host.start, self.rig.present)
            yield
            self.rig.wait_well()
            begun.result()

    def _begin(self, workload: Workload) -> None:
        workload.setup()
        workload.start()
        with self.rig.client(PATIENCE) as client:
            voters = sum(member.role == Role.VOTER for member in patiently(client.cluster))
        if voters == 1:
            workload.surprises.append("a commit was acknowledged with one copy")


class Resizing(Shape):
    """One member becomes three and one again. Each round of the fault interrupts one step."""

    name = "resizing"
    hosts, voters, founders = 3, 3, 1
    faults = (*_KILLS, "kill leader")
    _SIZES = (2, 3, 2, 1, 3, 2, 1)

    def __init__(self, rig: Rig, seed: int) -> None:
        super().__init__(rig, seed)
        self._sizes = cycle(self._SIZES)

    @contextmanager
    def changing(self, note: Callable[[str], None]) -> Iterator[None]:
        rig, size = self.rig, next(self._sizes)
        with ThreadPoolExecutor(1) as pool:
            if size > len(rig.present):
                absent = [number for number in range(3) if number not in rig.present]
                joining = self.chance.sample(absent, size - len(rig.present))
                note(f"{joining} join {rig.present}")
                rig.present = sorted(rig.present + joining)
                change = pool.submit(rig.together, Host.start, joining)
                change.result()  # the members join in the background
                time.sleep(self.chance.uniform(0.0, 0.6))
            else:
                leaving = self.chance.choice(rig.present)
                note(f"{leaving} leaves {rig.present}")
                rig.present = [number for number in rig.present if number != leaving]
                change = pool.submit(self._remove, rig.hosts[leaving])
                time.sleep(self.chance.uniform(0.0, 0.2))
            yield
            change.result()

    def _remove(self, host: Host) -> None:
        """Stop a member, remove it and delete its data, as an administrator would."""
        give_up = time.monotonic() + PATIENCE
        while True:
            host.stop()
            try:
                with self.rig.client(4.0) as client:
                    for member in client.cluster():
                        if member.address == host.address:
                            client.remove(member.id)
                host.wipe()
                return
            except Error as error:
                if time.monotonic() > give_up:
                    raise NotWell(f"{host.address} cannot be removed: {error!r}") from error
            # The fault may have kept it from handing over, so that the others still need its vote.
            host.start()
            self._await_handover(host, give_up)

    def _await_handover(self, host: Host, give_up: float) -> None:
        """Wait until `host` could hand over: there is a leader, and all members take part."""

        def is_complete() -> bool:
            with self.rig.client(2.0) as client:
                return not host.trouble() and client.health(2.0).is_complete

        # The others may still be down, or a member may be missing for good.
        with suppress(AssertionError):
            wait_until(is_complete, min(20.0, give_up - time.monotonic()), 0.1)


SHAPES: dict[str, type[Shape]] = {
    each.name: each for each in (Shape, Standby, Five, Founding, Resizing)
}
