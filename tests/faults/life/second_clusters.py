"""A second cluster runs with the same settings, and so with the same archive.

It has a network of its own. It writes rows that the model lacks, so no restore may give them.
"""

from __future__ import annotations

import re
import shlex
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path

from dqlite_dbapi import connect
from dqlite_dbapi.options import split_address
from tests.faults.life.application import LEDGER, NAMES, TICKS, patiently
from tests.faults.life.disasters import Restore
from tests.faults.life.faults import SiteFault
from tests.faults.life.restores import FORKED, Source, command
from tests.faults.life.site import DAY, MERGING
from tests.faults.matrix.rig import PATIENCE, Host, Rig, running_rig
from tests.support.waiting import wait_until

SECOND_PORT = 9002


class SecondCluster(SiteFault):
    """Runs the second cluster, and ends a fork as an operator would."""

    hold = (0.0, 0.5)

    @property
    def folder(self) -> Path:
        """The parent of the second cluster's directories."""
        return self.site.folder / "second"

    @contextmanager
    def second_rig(self, count: int = 1, port: int = SECOND_PORT) -> Iterator[Rig]:
        """Give hosts that are down. In the block, this thread reaches only them and the archive."""
        options = self.rig.node_options
        with (
            running_rig(self.folder, MERGING, count=count, founders=0, port=port, **options) as rig,
            self.site.store.serving(rig),
            closing(rig),
        ):
            rig.present, rig.rotation = list(range(count)), self.rig.rotation
            rig.failed_stops = self.rig.failed_stops
            yield rig

    def restore_to(self, rig: Rig) -> None:
        """Make the directory of its only host from the archive."""
        (host,) = rig.hosts
        self.folder.mkdir(exist_ok=True)
        words = [*self.site.archive.words, host.directory, "--at", "now", "--address", host.address]
        problem = command("dqlite_dbapi", "restore", *words, "--continue-archive")
        assert not problem, f"{self.name}: {problem}"

    def use(self, rig: Rig, trouble: str = "", *, writes: bool = True) -> None:
        """Start the hosts, write, and end them once they report `trouble`, or else are archived."""
        told: list[str] = []

        def write() -> None:
            for name in (*NAMES, TICKS, LEDGER):
                with closing(connect(rig.addresses, name, autocommit=True, **rig.options)) as db:
                    db.execute("CREATE TABLE IF NOT EXISTS of_second_cluster (a)")

        def has_tried() -> bool:
            with rig.client() as client:
                members = patiently(lambda: client.health(5.0)).members
            told[:] = [each.trouble for each in members]
            if trouble:
                return any(re.search(trouble, each) for each in told)
            return any(each.archive_age == 0 for each in members)

        rig.together(Host.start, rig.present)
        if writes:
            patiently(write)
        wait_until(has_tried, PATIENCE, 0.5, lambda: f"the second cluster reports {told}")
        rig.together(self.chance.choice([Host.stop, Host.kill]), rig.present)

    def branch_of_production(self) -> tuple[Source, list[str]]:
        """Return what a refused restore lists for production: the branch, and its command."""
        archive, now = self.site.archive, self.site.model.moments[-1].as_now
        refusal = archive.restore(TICKS, now).refusal
        listed = refusal.splitlines()[1:]
        own = [each for each in listed if "to keep it" in each and f"{self.folder}/" not in each]
        assert (len(listed), len(own)) == (2, 1), f"not one branch for each cluster: {refusal}"
        location, words = own[0].split()[0], own[0].split("`")[1].removeprefix("python -m ")
        return replace(archive, url=location), shlex.split(words)

    def keep_production(self) -> None:
        """Run the command that is listed for production, and wait for the end of the fork."""
        problem = command(*self.branch_of_production()[1])
        assert not problem, f"{self.name}: {problem}"
        self.rig.wait_well()

    def repair(self) -> None:
        shutil.rmtree(self.folder)


class UnrelatedCluster(SecondCluster):
    """A developer starts an empty cluster with production's settings."""

    name = "unrelated cluster"
    trouble = "nothing is archived"

    def inflict(self) -> str:
        with self.second_rig() as rig:
            self.use(rig, self.trouble)
        if self.chance.random() < 0.5:  # a new leader looks at the archive afresh
            self.transfer()
        return self.name


class PracticeRestore(UnrelatedCluster):
    """A cluster is restored from the archive for practice, while the first one goes on."""

    name = "practice restore"
    trouble = FORKED

    def prepare(self) -> None:
        with self.second_rig() as rig:
            self.restore_to(rig)
        self.site.commit_to_archive(self.chance)
        self.causes.may_be_forked = True

    def settle(self) -> None:
        self.keep_production()


class OldSiteBoots(SecondCluster, Restore):
    """The cluster is restored elsewhere; then the machines that were given up start once more."""

    name = "old site boots"

    def lose_disk(self, host: Host) -> None:
        shutil.copytree(host.directory, self.folder / host.directory.name)
        super().lose_disk(host)

    def settle(self) -> None:
        super().settle()
        self.site.commit_to_archive(self.chance)
        may_expire = self.causes.keep < DAY  # then the old site may count as an unrelated cluster
        _, port = split_address(self.rig.addresses[0])
        with self.second_rig(len(self.rig.hosts), port) as rig:
            self.use(rig, f"{FORKED}|nothing is archived" if may_expire else FORKED)
        if FORKED in self.site.archive.check():
            self.keep_production()
