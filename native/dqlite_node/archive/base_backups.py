"""Uploads base backups (copies of the database files) to the archive, and expires old data.

The files change during an upload. So a backup is usable only for times after its completion:
replaying the log from its start makes it consistent.
"""

from __future__ import annotations

import math
import secrets
import time
from bisect import bisect_right
from collections.abc import Callable
from contextlib import suppress
from itertools import takewhile

from dqlite_dbapi.options import FREE_PLACE
from dqlite_dbapi.util.escaping import get_logger
from dqlite_dbapi.wire.log import PAGE
from dqlite_node.archive.base_check import BaseCheck, ReadFailed
from dqlite_node.archive.branches import Branch, branches
from dqlite_node.archive.bucket import LIFECYCLE_HINT, StoreTimeout
from dqlite_node.archive.generation import Generation
from dqlite_node.archive.longest_stop import longest_stop
from dqlite_node.archive.objects import SECURED, BaseBackup, Objects, Position, index_of, last_of
from dqlite_node.archive.restore_points import NEWEST
from dqlite_node.archive.store_watch import StoreWatch
from dqlite_node.binding import libdqlite
from dqlite_node.data.base.checkpoint_record import CheckpointRecord
from dqlite_node.data.base.database_file import sums_of
from dqlite_node.data.base.page_changes import now
from dqlite_node.data.checkpoint.checkpointer import Checkpointer
from dqlite_node.data.checkpoint.page_check import RANGE_PAGES
from dqlite_node.data.history.clock_jumps import MAX_JUMPS
from dqlite_node.errors import ArchiveError
from dqlite_node.periodic import PeriodicTask, reason_of
from dqlite_node.settings import Settings

CHUNK_SIZE = 1 << 22  #: bytes of a database's file
INTERVAL = 1.0  #: seconds
RETRY_TIMEOUT = 60.0  #: seconds for a failing store to recover, before a backup is aborted
EXPIRY_INTERVAL = 3600.0  #: seconds
FIRST_EXPIRY_DELAY = 60.0  #: seconds
MAX_AT_STOP = 1 << 26  #: bytes of databases up to which a stop completes another backup
STOP_TIMEOUT = 5.0  #: seconds that a stop gives a larger one, or one that the next leader can store
SEGMENT_COST = 1 << 12  #: bytes that a segment counts in addition to its own: it takes a request
MIN_COST = 1 << 27  #: bytes of segments below which a backup does not pay off
DAY = 86400.0
KEPT_TERMS = 8  #: records of a generation; readers need the last intact one
_NONE = ("", 0)  #: in place of a `Position.key`
_LIST_BATCH = 10_000  #: names; a folder is read as a whole to find them

_log = get_logger("dqlite_node")


class Abandoned(Exception):
    """A backup is aborted: the member no longer writes its generation, or may have wrong data."""


class BaseBackups:
    """Takes and expires the base backups of the current generation, in a thread of its own."""

    def __init__(
        self,
        settings: Settings,
        checkpointer: Checkpointer,
        position: Callable[[], Position | None],
        is_untrusted: Callable[[], bool] = lambda: False,
        is_disputed: Callable[[], bool] = lambda: False,
        has_successor: Callable[[], bool] = lambda: False,
    ) -> None:
        """`position` returns the writer's position, or None while this member is not archiving.

        `is_untrusted`: whether the member's files may be wrong, and so must not become a base.
        `is_disputed`: the same, because copies differ and no majority agrees.
        `has_successor`: whether another member leads, and so can do what a stop leaves undone.
        """
        self.generation = 0  #: the one that this member has begun
        self.trouble = ""

        self._settings = settings
        self._checkpointer = checkpointer
        self._position = position
        self._is_untrusted = is_untrusted
        self._is_disputed = is_disputed
        self._has_successor = has_successor

        self._watch = StoreWatch()
        self._archive: Objects | None = None
        self._known: tuple[tuple[str, int], BaseBackup | None] = (_NONE, None)  # the newest one
        self._was_disputed = False  # so the operator may have kept other rows than the archive has
        self._base_check = BaseCheck(self._check_expiry)
        self._is_newest_damaged = False
        self._is_finishing = False
        self._deadline = math.inf  # for an optional backup during a stop (monotonic)
        self._has_cleaned = False
        self._next_clean = time.monotonic() + FIRST_EXPIRY_DELAY
        self._newest = (-1, 0.0)  # last timestamp, and when it was first seen (monotonic)

        self._task = PeriodicTask(
            "bases",
            self._step,
            self._note_failure,
            log_prefix=f"member {settings.address} cannot store its databases in the archive",
        )

    def start(self) -> None:
        """Start the thread."""
        self._task.start(INTERVAL)

    def finish(self, keep_alive: Callable[[], None]) -> bool:
        """Upload a generation's first backup, do the work that a short run has missed, and stop.

        Return False if the store has fallen silent; see `StoreWatch.wait`.
        """
        position = self._position()
        if position is None or (self.has_base(position) and not self._must_expire()):
            return True

        self._deadline = time.monotonic() + STOP_TIMEOUT
        self._is_finishing = True
        self._task.finish()
        has_ended = self._watch.wait(self._task.join, keep_alive)
        if not self.has_base(position):
            _log.warning(
                "member %s stops before the archive has its first copy of the databases; until a"
                " leader has stored one, the newest writes cannot be restored from it",
                self._settings.address,
            )
        return has_ended

    def await_base(self, keep_alive: Callable[[], None]) -> bool:
        """Like `finish`, wait for the first backup, but keep running.

        Returns False if the backup is still missing.
        """

        def is_done(seconds: float) -> bool:
            position = self._position()
            if position is None or not libdqlite.leads() or self.has_base(position):
                return True
            time.sleep(seconds)
            return False

        return self._watch.wait(is_done, keep_alive, gives_up=lambda: bool(self.trouble))

    def has_base(self, position: Position) -> bool:
        """Whether a generation can be restored: it begins with the log, or has a backup."""
        return position.start.first == 1 or self.newest(position) is not None

    def newest(self, position: Position) -> BaseBackup | None:
        """Return the last backup that this member knows of a generation."""
        generation, base = self._known
        return base if generation == position.key else None

    def _must_expire(self) -> bool:
        """Whether a stopping member must expire old data: it has not yet, and has no successor."""
        return not self._has_cleaned and libdqlite.leads()

    def _is_small(self) -> bool:
        return self._checkpointer.base.cached_size <= MAX_AT_STOP

    def _may_write(self) -> bool:
        return self._is_finishing or libdqlite.leads()  # a member hands over before it stops

    def _may_wait(self) -> bool:
        """Whether a slow listing holds up neither a stop nor a generation's first backup."""
        position = self._position()
        return not self._is_finishing and (position is None or self.has_base(position))

    def _may_be_wrong(self) -> bool:
        return self._is_untrusted() or self._is_disputed()

    def _step(self) -> float:
        self._was_disputed |= self._is_disputed()  # also as a follower, which may lead at the end
        position = self._position()
        if position is None or not self._may_write():
            self._known = (_NONE, None)  # another member may store some
        else:
            with suppress(Abandoned):
                self._maintain(position)
                self.trouble = ""
        return INTERVAL

    def _note_failure(self, error: Exception) -> float:
        """Note that the store fails, or that a page is damaged."""
        self.trouble = f"the archive gets no new copy of the databases: {reason_of(error)}"
        return INTERVAL

    def _maintain(self, position: Position) -> None:
        if self._archive is None:
            self._archive = self._watch.open(self._settings, self._may_wait)
        archive = self._archive.branch(position.branch)
        if self._known[0] != position.key:
            self._known = (position.key, Generation(archive, position.generation).newest_base)

        self._store_if_due(archive, position)

        if self._is_finishing:
            is_expiry_due = self._must_expire()
        else:
            is_expiry_due = time.monotonic() > self._next_clean
        if is_expiry_due:
            self._expire(archive, position.generation)
            if self._is_newest_damaged:  # a member that stops takes no further step
                self._store_if_due(archive, position)

    def _store_if_due(self, archive: Objects, position: Position) -> None:
        if self._is_due(position):
            self._known = (position.key, self._store(archive, position))
            self._was_disputed = self._is_newest_damaged = False

    def _expire(self, archive: Objects, generation: int) -> None:
        self._next_clean = time.monotonic() + EXPIRY_INTERVAL
        self._base_check.damage.clear()
        try:
            remove_older(archive, self._kept_since(archive, generation) / 1e6, self._base_check)
        except StoreTimeout as error:  # a refusal gets no warning: a store may forbid deleting
            _log.warning(
                "member %s could not expire old data, because a request timed out: %s; %s",
                self._settings.address, error.message, LIFECYCLE_HINT,
            )  # fmt: skip
        except ReadFailed as error:
            _log.warning(
                "member %s could not expire old data, because the store does not return a copy of"
                " the databases: %s; check that the member can read all objects of the archive",
                self._settings.address, error.message,
            )  # fmt: skip
        finally:  # also if the store forbids deleting
            if self._base_check.damage:
                self._note_damage(Generation(archive, generation))
        self._has_cleaned = True

    def _note_damage(self, own: Generation) -> None:
        """Warn of a damaged backup, and ask for a new one unless the newest is intact."""
        reason = self._base_check.damage[0].message
        base = own.newest_base  # notes in `own.damage` if it skips a later record
        is_intact = base and not own.damage and self._base_check.is_intact(own, base)
        self._is_newest_damaged = not is_intact
        _log.warning(
            "member %s cannot read back a copy of the databases, and keeps the older data that"
            " restores need: %s; %s. Check the archive's storage",
            self._settings.address, reason,
            "a later copy is intact" if is_intact else "it stores a new copy",
        )  # fmt: skip

    def _check_expiry(self) -> None:
        """Raise Abandoned if reading a backup back holds up a first backup, or is another's job."""
        position = self._position()
        if not self._may_write() or (position is not None and not self.has_base(position)):
            raise Abandoned
        if time.monotonic() > self._deadline and self._has_successor():
            raise Abandoned

    def _kept_since(self, archive: Objects, generation: int) -> int:
        """Return the oldest timestamp to retain. Clock jumps do not affect it.

        Ages come from the timestamps. The longest stop does not count, since the clock may have
        been set ahead in it. The others do, or nothing that short runs have stored would ever
        expire.
        """
        own = Generation(archive, generation)
        own.near_end = libdqlite.commit_index()
        newest = own.last_tick
        if newest.at != self._newest[0]:
            self._newest = (newest.at, time.monotonic())
        latest = newest.at + round((time.monotonic() - self._newest[1]) * 1e6)

        # A stamp without an offset is whatever the leader's clock showed.
        latest = min(latest, now() - (newest.offset or 0))
        oldest = latest - round(min(self._settings.archive_keep * DAY * 1e6, latest))
        return oldest - longest_stop(Generation.all(archive), oldest, latest)

    def _is_due(self, position: Position) -> bool:
        """Whether a backup is missing, would speed up restores, or would let segments expire."""
        record = self._checkpointer.base.checkpoint
        newest = self.newest(position)
        if record.index + 1 < position.start.first or not record.index or self._may_be_wrong():
            return False
        if self._was_disputed or self._is_newest_damaged or not self.has_base(position):
            return True
        if self._is_finishing and not (self._is_small() and self._must_expire()):
            return False

        last = newest or BaseBackup("", 0, position.start.at, 0, 0, [], [], 0, 0)
        segments = position.segments - last.segments
        cost = position.bytes - last.bytes + segments * SEGMENT_COST
        is_old = (record.at - last.at) / 1e6 > self._settings.archive_keep * DAY / 2
        is_costly = cost > max(MIN_COST, self._checkpointer.base.cached_size // 2)
        return record.index > last.index and (is_costly or (is_old and segments > 1))

    def _store(self, archive: Objects, position: Position) -> BaseBackup:
        with self._checkpointer.reading():
            record = self._checkpointer.base.checkpoint

        # Another member may have begun at the same entry, and have stored later pages.
        folder = f"{record.index:016}-{secrets.token_hex(4)}"
        prefix = f"{position.generation:06}/data/{folder}/"
        try:
            numbers = range(len(record.databases))
            chunks = [self._store_file(archive, position, record, prefix, at) for at in numbers]
            with self._checkpointer.reading():
                end = self._checkpointer.base.checkpoint
            if end.begun > end.index:
                raise ArchiveError("a checkpoint of the member's files is incomplete")
            # The copy may have pages as new as `end`, so the archive needs the log up to there.
            while self._check(position).next <= end.transaction:
                time.sleep(INTERVAL)
        except Exception:
            _remove(archive, prefix)  # the store may have failed for lack of space
            raise

        base = BaseBackup(
            folder, record.index, end.at, record.transaction, record.at, list(record.databases),
            chunks, position.bytes, position.segments,
        )  # fmt: skip
        archive.put_base(position.generation, base)
        _log.info("member %s has stored its databases in the archive", self._settings.address)
        return base

    def _store_file(
        self, archive: Objects, pos: Position, record: CheckpointRecord, prefix: str, index: int
    ) -> int:
        """Store one database; return the number of chunks."""
        path = self._checkpointer.base.folder / str(index)
        count = 0
        while record.databases[index] != FREE_PLACE:
            start = count * CHUNK_SIZE
            with self._checkpointer.reading():
                if not path.exists() and len(self._checkpointer.base.checkpoint.databases) <= index:
                    return count  # it was removed meanwhile, which the log has
                with path.open("rb") as file:
                    file.seek(start)
                    chunk = file.read(CHUNK_SIZE)
                with sums_of(path).open("rb") as sums:
                    sums.seek(start // PAGE * 4)
                    is_intact = sums.read(len(chunk) // PAGE * 4) == libdqlite.page_sums(chunk)

            if not chunk:
                return count
            if not is_intact:
                for at in range(start, start + len(chunk), RANGE_PAGES * PAGE):
                    libdqlite.suspect(index, at // PAGE + 1)
                raise ArchiveError(f"the database {record.databases[index]!r} has damaged pages")

            self._check(pos)
            archive.put(f"{prefix}{index}-{count:06}", chunk)
            count += 1
        return count

    def _check(self, position: Position) -> Position:
        """Return the writer's position in this generation; raise Abandoned to abort the backup.

        Waits while the writer looks for its position again, as after each failure of the store; but
        not for long, since the store may have no space because of this backup.
        """
        is_late = time.monotonic() > self._deadline
        if is_late and self._has_successor():
            raise Abandoned
        if is_late and self.has_base(position) and not self._is_small():
            _log.warning(
                "member %s stops before the archive has a new copy of the databases, so old data"
                " does not expire: let it run for longer now and then",
                self._settings.address,
            )
            raise Abandoned

        until = time.monotonic() + RETRY_TIMEOUT
        while not (new := self._position()) and libdqlite.leads() and time.monotonic() < until:
            time.sleep(INTERVAL)
        may_go_on = self._may_write() and not self._may_be_wrong()
        if new is None or new.key != position.key or not may_go_on:
            raise Abandoned
        return new


def remove_older(archive: Objects, cutoff: float, check: BaseCheck | None = None) -> None:
    """Delete what only restores to before `cutoff`, a timestamp in seconds, would need.

    A base replaces older data only if `check` finds it intact.
    """
    until = cutoff * 1e6
    generations = Generation.all(archive)
    all_branches = branches(archive)
    if not all(each.closed for each in all_branches):
        return  # the main line has the past of all sides, which may want to keep more of it
    _remove_from_main_line(archive, generations, until, check or BaseCheck())

    # Without a branch that was kept, the main line would give the other side's rows for its times.
    first = min(archive.generations(), default=0) if all_branches else 0
    needless = [e for e in all_branches if e.closed < first or not archive.owner(e.closed + 1)]
    _remove_branches(archive, needless, until)


def _remove_from_main_line(
    archive: Objects, generations: list[Generation], until: float, check: BaseCheck
) -> None:
    # The newest generation that reaches back so far makes the ones before it needless.
    for index in reversed(range(_count_begun(generations, until))):
        kept = generations[index]
        if kept.start is None or kept.start.at > until:
            continue

        base = _last_base(kept, until, check)
        if (base or kept.has_whole_log) and not kept.is_superseded:
            _remove_generations_before(kept, generations)
            _remove_terms(kept)
            if base and not _has_expired(kept, base):
                _remove_before(archive, kept.number, base)
            return


def _remove_generations_before(kept: Generation, generations: list[Generation]) -> None:
    archive = kept.contents
    # A folder may have only the merged segments of a generation that was removed.
    folders = archive.unexpired_folders(generations[0].number)
    numbers = {*folders, *(each.number for each in generations)}
    older = sorted(each for each in numbers if each < kept.number)
    if older:  # only now, and last, look for remains in the folders that may be slow to list
        older += [each for each in archive.generation_folders() if each < older[0]]
    for number in older:
        _remove_generation(Generation(archive, number))


def _count_begun(generations: list[Generation], until: float) -> int:
    """Return how many generations begin by the timestamp `until`; read only a few of them."""

    def start_of(generation: Generation) -> int:
        return generation.start.at if generation.start else 0

    if not generations or start_of(generations[0]) > until:
        return 0
    return bisect_right(generations, until, key=start_of)


def _last_base(generation: Generation, until: float, check: BaseCheck) -> BaseBackup | None:
    """Return the newest base from which the timestamp `until` can be restored."""
    older = list(takewhile(lambda each: each.at <= until, generation.oldest_bases()))
    check.damage += (error for name, error in generation.damage.items() if "/base/" in name)

    for base in reversed(older):
        # Once its predecessors have expired, a base is not read again, not even after a restart.
        is_oldest = base is older[0] and not generation.previous and not generation.has_whole_log
        if (is_oldest or check.is_intact(generation, base)) and generation.is_usable(base):
            return base
    return None


def _has_expired(generation: Generation, base: BaseBackup) -> bool:
    """Whether an earlier expiry has removed what precedes a base in a merged log.

    This spares the listings that pass delete markers. If that expiry was cut off among the large
    segments, the rest of them expires with the next base.
    """
    merged = generation.contents.merged_names(generation.number, limit=1)
    if not merged or last_of(merged[0]) <= base.index:
        return False

    has_older_base = generation.names("base")[0] < f"{generation.number:06}/base/{base.index:016}"
    if has_older_base:
        return False
    begins_at_base = generation.start is not None and generation.start.first > base.index
    return begins_at_base or not generation.has_first_segment()


def _remove_terms(generation: Generation) -> None:
    """Remove old records, except each former owner's last: it needs that to get a branch."""
    names = generation.names("term")
    older = names[:-KEPT_TERMS]
    kept: list[str] = []
    count = KEPT_TERMS  # only a few are read at first, since the store may forbid deleting
    while older:
        batch = [*kept, *older[:count]]
        owners = generation.owners_among([*batch, names[-1]])
        generation.contents.store.remove([each for each in batch if each not in owners])
        kept = [each for each in batch if each in owners]
        older = older[count:]
        count *= 2


def _remove_branches(archive: Objects, closed: list[Branch], until: float) -> None:
    """Remove those that are known to have been written and closed before the timestamp `until`."""
    for name in (each.name for each in closed):
        if archive.number(f"{name}/closed-at", if_damaged=NEWEST) >= until:
            continue
        generations = Generation.all(archive.branch(name))

        if all(each.end < until for each in generations):
            for generation in generations:
                _remove_generation(generation)
            archive.store.remove([f"{name}/since"])  # first, or the branch would be open again
            rest = ("closed", "closed-at", "kept", SECURED)
            archive.store.remove([f"{name}/{each}" for each in rest])


def _remove_generation(generation: Generation) -> None:
    _remove(generation.contents, f"{generation.number:06}/")
    generation.contents.store.remove([f"generation/{generation.number:06}"])


def _remove_before(archive: Objects, generation: int, base: BaseBackup) -> None:
    """Remove what comes before a base."""
    for kind in ("base", "data"):
        _remove(archive, f"{generation:06}/{kind}/", f"{generation:06}/{kind}/{base.index:016}")

    prefix = f"{generation:06}/checksums/"
    _remove(archive, prefix, f"{prefix}{base.transaction:016}")

    # Merged segments go last: while one is left, the next expiry comes here again.
    for kept in archive.segment_names(generation, base.index + 1, 1):
        # The names of merged ones begin with their last entry, so the same bound fits them.
        for kind in ("landmarks", "log", "merged-landmarks", "merged"):
            prefix = f"{generation:06}/{kind}/"
            _remove(archive, prefix, f"{prefix}{index_of(kept):016}")

    # The last clock jumps stay, since later ones may undo them.
    prefix = f"{generation:06}/clock/"
    older = [e for e in archive.names(prefix) if e < f"{prefix}{base.transaction_at:020}"]
    archive.store.remove(older[:-MAX_JUMPS])


def _remove(archive: Objects, prefix: str, before: str = "~") -> None:
    """Remove all names with a prefix, up to one that stays."""
    after = ""  # each name is tried once, since a store may go on listing what it has deleted
    while names := [each for each in archive.names(prefix, after, _LIST_BATCH) if each < before]:
        archive.store.remove(names)
        if len(names) < _LIST_BATCH:
            break
        after = names[-1]
