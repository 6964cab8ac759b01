"""The loss of a cluster, and the manual's ways to a new one, with the real commands."""

from __future__ import annotations

import shutil
import time
from contextlib import suppress
from random import Random

from dqlite_dbapi import Error
from tests.faults.life.application import NAMES
from tests.faults.life.faults import SiteFault
from tests.faults.life.restores import command
from tests.faults.matrix.rig import PATIENCE, Host
from tests.support.waiting import wait_until


class Disaster(SiteFault):
    """Strikes while nothing else writes."""

    hold = (0.0, 0.0)

    def lose_all(self, but: Host | None = None) -> None:
        """Cut the power of all hosts, and wipe their disks."""
        self.rig.together(Host.pause, [n for n in self.rig.present if self.rig.hosts[n].is_up])
        for host in self.rig.members:
            host.kill() if host.is_up else None
            self.lose_disk(host) if host is not but else None

    def lose_disk(self, host: Host) -> None:
        """Take the data from a host that is down."""
        host.wipe()

    def write_in_vain(self) -> None:
        """Note a moment that the archive keeps, but that the new cluster will not have."""
        site, before = self.site, self.site.model.copy()
        site.application.recreate(self.chance.choice(NAMES), Random(self.chance.random()))
        site.model.note()
        site.wait_archived()
        site.model.close()
        site.model.databases = before

    def begin_again(self, module: str, *words: object) -> None:
        """Run the command that makes the first member of the new cluster."""
        problem = command(module, *words)
        assert not problem, f"{self.name}: {problem}"
        self.causes.founded = time.time()


class Restore(Disaster):
    """All disks are lost, and the cluster is restored from its archive."""

    name = "restore"

    def inflict(self) -> str:
        at = self.before()
        self.site.wait_archived()
        self.lose_all()
        host = self.chance.choice(self.rig.members)
        words = [*self.site.archive.words, host.directory, "--at", at, "--address", host.address]
        self.begin_again("dqlite_dbapi", "restore", *words, "--continue-archive")
        return f"{self.name}: {at} at {host.address}"

    def before(self) -> str:
        """Live through the last moments, in which only locks are taken; return `--at`."""
        for _ in range(self.chance.randrange(4)):
            self.site.application.lock()
        return "now"


class RestoreEarlier(Restore):
    """The same to a moment before a mistake."""

    name = "restore earlier"

    def before(self) -> str:
        moment = self.site.model.note()
        self.write_in_vain()
        return moment.time


class Recover(Disaster):
    """All disks but one are lost, and the cluster is recovered from that one."""

    name = "recover"

    def inflict(self) -> str:
        host = self.chance.choice(self.rig.members)
        self.before(host)
        self.lose_all(but=host)
        self.begin_again("dqlite_node", "recover", host.directory)
        for backup in host.directory.glob("backup-*"):
            shutil.rmtree(backup)
        return f"{self.name}: {host.address}"

    def before(self, survivor: Host) -> None:
        """Live through the last moments."""


class RecoverBehind(Recover):
    """The same with a survivor that lacks the last commits. It waits until the operator agrees."""

    name = "recover behind"

    def before(self, survivor: Host) -> None:
        self._survivor = survivor
        survivor.kill()
        self.write_in_vain()

    def heal(self) -> None:
        def is_waiting() -> bool:
            with suppress(Error), self.rig.client() as client:
                return "assign-archive" in client.profile(self._survivor.address).trouble
            return False

        self._survivor.start()
        wait_until(is_waiting, PATIENCE, 0.2, lambda: "no word of the archive's newer commits")
        words = [*self.site.archive.words, self._survivor.node.id]
        self.begin_again("dqlite_node", "assign-archive", *words)
        super().heal()
