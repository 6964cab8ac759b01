"""Which lives are run, and which faults each of them meets."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from random import Random
from typing import NamedTuple

from tests.faults.life import disasters, faults, forks, lost_writes, second_clusters
from tests.faults.life.site import MERGING, Setup
from tests.faults.matrix.faults import FAULTS as MATRIX
from tests.faults.matrix.faults import Fault
from tests.releases.builds import LAST
from tests.support.launchers import of_release

STEPS_IN_ROUND = 6
_OF_MATRIX = (
    "kill leader", "kill in commit", "kill majority", "stall", "transfer to frozen",
    "partition one", "partition asymmetric", "lossy network", "disk full", "disk error",
    "membership change", "wiped disk", "wiped, first up", "restored disk", "rolling certificates",
)  # fmt: skip
#: Production has to write a branch, which the last release cannot.
_FORKS = (forks.DrillWhileStopped, forks.ClonedMachines)
_OWN = (
    faults.ArchiveAbsent, faults.ArchiveSlow, faults.ArchiveUnreliable, faults.NewMemberLeads,
    faults.ArchiveGap, faults.Expiry, faults.FlipInArchive, faults.CutInArchive,
    faults.FlipInDirectory, faults.CutInDirectory, faults.RemovedReturns,
    disasters.Restore, disasters.RestoreEarlier, disasters.Recover, disasters.RecoverBehind,
    lost_writes.LostWrite, lost_writes.LostWriteAllRestart, lost_writes.LostWriteMemberAway,
    lost_writes.LostWriteNewMember,
    second_clusters.UnrelatedCluster, second_clusters.PracticeRestore, second_clusters.OldSiteBoots,
)  # fmt: skip
FAULTS: dict[str, type[Fault]] = {
    each.name: each for each in (*(MATRIX[name] for name in _OF_MATRIX), *_OWN, *_FORKS)
}
KINDS = {**FAULTS, faults.Upgrade.name: faults.Upgrade}
#: Faults with many places to hit come up several times in a deck.
_WEIGHTS = {"flip in directory": 3, "cut in directory": 2, "flip in archive": 2}
QUICK_SEEDS = (1, 2, 3, 4)


class Plan(NamedTuple):
    """One life. `faults`: those that it may meet; all, if it is empty.

    `upgrades`: its members begin with the last release, and are replaced at even intervals.
    `latency_ms`: unless it is 0, the archive is in a bucket that takes so long for each request.
    """

    seed: int
    rounds: int
    faults: tuple[str, ...]
    report: Path
    upgrades: bool = False
    latency_ms: int = 0

    @property
    def setup(self) -> Setup:
        """How its cluster is run."""
        setup = Setup.of(self.seed)
        if self.latency_ms:
            return setup._replace(bucket=True, latency=self.latency_ms / 1000)
        return setup

    @property
    def launcher(self) -> tuple[str, ...]:
        """That of the members at first."""
        return of_release(LAST) if self.upgrades else MERGING

    @property
    def arguments(self) -> str:
        """The command line that repeats it."""
        chosen = "".join(f" --fault '{name}'" for name in self.faults)
        chosen += " --upgrade" if self.upgrades else ""
        chosen += f" --latency {self.latency_ms}" if self.latency_ms else ""
        return f"--seed {self.seed} --lives 1 --steps {self.rounds * STEPS_IN_ROUND}{chosen}"

    def deal(self) -> Iterator[str]:
        """Yield the fault of each round."""
        hosts, mixed = self.setup.hosts, self._shuffled(without=_FORKS)
        for _ in range(hosts if self.upgrades else 0):
            yield from islice(mixed, max(self.rounds - hosts, 0) // (hosts + 1))
            yield faults.Upgrade.name
        yield from self._shuffled()

    def _shuffled(self, without: tuple[type[Fault], ...] = ()) -> Iterator[str]:
        """Yield faults from a shuffled deck: each comes up before long."""
        usual = [name for name in FAULTS for _ in range(_WEIGHTS.get(name, 1))]
        wanted = (name for name in self.faults or usual if FAULTS[name] not in without)
        deck = [name for name in wanted if is_possible(name, self.setup)]
        assert deck, f"the setup of seed {self.seed} allows none of these faults"
        chance = Random(self.seed)
        while True:
            yield from chance.sample(deck, len(deck))


def is_possible(fault: str, setup: Setup) -> bool:
    """Whether a setup has what a fault needs."""
    kind = FAULTS[fault]
    has = {"disks": True, "bucket": setup.bucket}
    return all(has[each] for each in kind.needs) and kind.security in (None, setup.security)


def quick(report: Path) -> list[Plan]:
    """Share all faults among a few lives with fixed seeds, so that each is met once."""
    shares: dict[int, list[str]] = {seed: [] for seed in QUICK_SEEDS}
    for name in sorted(FAULTS, key=lambda name: not (FAULTS[name].needs or FAULTS[name].security)):
        possible = (share for seed, share in shares.items() if is_possible(name, Setup.of(seed)))
        min(possible, key=len).append(name)
    return [Plan(seed, len(share), tuple(share), report) for seed, share in shares.items()]
