"""Merges the old small segments of a generation, so that a week of commits takes few objects.

Merging has two halves that share no state: one stores a merged segment, and the other reads it back
and removes what it replaces. So a leader may be killed at any point, and two may merge at once.
README.md has the rules.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from contextlib import suppress

from dqlite_dbapi.wire.log import PAGE
from dqlite_node.archive.generation import JUMPS, WRITER, WRITERS, Generation
from dqlite_node.archive.objects import (
    Objects,
    Position,
    clock_name,
    decode_segment,
    index_of,
    landmarks_name,
    last_of,
    merged_name,
    prefetch,
    segment_name,
)
from dqlite_node.archive.store_watch import StoreWatch
from dqlite_node.data.history.clock_jumps import MAX_JUMPS, Jump
from dqlite_node.data.log.packed_segment import Landmark, PackedSegment
from dqlite_node.errors import ArchiveError, FileDamaged
from dqlite_node.periodic import PeriodicTask
from dqlite_node.settings import Settings

KEPT_SEGMENTS = 512  #: the newest ones, which are not merged: their names stop other writers
MAX_SEGMENTS = 256  #: in a merged segment
MAX_SMALL = 1 << 18  #: stored bytes of a segment that is merged
#: Bytes of pages in a merged segment. Verification reads ahead twice as far for its checksums.
MAX_BYTES = 1 << 23
#: Seconds in which another writer cannot store `KEPT_SEGMENTS` and merge the one before them.
TRUSTED_FOR = 10.0
MAX_PASSED = 16  #: damaged objects in one attempt
LIST_BATCH = 5000  #: names; a folder is read as a whole to find them
INTERVAL = 1.0  #: seconds between checks whether merging is due
BACKLOG_PAUSE = 0.05  #: seconds between two merged segments
MIN_RETRY_DELAY = 2.0  #: seconds after a failure; they double each time
MAX_RETRY_DELAY = 3600.0  #: seconds


class Merger:
    """Merges the generation that the member writes, in a thread of its own."""

    def __init__(self, settings: Settings, position: Callable[[], Position | None]) -> None:
        """`position` returns the writer's position, or None while this member is not archiving."""
        self._settings = settings
        self._position = position
        self._watch = StoreWatch()
        self._current: tuple[tuple[str, int], GenerationMerger] | None = None  # by `Position.key`
        self._due = 0  # the writer's count of segments at which there may be enough to merge
        self._retry_delay = MIN_RETRY_DELAY
        self._had_turn = threading.Event()

        # No warning: nothing is lost without merging, and a store may forbid deleting.
        self._task = PeriodicTask(
            "merger",
            self._step,
            self._note_failure,
            log_prefix=f"member {settings.address} does not merge the segments of the archive",
            log_level=logging.INFO,
        )

    def start(self) -> None:
        """Start the thread."""
        self._task.start(INTERVAL)

    def loss(self, position: Position) -> str:
        """Say which lost or damaged segment the state at `position` needs.

        Returns "" if merging has met none.
        """
        current = self._current
        return current[1].loss if current and current[0] == position.key else ""

    def await_turn(self, keep_alive: Callable[[], None]) -> bool:
        """Wait for the first attempt since the start, which a short run would miss.

        It stores at most one merged segment. Return False if the store has fallen silent; see
        `StoreWatch.wait`.
        """
        if self._position() is not None and not self._had_turn.is_set():
            self._task.wake()
            self._watch.wait(self._had_turn.wait, keep_alive, lambda: self._position() is None)
        return not self._watch.is_silent

    def stop(self) -> None:
        """Begin no further attempt; the next leader completes one that is cut off."""
        self._task.stop()

    def _step(self) -> float:
        position = self._position()
        if position is None:
            return INTERVAL

        if self._current is None or self._current[0] != position.key:
            archive = self._watch.open(self._settings).branch(position.branch)
            self._current = position.key, GenerationMerger(archive, position.generation)
            self._due = KEPT_SEGMENTS + MAX_SEGMENTS

        merger = self._current[1]
        has_merged = False
        if position.segments >= self._due:
            has_merged = merger.merge_next()
            self._due = position.segments + merger.lacking
        self._retry_delay = MIN_RETRY_DELAY
        self._had_turn.set()
        return BACKLOG_PAUSE if has_merged else INTERVAL

    def _note_failure(self, _error: Exception) -> float:
        delay = self._retry_delay
        self._retry_delay = min(2 * delay, MAX_RETRY_DELAY)
        self._had_turn.set()
        return delay


class GenerationMerger:
    """Merges the segments of one generation, the oldest first."""

    def __init__(self, archive: Objects, generation: int) -> None:
        self.lacking = 0  #: segments that have to be added before `merge_next` has work
        self.loss = ""  #: why the newest state cannot be restored, once merging has met the cause
        self._archive = archive
        self._generation = generation
        self._next: int | None = None  # the entry before which all is merged, or has to stay
        self._expected = 0  # the entry that follows the last merged segment; 0 once it is checked
        self._listed: dict[str, dict[str, int]] = {}  # the rest of the last listing of each kind

    def merge_next(self) -> bool:
        """Replace the oldest small segments by a merged one. Return False if there are too few.

        Raises ArchiveError if the store fails. Until the store has deleted the replaced segments,
        no more are merged. Merging also ends at a `loss`, so that the next leader meets it too.
        """
        for _ in range(MAX_PASSED):  # or each short run would end at the same damaged object
            names = [] if self.loss else self._oldest_small()
            if not names or self.loss:
                return False
            if self._merge(names):
                break
        return True

    def _merge(self, names: list[str]) -> bool:
        """Merge from the first name on, or complete an earlier attempt to do so.

        Returns False if it has only skipped a damaged object.
        """
        first = index_of(names[0])
        name = found = self._archive.merged_into(self._generation, first)
        if not found:
            if not self._store(names):
                self._check_entries(first, index_of(names[1]))
                self._next = first + 1
                return False
            # Readers find a merged segment by listing, so it counts only once the store lists it.
            name = self._archive.merged_into(self._generation, first)
            if not name:
                raise ArchiveError("the store does not list the merged segment yet")

        is_intact = True
        try:
            self._remove_replaced(name)
        except FileDamaged:  # the small segments stay, and `history --check` reports the damage
            is_intact = False
        self._next = self._expected = last_of(name) + 1
        return is_intact or not found

    def _check_entries(self, first: int, end: int) -> None:
        """Set `loss` if the newest state needs an entry from `first` up to `end` that is gone.

        A reader decides, since the segments may only overlap, or have been merged meanwhile.
        """
        generation = Generation(self._archive, self._generation)
        if base := generation.newest_base:
            first = max(first, base.index + 1)
        elif start := generation.start:
            first = max(first, start.first)
        if first >= end:
            return

        try:
            for segment in generation.segments(first - 1):
                if segment.last + 1 >= end:
                    break
        except FileDamaged as error:
            self.loss = error.message

    def _store(self, names: list[str]) -> bool:
        """Store a merged segment. Returns False if the first of these segments cannot be merged."""
        parts = self._read_consecutive(names)
        # If another leader has merged them meanwhile, a deposed one may have reused the names.
        if parts and not self._archive.merged_into(self._generation, parts[0].first):
            name = merged_name(self._generation, parts[0].first, parts[-1].last)
            self._archive.put(name, *_joined(parts).encode())
        return bool(parts)

    def _oldest_small(self) -> list[str]:
        """Return the names of the next small segments, and of one more.

        The list is empty if there are too few.
        """
        if self._next is None:
            # The leader that stored the last merged segment may not have removed its parts.
            merged = self._archive.merged_names(self._generation)
            self._next = index_of(merged[-1]) if merged else 1
            self._expected = last_of(merged[-1]) + 1 if merged else 1

        count = KEPT_SEGMENTS + MAX_SEGMENTS
        while True:
            sizes = self._list("log", self._next, count)
            self.lacking = max(count - len(sizes), 0)
            if self.lacking:
                return []

            names = list(sizes)
            if 0 < self._expected < index_of(names[0]):
                self._check_entries(self._expected, index_of(names[0]))
            self._expected = 0

            is_small = [size <= MAX_SMALL for size in sizes.values()]
            if is_small[0]:
                small_count = [*is_small[:MAX_SEGMENTS], False].index(False)
                return names[: small_count + 1]
            last_large = names[[*is_small, True].index(True) - 1]
            self._next = index_of(last_large) + 1

    def _list(self, kind: str, first: int, count: int) -> dict[str, int]:
        """Return names from entry `first` on, with their sizes; at least `count`, if they exist."""
        prefix = f"{self._generation:06}/{kind}/"
        after = f"{prefix}{first - 1:016}"
        sizes = {name: size for name, size in self._listed.get(kind, {}).items() if name > after}
        if len(sizes) < count:
            sizes = self._archive.sizes(prefix, after, max(LIST_BATCH, count))
        self._listed[kind] = sizes
        return sizes

    def _read_consecutive(self, names: list[str]) -> list[PackedSegment]:
        """Read segments while they are intact, fit into one, and end where the next name begins."""
        archive = self._archive
        size = 0
        parts: list[PackedSegment] = []

        # They are decompressed one by one, since a small object may have many pages.
        fetched = prefetch(lambda name: archive.store.read(name) or b"", names[:-1])
        for name, following, stored in zip(names, names[1:], fetched, strict=False):
            try:
                segment = decode_segment(name, archive.codec.decode(name, stored))
            except FileDamaged:
                break
            size += sum(len(each.pages) for each in segment.transactions) * PAGE
            if segment.last + 1 != index_of(following) or (parts and size > MAX_BYTES):
                break
            parts.append(segment)
        return parts

    def _remove_replaced(self, name: str) -> None:
        """Read a merged segment back, and remove what it replaces.

        Raises FileDamaged if the merged segment is damaged.
        """
        archive = self._archive
        number = self._generation
        merged = decode_segment(name, archive.get(name))
        if landmarks := Landmark.of(merged.transactions):
            archive.put_landmarks(name, landmarks)
            # Read them back too, before the landmarks that they replace are removed.
            archive.get(landmarks_name(name))

        generation = Generation(archive, number)
        needless = self._names_within("landmarks", merged) if landmarks else []
        checksums = self._names_within("checksums", merged)
        while checksums and not generation.get_or_empty(checksums.pop()):  # the last intact stays
            pass
        needless += checksums
        needless += [clock_name(number, each.at) for each in _needless_jumps(merged, generation)]
        archive.store.remove(needless)

        # These go last: while one of them is left, the next attempt comes here again.
        parts = self._names_within("log", merged)
        archive.store.remove(parts)
        if parts and archive.exists(parts[-1]):
            raise ArchiveError(f"the store has accepted the deletion of {parts[-1]}, but keeps it")

    def _names_within(self, kind: str, merged: PackedSegment) -> list[str]:
        """Return the names of a kind whose entries are in a merged segment."""
        names = self._list(kind, merged.first, 2 * MAX_SEGMENTS)
        return [each for each in names if index_of(each) <= merged.last]


class FreedNames:
    """Tells a writer that the name of its next segment is free only because of merging.

    Without merging, that name would be taken, which is how a writer notices another one.
    """

    def __init__(self) -> None:
        self._checked_at = 0.0  # by the wall clock, which goes on while a machine is suspended

    def has_next(self, archive: Objects, position: Position) -> bool:
        """Whether merging has reached the next entry. It costs one request in `TRUSTED_FOR`."""
        began = time.time()
        if 0 <= began - self._checked_at < TRUSTED_FOR:
            return False
        if archive.merged_names(position.generation, position.next, limit=1):
            return True
        self._checked_at = began
        return False


def remove_if_merged(archive: Objects, generation: int, first: int) -> None:
    """Remove the segment that begins with entry `first`, if an intact merged one has that entry."""
    if name := archive.merged_into(generation, first):
        with suppress(FileDamaged):
            decode_segment(name, archive.get(name))
            archive.store.remove([segment_name(generation, first)])


def _joined(parts: list[PackedSegment]) -> PackedSegment:
    """Join consecutive segments, with all their clock jumps and changes of the writer."""
    writers: list[tuple[int, list[object]]] = []
    for each in parts:
        writer = each.meta.get(WRITER, ["", 0])
        if not writers or writers[-1][1] != writer:
            writers.append((each.first, writer))
    jumps = sorted({Jump(*jump) for each in parts for jump in each.meta.get(JUMPS, [])})

    transactions = [transaction for each in parts for transaction in each.transactions]
    meta = {**parts[-1].meta, WRITERS: writers, JUMPS: jumps}
    return PackedSegment(parts[0].first, parts[-1].last, transactions, meta)


def _needless_jumps(merged: PackedSegment, generation: Generation) -> list[Jump]:
    """Return the restarts in a merged segment without which each time means the same.

    A restart matters if a jump of the clock near it may undo it, or if it precedes the generation.
    Retention needs the longest one.
    """
    jumps = [Jump(*each) for each in merged.meta[JUMPS]]
    if len(jumps) <= MAX_JUMPS or any(each.old != each.new for each in jumps):
        return []
    start = generation.start
    if start is None:
        return []

    since = max(start.at, merged.transactions[0].at)
    restarts = [each for each in jumps[:-MAX_JUMPS] if each.at >= since]
    return sorted(restarts, key=lambda each: each.step)[:-1]
