"""The two kinds of outage: where in a recording they happen, and what they leave on the disks."""

from __future__ import annotations

import random
import re
from collections import Counter, defaultdict, deque
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from tests.faults.outages.recording import Kind, Operation, copy_folder, recorded, run, unmount

#: The command that makes each file system, and the options that mount it.
FILE_SYSTEMS = {
    "ext4": ("mkfs.ext4 -q -b 4096 -E lazy_itable_init=0,lazy_journal_init=0", "loop"),
    "xfs": ("mkfs.xfs -q", "loop"),
    "btrfs": ("mkfs.btrfs -q", "loop,nodiscard"),
}
DISK = 1 << 30  #: bytes; only what is written takes room
KEPT = (0.0, 0.5, 1.0, 0.9)  #: the shares of a disk's cache that power cuts leave
#: What differs from run to run in a name: the random part of a temporary one, and numbers.
_VARYING = re.compile(r"(?<=[/-]tmp)\w{8}|[0-9a-f]{12,}|\d+")
_PROBE = re.compile(r"/\.probe")  #: libdqlite finds out with these files what a disk can do


class Recording(NamedTuple):
    """The disks at first, all operations since, and when and on which disks outages are wanted.

    See `Stage` for the last three.
    """

    before: Path
    operations: list[Operation]
    window: range
    watched: Sequence[int]
    started: dict[int, int]

    def watches(self, operation: Operation) -> bool:
        """Whether an operation is in the window, and on a watched disk."""
        return operation.position in self.window and operation.disk in self.watched


class Moment(NamedTuple):
    """The position in a recording at which an outage happens, and a description.

    `kept`: the share of the blocks in the disks' caches that is written after all.
    """

    position: int
    text: str
    kept: float = 1.0


class Kills:
    """All processes are killed between two file operations: the disks have all earlier ones.

    Operations are of one sort if their paths differ only in numbers.
    """

    def __init__(self, work: Path, repeats: int, only: str, spread: int = 0) -> None:
        """`repeats`: how many of each sort are tried, 0: all. `only`: a pattern for the sorts.

        `spread`: so many further kills for each of `repeats`, at equal distances.
        """
        self._work, self._repeats, self._only = work, repeats, only
        self._further = spread * repeats
        self._tried: set[tuple[str, str]] = set()  # sorts that have followed each other

    def prepare(self, state: Path, disks: int) -> None:
        """Make empty disks in the folder `state`."""
        for number in range(disks):
            (state / str(number)).mkdir()

    @contextmanager
    def mounted(self, state: Path, disks: Path, log: Path) -> Iterator[None]:
        """Show a copy of `state` as the folders in `disks`, and record the changes."""
        with recorded(self._work, state, disks, log):
            yield

    def moments(self, recording: Recording) -> list[Moment]:
        """Choose the kills in a situation, in order."""
        counts: Counter[str] = Counter()
        chosen, places = [], list(self._places(recording))
        wanted = [number for number, place in enumerate(places) if re.search(self._only, place[2])]
        steps = range(1, self._further + 1) if wanted else ()
        further = {wanted[step * len(wanted) // (self._further + 1)] for step in steps}
        for number, (_, before, sort, moment) in enumerate(places):
            counts[sort] += 1
            self._tried.add((before, sort))
            is_due = number in further or not 0 < self._repeats < counts[sort]
            if is_due and re.search(self._only, sort):
                chosen.append(moment)
        return chosen

    def second_moments(self, recording: Recording) -> list[Moment]:
        """Choose kills in the start after a kill, wherever its repair takes a way not yet tried."""
        chosen = []
        for operation, before, sort, moment in self._places(recording):
            is_starting = operation.position < recording.started.get(operation.disk, 0)
            is_new = (before, sort) not in self._tried and not _PROBE.search(before + sort)
            if is_starting and is_new and re.search(self._only, sort):
                self._tried.add((before, sort))
                chosen.append(moment)
        return chosen

    def _places(self, recording: Recording) -> Iterator[tuple[Operation, str, str, Moment]]:
        """Give each change with the sort of the one before it on its disk, its own, and its end.

        It ends at the next change, so that all that was acknowledged until then counts.
        """
        changes = [each for each in recording.operations if each.kind is not Kind.SYNC]
        ends = [*(each.position for each in changes[1:]), recording.window.stop]
        last: dict[int, str] = defaultdict(str)
        for operation, end in zip(changes, ends, strict=False):
            if recording.watches(operation):
                sort = _VARYING.sub("#", str(operation))
                yield operation, last[operation.disk], sort, Moment(end, f"after {operation}")
                last[operation.disk] = sort

    def states(self, recording: Recording, moments: list[Moment], state: Path) -> Iterator[Moment]:
        """Let the folder `state` be what each outage leaves, in turn."""
        copy_folder(recording.before, state)
        left = deque(recording.operations)
        for moment in moments:
            while left and left[0].position < moment.position:
                left.popleft().apply(state)
            yield moment


class PowerCuts:
    """All machines lose power. A disk has what came before its last flush, and any of the rest.

    Each disk is an image on the recorder, for which a flush is a sync of that file. The file
    system's own recovery runs when the image is mounted again.
    """

    def __init__(
        self, work: Path, file_system: str, cuts: int, sector: int, chance: random.Random
    ) -> None:
        """`cuts`: how many there are in a situation; every fourth is followed by a second one.

        `sector`: bytes that a disk writes as a whole.
        """
        self._sector = sector
        self._work, self._cuts, self._chance = work, cuts, chance
        self._make, self._options = FILE_SYSTEMS[file_system]
        self._judged = 0

    def prepare(self, state: Path, disks: int) -> None:
        """See `Kills`."""
        for number in range(disks):
            run("truncate", "--size", DISK, state / str(number))
            run(*self._make.split(), state / str(number))

    @contextmanager
    def mounted(self, state: Path, disks: Path, log: Path) -> Iterator[None]:
        """See `Kills`."""
        images = self._work / "images"
        with recorded(self._work, state, images, log), ExitStack() as stack:
            for image in images.iterdir():
                (disks / image.name).mkdir(parents=True, exist_ok=True)
                run("mount", "-o", self._options, image, disks / image.name)
                stack.callback(unmount, disks / image.name)
            yield

    def moments(self, recording: Recording) -> list[Moment]:
        """Choose the cuts in a situation, in order."""
        return self._choose(recording, self._cuts)

    def second_moments(self, recording: Recording) -> list[Moment]:
        """Choose cuts in the start after a cut."""
        self._judged += 1
        return [] if self._judged % 4 else self._choose(recording, 1)

    def _choose(self, recording: Recording, count: int) -> list[Moment]:
        """Cut just before a flush, when the most is at stake: one in each part of the window."""
        flushes = [each for each in recording.operations if each.kind is Kind.SYNC]
        positions = [each.position for each in flushes if recording.watches(each)]
        positions.append(recording.window.stop)
        chosen = []
        for part in range(count):
            number = int((part + self._chance.random()) * len(positions) / count)
            kept = self._chance.choice(KEPT)
            text = f"before flush {number + 1} of {len(positions)}, {kept:.0%} of the cache kept"
            chosen.append(Moment(positions[number], text, kept))
        return chosen

    def states(self, recording: Recording, moments: list[Moment], state: Path) -> Iterator[Moment]:
        """See `Kills`."""
        flushed = state.with_suffix(".flushed")
        copy_folder(recording.before, flushed)
        left = deque(recording.operations)
        caches: dict[int, list[Operation]] = defaultdict(list)
        for moment in moments:
            while left and left[0].position < moment.position:
                operation = left.popleft()
                caches[operation.disk].append(operation)
                if operation.kind is Kind.SYNC:
                    for each in caches.pop(operation.disk):
                        each.apply(flushed)
            copy_folder(flushed, state)
            for write in (each for cache in caches.values() for each in cache):
                for at in range(0, len(write.data), self._sector):
                    if self._chance.random() < moment.kept:
                        block = write.data[at : at + self._sector]
                        write._replace(number=write.number + at, data=block).apply(state)
            yield moment
