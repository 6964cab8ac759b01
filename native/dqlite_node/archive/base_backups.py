"""Uploads base backups (copies of the database files) to the archive, and expires old data.

The files change during an upload. So a backup is usable only for times after its completion:
replaying the log from its start makes it consistent.
"""

from __future__ import annotations

import math
import secrets
import time
from collections.abc import Callable
from contextlib import suppress

from dqlite_dbapi.options import FREE_PLACE
from dqlite_dbapi.util.escaping import get_logger
from dqlite_dbapi.wire.log import PAGE
from dqlite_node.archive.branches import Branch, branches
from dqlite_node.archive.generation import EMPTY, Generation
from dqlite_node.archive.objects import SECURED, BaseBackup, Objects, Position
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
EXPIRY_INTERVAL, FIRST_EXPIRY_DELAY = 3600.0, 60.0  #: seconds
MAX_AT_STOP = 1 << 26  #: bytes of databases up to which a stop completes another backup
STOP_TIMEOUT = 5.0  #: seconds that a stop gives a larger one, or one that the next leader can store
STALL_TIMEOUT = 15.0  #: seconds that a stop waits for the next chunk, or for a removal
SEGMENT_COST = 1 << 15  #: bytes that could be read in the time that a segment takes
MIN_COST = 1 << 24  #: bytes of segments below which a backup does not pay off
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
    ) -> None:
        """`position` returns the writer's position; None while this member is not archiving.

        `is_untrusted`: whether the member's files may be wrong, and so must not become a base.
        `is_disputed`: the same, because copies differ and no majority agrees.
        """
        self.generation = 0  #: the one that this member has begun
        self.trouble = ""
        self._settings = settings
        self._checkpointer = checkpointer
        self._position = position
        self._is_untrusted = is_untrusted
        self._is_disputed = is_disputed
        self._archive: Objects | None = None
        self._known: tuple[tuple[str, int], list[BaseBackup]] = (_NONE, [])
        self._stored_for = _NONE  # the generation of the last backup that this member has stored
        self._was_disputed = False  # so the operator may have kept other rows than the archive has
        self._is_finishing = False
        self._deadline = math.inf  # for an optional backup during a stop (monotonic)
        self._active_at = 0.0  # when the last chunk was stored, or the stop began (monotonic)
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

    def finish(self, keep_alive: Callable[[], None]) -> None:
        """Upload a generation's first backup, do the work that a short run has missed, and stop.

        Waits as long as the backup makes progress, and calls `keep_alive` every second meanwhile.
        """
        position = self._position()
        if position is None or (self.has_base(position) and not self._must_expire()):
            return
        self._is_finishing, self._active_at = True, time.monotonic()
        self._deadline = self._active_at + STOP_TIMEOUT
        self._task.finish()
        while not self._task.join(INTERVAL) and time.monotonic() < self._active_at + STALL_TIMEOUT:
            keep_alive()
        if not self.has_base(position) and self._stored_for != position.key:
            _log.warning(
                "member %s stops before the archive has its first copy of the databases; until a"
                " leader has stored one, the newest writes cannot be restored from it",
                self._settings.address,
            )

    def await_base(self, keep_alive: Callable[[], None]) -> bool:
        """Like `finish`, wait for the first backup, but keep running; False if it is missing."""
        self._active_at = time.monotonic()
        while (pos := self._position()) and libdqlite.leads() and not self.has_base(pos):
            if self.trouble or time.monotonic() > self._active_at + STALL_TIMEOUT:
                return False
            keep_alive()
            time.sleep(INTERVAL)
        return True

    def has_base(self, position: Position) -> bool:
        """Whether a generation can be restored: it begins with the log, or has a backup."""
        generation, bases = self._known
        return position.start.first == 1 or (generation == position.key and bool(bases))

    def _must_expire(self) -> bool:
        """Whether a stopping member must expire old data: it has not yet, and has no successor."""
        return not self._has_cleaned and libdqlite.leads()

    def _is_small(self) -> bool:
        return self._checkpointer.base.cached_size <= MAX_AT_STOP

    def _may_write(self) -> bool:
        return self._is_finishing or libdqlite.leads()  # a member hands over before it stops

    def _may_be_wrong(self) -> bool:
        return self._is_untrusted() or self._is_disputed()

    def _step(self) -> float:
        self._was_disputed |= self._is_disputed()  # also as a follower, which may lead at the end
        position = self._position()
        if position is None or not self._may_write():
            self._known = (_NONE, [])  # another member may store some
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
            own = self._settings
            self._archive = Objects(str(own.archive), own.archive_key, own.peer_timeout)
        archive = self._archive.branch(position.branch)
        if self._known[0] != position.key:
            self._known = (position.key, Generation(archive, position.generation).bases)
        if self._is_due(position):
            self._store(archive, position)
            self._known, self._stored_for, self._was_disputed = (_NONE, []), position.key, False
        if self._must_expire() if self._is_finishing else time.monotonic() > self._next_clean:
            self._next_clean = time.monotonic() + EXPIRY_INTERVAL
            remove_older(archive, self._kept_since(archive, position.generation) / 1e6)
            self._has_cleaned = True

    def _kept_since(self, archive: Objects, generation: int) -> int:
        """Return the oldest timestamp to retain. Clock jumps do not affect it.

        Ages come from the timestamps. The longest stop does not count, since the clock may have
        been set ahead in it. The others do, or nothing that short runs have stored would ever
        expire.
        """
        newest = Generation(archive, generation).last_tick
        if newest.at != self._newest[0]:
            self._newest = (newest.at, time.monotonic())
        latest = newest.at + round((time.monotonic() - self._newest[1]) * 1e6)
        # Leaders of earlier releases have stamped whatever their clock showed.
        latest = min(latest, now() - (newest.offset or 0))
        oldest = latest - round(min(self._settings.archive_keep * DAY * 1e6, latest))
        jumps = {jump for each in Generation.all(archive) for jump in each.jumps}
        longest = 0
        for jump in sorted(jumps, key=lambda each: each.at, reverse=True):
            if jump.at > oldest - longest and not jump.is_measured:
                longest = max(longest, jump.at - jump.before)
        return oldest - longest

    def _is_due(self, position: Position) -> bool:
        """Whether a backup is missing, would speed up restores, or would let segments expire."""
        record, bases = self._checkpointer.base.checkpoint, self._known[1]
        if record.index + 1 < position.start.first or not record.index or self._may_be_wrong():
            return False
        if self._was_disputed or (not bases and position.start.first != 1):
            return True
        if self._is_finishing and not (self._is_small() and self._must_expire()):
            return False
        last = bases[-1] if bases else BaseBackup("", 0, position.start.at, 0, 0, [], [], 0, 0)
        segments = position.segments - last.segments
        cost = position.bytes - last.bytes + segments * SEGMENT_COST
        is_old = (record.at - last.at) / 1e6 > self._settings.archive_keep * DAY / 2
        is_costly = cost > max(MIN_COST, self._checkpointer.base.cached_size // 2)
        return record.index > last.index and (is_costly or (is_old and segments > 1))

    def _store(self, archive: Objects, position: Position) -> None:
        with self._checkpointer.lock:
            record = self._checkpointer.base.checkpoint
        # Another member may have begun at the same entry, and have stored later pages.
        folder = f"{record.index:016}-{secrets.token_hex(4)}"
        prefix = f"{position.generation:06}/data/{folder}/"
        try:
            numbers = range(len(record.databases))
            chunks = [self._store_file(archive, position, record, prefix, at) for at in numbers]
            with self._checkpointer.lock:
                end = self._checkpointer.base.checkpoint
            if end.begun > end.index:
                raise ArchiveError("a checkpoint of the member's files is incomplete")
            while self._check(position).next <= end.transaction:
                time.sleep(INTERVAL)
        except Exception:
            _remove(archive, prefix)  # the store may have failed for lack of space
            raise
        archive.put_base(
            position.generation,
            BaseBackup(
                folder, record.index, end.at, record.transaction, record.at, list(record.databases),
                chunks, position.bytes, position.segments,
            ),
        )  # fmt: skip
        _log.info("member %s has stored its databases in the archive", self._settings.address)

    def _store_file(
        self, archive: Objects, pos: Position, record: CheckpointRecord, prefix: str, index: int
    ) -> int:
        """Store one database; return the number of chunks."""
        path, count = self._checkpointer.base.folder / str(index), 0
        while record.databases[index] != FREE_PLACE:
            start = count * CHUNK_SIZE
            with self._checkpointer.lock:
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
            count, self._active_at = count + 1, time.monotonic()
        return count

    def _check(self, position: Position) -> Position:
        """Return the writer's position in this generation; raise Abandoned to abort the backup.

        Waits while the writer looks for its position again, as after each failure of the store; but
        not for long, since the store may have no space because of this backup.
        """
        is_late = time.monotonic() > self._deadline
        if is_late and not libdqlite.leads():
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


def remove_older(archive: Objects, cutoff: float) -> None:
    """Delete what only restores to before `cutoff`, a timestamp in seconds, would need."""
    until, generations, all_branches = cutoff * 1e6, Generation.all(archive), branches(archive)
    if not all(each.closed for each in all_branches):
        return  # the main line has the past of all sides, which may want to keep more of it
    _remove_branches(archive, all_branches, until)
    # The newest generation that reaches back so far makes the ones before it needless.
    for kept in reversed(generations):
        usable = [each for each in kept.usable_bases if each.at <= until]
        if usable and kept.start and kept.start.at <= until and not kept.is_superseded:
            for generation in generations[: generations.index(kept)]:
                _remove_generation(generation)
            # A former owner that returns needs its record to get a branch.
            older = kept.names("term")[:-KEPT_TERMS]
            archive.store.remove([each for each in older if each not in kept.owners])
            if usable[-1] is not EMPTY:
                _remove_before(archive, kept.number, usable[-1])
            return


def _remove_branches(archive: Objects, closed: list[Branch], until: float) -> None:
    """Remove those that were written and closed before the timestamp `until`."""
    for name in (each.name for each in closed):
        generations = Generation.all(archive.branch(name))
        if max([archive.number(f"{name}/closed-at"), *(e.end for e in generations)]) < until:
            for generation in generations:
                _remove_generation(generation)
            archive.store.remove([f"{name}/since"])  # first, or the branch would be open again
            archive.store.remove([f"{name}/{each}" for each in ("closed", "closed-at", SECURED)])


def _remove_generation(generation: Generation) -> None:
    _remove(generation.contents, f"{generation.number:06}/")
    generation.contents.store.remove([f"generation/{generation.number:06}"])


def _remove_before(archive: Objects, generation: int, base: BaseBackup) -> None:
    """Remove what comes before a base."""
    for kind in ("base", "data"):
        _remove(archive, f"{generation:06}/{kind}/", f"{generation:06}/{kind}/{base.index:016}")
    first = archive.segment_names(generation, base.index + 1, 1)
    for kind in ("landmarks", "log"):
        if first:
            _remove(archive, f"{generation:06}/{kind}/", first[0].replace("/log/", f"/{kind}/"))
    prefix = f"{generation:06}/checksums/"
    _remove(archive, prefix, f"{prefix}{base.transaction:016}")
    # The last clock jumps stay, since later ones may undo them.
    prefix = f"{generation:06}/clock/"
    older = [e for e in archive.names(prefix) if e < f"{prefix}{base.transaction_at:020}"]
    archive.store.remove(older[:-MAX_JUMPS])


def _remove(archive: Objects, prefix: str, before: str = "~") -> None:
    """Remove all names with a prefix, up to one that stays."""
    while names := [each for each in archive.names(prefix, "", _LIST_BATCH) if each < before]:
        archive.store.remove(names)
