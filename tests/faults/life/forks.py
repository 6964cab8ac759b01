"""A copy of the cluster runs while production is stopped, and then production goes on."""

from __future__ import annotations

import shutil
from dataclasses import replace

from dqlite_dbapi.options import split_address
from dqlite_node.archive.generation import Generation
from dqlite_node.archive.objects import Objects
from tests.faults.life.application import NAMES, TICKS
from tests.faults.life.disasters import Disaster
from tests.faults.life.model import Moment
from tests.faults.life.restores import FORKED, Source
from tests.faults.life.second_clusters import SecondCluster
from tests.faults.matrix.rig import PATIENCE, Host
from tests.support.waiting import wait_until


class _WhileStopped(SecondCluster, Disaster):
    """Production gets a branch. Once that is kept, the archive's name means it, for all times.

    So the judge gets the moments of the fork like any others.
    """

    def run_copy(self) -> bool:
        """Make the copy, run it and end it; return whether it has written."""
        raise NotImplementedError

    def inflict(self) -> str:
        self.site.wait_archived()
        self.rig.together(self.chance.choice([Host.stop, Host.kill]), self.rig.present)
        self._is_forked = self.run_copy()
        self.site.model.note()
        self._after_copy = self.site.model.moments.pop()  # production's branch begins later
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
            self._move_to_main_line()
            self._compare(branch, last)
            self._compare(self.site.archive, first, last.as_now)
            self._check_closed(branch)
            self._check_given_up()
        super().settle()

    def _move_to_main_line(self) -> None:
        """Keep production, and wait until its generation on the main line has a base.

        The archive's age does not tell: it is that of the branch until the generation has begun.
        """
        main_line = Objects(self.site.archive.url, self.site.archive.key)
        given_up = max(main_line.generations())
        self.keep_production()

        def is_restorable() -> bool:
            newest = Generation.newest(main_line)
            return newest.number > given_up and bool(newest.newest_base or newest.has_whole_log)

        wait_until(is_restorable, PATIENCE, failure="production does not write the main line")
        self.site.wait_archived()

    def _commit(self) -> Moment:
        """Return a moment that only the branch has."""
        self.site.application.small(self.chance.choice(NAMES), self.chance)
        self.site.commit_to_archive(self.chance)
        return self.site.model.moments[-1]

    def _check_closed(self, branch: Source) -> None:
        """`now` must not give the branch's last rows, since the main line has newer ones."""
        newest = self._commit().as_now
        found, refusal, _ = branch.restore(TICKS, newest)
        assert refusal or found == newest.contents[TICKS], f"{branch.url} gives old rows for now"

    def _check_given_up(self) -> None:
        """The copy's rows come from the name of its branch, and never from that of the archive."""
        archive, moment = self.site.archive, self._after_copy
        own = moment.contents[TICKS]
        found, refusal, _ = archive.restore(TICKS, moment)
        is_excused = "does not reach back" in refusal or self.causes.is_expired(moment)
        assert is_excused if refusal else found == own, f"{archive.url}, {moment}: {refusal}"

        main_line = replace(archive, url=f"{archive.url}/branch-0")
        found, refusal, _ = main_line.restore(TICKS, moment)
        if refusal:
            assert self.causes.is_expired(moment), f"{main_line.url}, {moment}: {refusal}"
        else:
            assert "of_second_cluster" in (found or ""), f"{main_line.url} lacks the copy's table"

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
