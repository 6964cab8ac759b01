"""Disks that fill up, and disks that are lost."""

from __future__ import annotations

import time
from contextlib import suppress
from pathlib import Path

from dqlite_dbapi import OperationalError
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.directory.contents import MIB
from dqlite_node.data.log.segments import closed_segments
from tests.faults.matrix.faults.base import Fault
from tests.faults.matrix.rig import PATIENCE, Host
from tests.support.disks import FAILURES, Disks, fail, repair

_CUT = 5 * PATIENCE  # seconds for the workload to write a whole log, at the machine's speed


class DiskFull(Fault):
    """The disks of one member, or of a majority, have no room, or next to none."""

    name = "disk full"
    needs = ("disks",)
    needs_root = breaks_disks = True

    def inflict(self) -> str:
        victims = self.majority() if self.chance.random() < 0.3 else [self.often_the_leader()]
        left = self.chance.choice([0, 20 * MIB])
        for number in victims:
            self._disks.fill(number, left)
        return f"{self.name}: {sorted(victims)}, {left // MIB} MiB left"

    def heal(self) -> None:
        for number in self.rig.present:
            self._disks.free(number)

    @property
    def _disks(self) -> Disks:
        assert self.rig.disks is not None
        return self.rig.disks


class DiskError(Fault):
    """The disk of one member fails under it: a write, all writes, or everything."""

    name = "disk error"
    needs_root = breaks_disks = True
    hold = (2.0, 5.0)

    def __init__(self, *arguments: object) -> None:
        super().__init__(*arguments)  # type: ignore[arg-type]
        self._failed: list[tuple[Path, int, str]] = []

    def inflict(self) -> str:
        victim, failure = self.often_the_leader(), self.chance.choice([*FAILURES])
        host = self.rig.hosts[victim]
        assert host.node.pid is not None
        self._failed.append((host.directory, host.node.pid, failure))
        fail(*self._failed[0])
        return f"{self.name}: {failure}, {victim}"

    def heal(self) -> None:
        while self._failed:
            repair(*self._failed.pop())


def _reaches_back(directory: Path, entry: int) -> bool:
    """Whether the log may still have an entry; right after a copy it has no closed segment."""
    segments = closed_segments(directory)
    return not segments or segments[0].first <= entry


class AwayUntilLogWasCut(Fault):
    """A member is down until the others no longer keep the part of the log that it lacks.

    A leader keeps that part for minutes if the member has just been catching up. Once a follower
    is a whole log further, it takes the lead, which ends that.
    """

    name = "away, log cut"
    node_options = {"kept_log": 1 << 20}  # noqa: RUF012 - never changed

    def inflict(self) -> str:
        victim = self.rig.hosts[self.often_the_leader()]
        victim.kill()
        lacks, end = Base(victim.directory).last_entry + 1, time.monotonic() + _CUT
        others = [host for host in self.rig.hosts if host is not victim]
        note = f"{self.name}: {victim.address}"
        newest = 0  # the last entry of the first log that was cut, at that moment
        while keepers := [host for host in others if _reaches_back(host.directory, lacks)]:
            if time.monotonic() > end:
                where = ", ".join(host.address for host in keepers)
                raise TimeoutError(f"the log was not cut within {_CUT:g} s on {where}")
            if ahead := next((host for host in others if host not in keepers), None):
                newest = newest or closed_segments(ahead.directory)[-1].last
                if not _reaches_back(ahead.directory, newest):
                    with self.rig.client() as client, suppress(OperationalError):  # tried again
                        client.transfer(ahead.node.id)
                        note = f"{self.name}: {victim.address}, {ahead.address} took the lead"
            time.sleep(0.1)
        return note


class WipedDisk(Fault):
    """A member dies, and comes back at the same address with an empty directory."""

    name = "wiped disk"

    def inflict(self) -> str:
        victim = self.often_the_leader()
        host = self.rig.hosts[victim]
        host.kill()
        host.wipe()
        return f"{self.name}: {victim}"


class WipedFirstUp(Fault):
    """All members lose power, one also its disk, and that one is up first."""

    name = "wiped, first up"

    def inflict(self) -> str:
        self._victim = self.often_the_leader()
        self.rig.together(Host.kill, self.rig.present)
        self.rig.hosts[self._victim].wipe()
        return f"{self.name}: {self._victim}"

    def heal(self) -> None:
        self.rig.hosts[self._victim].start()
        time.sleep(self.chance.uniform(0.5, 2.0))
        super().heal()


class RestoredDisk(Fault):
    """A member is put back to a copy of its disk that lacks what was written since."""

    name = "restored disk"

    def inflict(self) -> str:
        victim = self.often_the_leader()
        host = self.rig.hosts[victim]
        host.stop()
        host.back_up()
        host.start()
        host.ready()
        time.sleep(self.chance.uniform(0.2, 1.5))
        host.kill()
        host.put_back()
        return f"{self.name}: {victim}"
