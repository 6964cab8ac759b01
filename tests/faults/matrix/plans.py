"""Chooses what is run: a workload under a fault, in a shape of cluster."""

from __future__ import annotations

import math
import random
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from tests.faults.matrix.faults import FAULTS, FOR_NO_RETRIES
from tests.faults.matrix.rig import SECRET
from tests.faults.matrix.shapes import SHAPES
from tests.faults.matrix.workloads import WORKLOADS

FIRST_PORT = 9001
USUAL = "three"  #: the shape that takes every fault
ROUND = 2.5  #: seconds that a round takes, about


class Choice(NamedTuple):
    """What a trial is; it ends after `rounds` of the fault, or with 0 after its seconds."""

    shape: str
    workload: str
    fault: str
    rounds: int = 0


#: What the slice has in any case.
IN_THE_SLICE = [
    Choice(USUAL, "parts", "kill leader"),
    Choice(USUAL, "parts", "disk full"),
    Choice(USUAL, "serial", "kill leader"),
    Choice(USUAL, "serial", "partition one"),
    Choice(USUAL, "no retries", "broken connections"),
    Choice(USUAL, "no retries", "receipts overflow"),
    Choice(USUAL, "waiters", "kill leader", 2),
    Choice(USUAL, "bulk", "disk full"),
    Choice("five", "bulk", "kill leader", 2),
    Choice("standby", "large", "kill on slow disk", 6),
    Choice("five", "set", "kill in commit", 5),
    Choice("founding", "set", "kill in commit", 8),
    Choice("resizing", "autocommit", "kill on slow disk", 7),
]
#: The pairs that share the kills of a shape: small and large transactions, on fast and slow disks.
UNDER_KILLS = [
    ("large", "kill on slow disk"),
    ("parts", "kill in commit"),
    ("set", "kill in commit"),
    ("autocommit", "kill on slow disk"),
]


@dataclass(frozen=True)
class Pair:
    """A trial to be run; `seed` is its own, `folder` where its history and its log are kept."""

    name: str  #: for files
    shape: str
    workload: str
    fault: str
    rounds: int
    seconds: float
    clients: int
    seed: int
    port: int
    folder: Path
    is_local: bool = False
    commits: int = 0  #: it goes on after its seconds until so many operations are acknowledged
    security: str = SECRET

    @property
    def history(self) -> Path:
        """JSON lines of its operations."""
        return self.folder / f"{self.name}.jsonl"


def pairs() -> list[Choice]:
    """Every workload with every fault, in each shape that takes them."""
    return [
        Choice(name, workload, fault)
        for name, shape in SHAPES.items()
        for fault in FAULTS
        for workload in WORKLOADS
        if shape.takes(workload, fault)
        and (workload == "no retries" or FAULTS[fault] not in FOR_NO_RETRIES)
    ]


def chosen_slice() -> list[Choice]:
    """Nearly each fault once, each workload several times, and some kills in each shape."""
    # These have pairs of their own.
    apart = ("serial", "no retries", "waiters", "bulk")
    kinds = [name for name in WORKLOADS if name not in apart]
    elsewhere = {each.fault for each in IN_THE_SLICE} | {each.name for each in FOR_NO_RETRIES}
    in_turn = [
        Choice(USUAL, kinds[number % len(kinds)], fault)
        for number, fault in enumerate(FAULTS)
        if fault not in elsewhere
    ]
    return in_turn + IN_THE_SLICE


def chosen_sample(seed: int) -> list[Choice]:
    """Each fault once, with a workload and a shape that the seed chooses."""
    chance, everything = random.Random(seed), pairs()
    return [chance.choice([each for each in everything if each.fault == name]) for name in FAULTS]


def chosen_kills(shapes: Sequence[str] | None, kills: int) -> list[Choice]:
    """So many kills in each of the shapes; by default in all but the usual one."""
    chosen = []
    for name in shapes or [each for each in SHAPES if each != USUAL]:
        taken = [pair for pair in UNDER_KILLS if SHAPES[name].takes(*pair)]
        shares = [len(range(number, kills, len(taken))) for number in range(len(taken))]
        chosen += [Choice(name, *pair, n) for pair, n in zip(taken, shares, strict=True) if n]
    return chosen


def plan(
    chosen: Iterable[Choice],
    *,
    seconds: float,
    clients: int,
    seed: int,
    folder: Path,
    is_local: bool = False,
    commits: int = 0,
    security: str = SECRET,
) -> list[Pair]:
    """Trials with a seed of their own each, which depends on `seed` and their names only.

    They share the `commits`.
    """
    named = [trial for choice in chosen for trial in _trials(choice, seconds)]
    return [
        Pair(
            name,
            *choice,
            seconds,
            clients,
            random.Random(f"{seed} {name}").getrandbits(32),
            FIRST_PORT + number,
            folder,
            is_local,
            math.ceil(commits / len(named)),
            FAULTS[choice.fault].security or security,
        )
        for number, (name, choice) in enumerate(named)
    ]


def _trials(choice: Choice, seconds: float) -> Iterator[tuple[str, Choice]]:
    """Name a choice. Make several of it if its shape lasts for a few rounds only."""
    name = f"{choice.shape} {choice.workload} {choice.fault}".replace(" ", "-")
    most = SHAPES[choice.shape].most_rounds
    if most is None:
        yield name, choice
        return
    rounds = choice.rounds or math.ceil(seconds / ROUND)
    for number, done in enumerate(range(0, rounds, most), 1):
        yield f"{name}-{number}", choice._replace(rounds=min(most, rounds - done))
