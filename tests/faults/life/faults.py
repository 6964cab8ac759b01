"""Faults of archives and of stored files, beside those of the matrix."""

from __future__ import annotations

import math
import time
from contextlib import suppress

from dqlite_dbapi import Error
from dqlite_node import NodeStartError
from dqlite_node.archive.base_backups import remove_older
from dqlite_node.restore.archive_reader import Archive
from tests.faults.life import bucket
from tests.faults.life.application import patiently
from tests.faults.life.causes import Causes
from tests.faults.life.files import Damage, damage, kinds_in
from tests.faults.life.site import MERGING, Site
from tests.faults.matrix.faults import Fault
from tests.faults.matrix.rig import Host
from tests.faults.small import SMALL_PARTS


class SiteFault(Fault):
    """A fault that needs more than the rig, or that gives restores a reason to refuse."""

    def __init__(self, site: Site, causes: Causes, seed: int) -> None:
        super().__init__(site.rig, seed)
        self.site, self.causes = site, causes
        self._checked = site.model.moments[-1]  # the archive has all commits up to it

    def prepare(self) -> None:
        """Do what has to come before the steps of the round, such as writes to the model."""

    def repair(self) -> None:
        """Undo what had to last until the checks of the round were done."""

    def transfer(self, host: Host | None = None) -> None:
        """Pass leadership on; a member may not be ready to lead, or may not be a voter."""
        with self.rig.client() as client, suppress(Error):
            client.transfer(host.node.id) if host else client.transfer()

    def allow_gap(self) -> None:
        """Let the archive refuse the moments from its last check until it is complete again.

        That includes the moment of the check: nothing shows that no commit came just before it.
        """
        self.site.wait_archived()
        self.causes.gaps.append((self._checked.at, time.time()))


class Upgrade(SiteFault):
    """One more member of the last release is replaced by one of this code, and leads."""

    name = "upgrade"
    launcher = (*SMALL_PARTS, *MERGING)
    hold = (0.0, 0.5)

    def inflict(self) -> str:
        self._host = self.chance.choice([e for e in self.rig.hosts if e.launcher != self.launcher])
        self._host.stop()
        self._host.launcher = self.launcher
        return f"{self.name}: {self._host.address}"

    def settle(self) -> None:
        super().settle()
        if self._host.is_up:
            self.transfer(self._host)


class ArchiveAbsent(SiteFault):
    """The archive's volume is not mounted, or its server closes each connection."""

    name = "archive absent"
    hold = (1.0, 3.0)
    trouble = bucket.ABSENT

    def inflict(self) -> str:
        self.causes.is_store_troubled = True
        self.site.store.set_trouble(self.trouble)
        return self.name

    def heal(self) -> None:
        self.site.store.set_trouble("")

    def replace_disk(self, host: Host) -> None:
        """Let a member join again with an empty directory, while the archive stays away."""
        host.kill()
        host.wipe()
        self.site.start(expected="the archive")


class ArchiveSlow(ArchiveAbsent):
    """Each upload takes up to a second."""

    name = "archive slow"
    needs = ("bucket",)
    trouble = bucket.SLOW


class ArchiveUnreliable(ArchiveSlow):
    """Uploads get the answer "try again", or an error although they were stored."""

    name = "archive unreliable"
    trouble = bucket.UNRELIABLE


class NewMemberLeads(ArchiveAbsent):
    """While the archive is absent, a member that has only just copied its data takes the lead."""

    name = "archive absent, new member leads"
    hold = (0.0, 0.5)

    def inflict(self) -> str:
        super().inflict()
        time.sleep(2.0)
        host = self.rig.hosts[self.often_the_leader()]
        self.replace_disk(host)
        self.transfer(host)
        return f"{self.name}: {host.address}"


class ArchiveGap(ArchiveAbsent):
    """While the archive is absent, all members get new disks, so that none has what it lacks."""

    name = "archive absent, all replaced"
    hold = (0.0, 0.5)

    def inflict(self) -> str:
        super().inflict()
        time.sleep(2.0)
        for host in self.rig.members:
            self.replace_disk(host)
        return self.name

    def settle(self) -> None:
        super().settle()
        self.allow_gap()


class Expiry(SiteFault):
    """What only older moments need is removed from the archive, as its writer does once an hour."""

    name = "expiry"
    hold = (0.0, 0.5)

    def inflict(self) -> str:
        moment, source = self.chance.choice(self.site.model.moments[-20:]), self.site.archive
        self.causes.expired = max(self.causes.expired, moment.at - 1e-6)
        remove_older(Archive(source.url, source.key), moment.at)
        return f"{self.name}: before {moment}"


class _Damaging(SiteFault):
    hold = (0.0, 0.5)
    cuts = False

    def damage_one(self, folder) -> Damage:
        """Damage a file of any kind; often the newest of that kind."""
        while True:
            names = self.chance.choice([*kinds_in(folder).values()])
            name = names[-1] if self.chance.random() < 0.5 else self.chance.choice(names)
            with suppress(FileNotFoundError, IndexError):  # it was removed or emptied meanwhile
                self.causes.damage.append(damage(folder, name, self.chance, cuts=self.cuts))
                return self.causes.damage[-1]


class FlipInArchive(_Damaging):
    """A bit flips in the archive; another leader takes over. In the end the file is put back."""

    name = "flip in archive"

    def inflict(self) -> str:
        # The leader may notice the damage, and begin a new base, before this fault has settled.
        self._open_gap = self._checked.at, math.inf
        self.causes.gaps.append(self._open_gap)
        self._damage = self.damage_one(self.site.store.folder)
        self.transfer()
        return f"{self.name}: {self._damage}"

    def settle(self) -> None:
        super().settle()
        self.allow_gap()  # until there is a new base
        self.causes.gaps.remove(self._open_gap)

    def repair(self) -> None:
        self._damage.undo()
        self.causes.note_repair(self._damage)


class CutInArchive(FlipInArchive):
    """The same with a file that loses its end."""

    name = "cut in archive"
    cuts = True


class FlipInDirectory(_Damaging):
    """A bit flips in a member's file; then that member takes the lead.

    It may refuse to start if it names the file. In the end it gets a new disk, so that damage does
    not add up until no member is intact.
    """

    name = "flip in directory"

    def inflict(self) -> str:
        self._host = host = self.rig.hosts[self.often_the_leader()]
        # An open file of the log that is cut under its writer would not end there, but have a hole.
        state = self.chance.choice(["killed", "stopped", *([] if self.cuts else ["running"] * 2)])
        if state != "running":
            host.kill() if state == "killed" else host.stop()
        self._damage = self.damage_one(host.directory)
        return f"{self.name}: {self._damage}, {state}"

    def heal(self) -> None:
        try:
            self._host.start()
        except NodeStartError as error:
            if not self._damage.is_named_in(str(error)):
                raise
            self.notes.append("it does not start")
            self.repair()

    def settle(self) -> None:
        super().settle()
        self.transfer(self._host)
        super().settle()

    def repair(self) -> None:
        if self._damage in self.causes.damage:
            self._host.close()
            self._host.wipe()
            self.causes.note_repair(self._damage)
            self.site.start()


class CutInDirectory(FlipInDirectory):
    """The same with a file that loses its end."""

    name = "cut in directory"
    cuts = True


class RemovedReturns(SiteFault):
    """A member is removed, and starts with its directory while all others are down."""

    name = "removed member returns"
    hold = (0.5, 1.5)

    def inflict(self) -> str:
        host = self.rig.hosts[self.often_the_leader()]
        member = host.node.id
        host.stop()
        with self.rig.client(20.0) as client:
            patiently(lambda: member in [e.id for e in client.cluster()] and client.remove(member))
        self.rig.together(Host.kill, self.others(self.rig.hosts.index(host)))
        host.start()
        return f"{self.name}: {host.address}"
