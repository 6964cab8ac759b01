"""A copy of the cluster runs while production is stopped, and then production goes on."""

from __future__ import annotations

import shutil

from dqlite_dbapi.options import split_address
from tests.faults.life.application import NAMES, TICKS
from tests.faults.life.disasters import Disaster
from tests.faults.life.model import Moment
from tests.faults.life.restores import FORKED, Source
from tests.faults.life.second_clusters import SecondCluster
from tests.faults.matrix.rig import Host


class _WhileStopped(SecondCluster, Disaster):
    """Production gets a branch, which has to have its commits before and after the choice."""

    def run_copy(self) -> bool:
        """Make the copy, run it and end it; return whether it has written."""
        raise NotImplementedError

    def inflict(self) -> str:
        self.site.wait_archived()
        self.rig.together(self.chance.choice([Host.stop, Host.kill]), self.rig.present)
        self._is_forked = self.run_copy()
        return f"{self.name}: it {'writes' if self._is_forked else 'only starts'}"

    def settle(self) -> None:
        if self._is_forked:
            self.rig.wait_well(expected="the archive")
            first = self._commit()
            self.transfer()
            self.rig.wait_well(expected=FORKED)
            last = self._commit()
            branch, _ = self.branch_of_production()
            self._compare(branch, first, last.as_now)
            self.keep_production()
            self._compare(branch, last)
        super().settle()

    def _commit(self) -> Moment:
        """Return a moment that only the branch has, and that the judge therefore does not get."""
        self.site.application.small(self.chance.choice(NAMES), self.chance)
        self.site.commit_to_archive(self.chance)
        return self.site.model.moments.pop()

    def _compare(self, branch: Source, *moments: Moment) -> None:
        for moment in moments:
            for name in (*NAMES, TICKS):
                found, refusal, _ = branch.restore(name, moment)
                if refusal:
                    assert self.causes.is_expired(moment), f"{branch.url}, {moment}: {refusal}"
                else:
                    assert found == moment.contents.get(name), f"{branch.url}: {name} at {moment}"


class DrillWhileStopped(_WhileStopped):
    """The copy is restored from the archive. If it does not write, there must be no fork."""

    name = "drill while stopped"

    def run_copy(self) -> bool:
        writes = self.chance.random() < 0.75
        with self.second_rig() as rig:
            self.restore_to(rig)
            self.use(rig, writes=writes)
        return writes


class ClonedMachines(_WhileStopped):
    """The copy has production's directories, ids and addresses."""

    name = "cloned machines"

    def run_copy(self) -> bool:
        for host in self.rig.members:
            shutil.copytree(host.directory, self.folder / host.directory.name)
        _, port = split_address(self.rig.addresses[0])
        with self.second_rig(len(self.rig.hosts), port) as rig:
            self.use(rig)
        return True
