"""A second cluster runs with the same settings, and so with the same archive.

It has a network of its own. It writes rows that the model lacks, so no restore may give them.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from dqlite_dbapi import connect
from dqlite_dbapi.options import split_address
from tests.faults.life.application import LEDGER, NAMES, TICKS, patiently
from tests.faults.life.disasters import Restore
from tests.faults.life.faults import SiteFault
from tests.faults.life.restores import command
from tests.faults.matrix.rig import PATIENCE, Host, Rig, running_rig
from tests.support.pools import wait_until

SECOND_PORT = 9002


class _SecondCluster(SiteFault):
    hold = (0.0, 0.5)
    _has_reported = False

    @property
    def folder(self) -> Path:
        """The parent of the second cluster's directories."""
        return self.site.folder / "second"

    @contextmanager
    def second_rig(self, count: int = 1, port: int = SECOND_PORT) -> Iterator[Rig]:
        """Give hosts that are down. In the block, this thread reaches only them and the archive."""
        options = self.rig.node_options
        with (
            running_rig(self.folder, count=count, founders=0, port=port, **options) as rig,
            self.site.store.serving(rig),
            closing(rig),
        ):
            rig.present, rig.rotation = list(range(count)), self.rig.rotation
            rig.failed_stops = self.rig.failed_stops
            yield rig

    def use(self, rig: Rig) -> None:
        """Start the hosts, write until the status speaks of the archive, and end them."""

        def write() -> None:
            for name in (*NAMES, TICKS, LEDGER):
                with closing(connect(rig.addresses, name, autocommit=True, **rig.options)) as db:
                    db.execute("CREATE TABLE IF NOT EXISTS of_second_cluster (a)")

        def has_tried() -> bool:
            with rig.client() as client:
                members = client.health(5.0).members
            self._has_reported = any("archive" in (each.trouble or "") for each in members)
            return self._has_reported or any(each.archive_age == 0 for each in members)

        rig.together(Host.start, rig.present)
        patiently(write)
        wait_until(has_tried, PATIENCE, 0.5, lambda: "the second cluster reports no trouble")
        rig.together(self.chance.choice([Host.stop, Host.kill]), rig.present)

    def repair(self) -> None:
        assert self._has_reported, "the second cluster says that its commits are archived"
        shutil.rmtree(self.folder)


class UnrelatedCluster(_SecondCluster):
    """A developer starts an empty cluster with production's settings."""

    name = "unrelated cluster"

    def inflict(self) -> str:
        with self.second_rig() as rig:
            self.use(rig)
        if self.chance.random() < 0.5:  # a new leader looks at the archive afresh
            self.transfer()
        return self.name


class PracticeRestore(UnrelatedCluster):
    """A cluster is restored from the archive for practice, while the first one goes on."""

    name = "practice restore"

    def prepare(self) -> None:
        with self.second_rig() as rig:
            (host,) = rig.hosts
            self.folder.mkdir(exist_ok=True)
            flags = ["--at", "now", "--address", host.address]
            words = [*self.site.archive.words, host.directory, *flags]
            problem = command("dqlite_dbapi", "restore", *words)
        assert not problem, f"{self.name}: {problem}"
        self.site.commit_to_archive(self.chance)


class OldSiteBoots(_SecondCluster, Restore):
    """The cluster is restored elsewhere; then the machines that were given up start once more."""

    name = "old site boots"

    def lose_disk(self, host: Host) -> None:
        shutil.copytree(host.directory, self.folder / host.directory.name)
        super().lose_disk(host)

    def settle(self) -> None:
        super().settle()
        self.site.commit_to_archive(self.chance)
        _, port = split_address(self.rig.addresses[0])
        with self.second_rig(len(self.rig.hosts), port) as rig:
            self.use(rig)
