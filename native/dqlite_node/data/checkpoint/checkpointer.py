"""The background task that writes committed entries to the database files and compacts the log."""

from __future__ import annotations

import logging
import os
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.binding import libdqlite
from dqlite_node.data.checkpoint.apply import MAX_HELD, Base
from dqlite_node.data.directory.contents import disk_space
from dqlite_node.data.history.store import History
from dqlite_node.data.log.segments import closed_segments
from dqlite_node.data.log.snapshots import remove_snapshots
from dqlite_node.data.overwrite_detection import is_frozen, update_manifest
from dqlite_node.errors import NodeStartError
from dqlite_node.periodic import PeriodicTask
from dqlite_node.settings import Settings

LOCK_POLL = 0.1  #: seconds
STOP_TIMEOUT = 3.0  #: seconds; an unfinished checkpoint is repeated at the next start
POLL_INTERVAL = 0.2  #: seconds; a writer can add 10 MB to the log in this time
MAX_RETRY_DELAY = 10.0  #: seconds; up to this, a retry waits as long as the attempt took
LEASE_FACTOR = 64  #: a lease retains this many times `kept_log`, even if the databases are small
SNAPSHOT_TTL = 60.0  #: seconds for which a snapshot for plain libdqlite members is kept
SNAPSHOT_GRACE = 10.0  #: seconds for which it stays after that: libdqlite may be about to read it
CLOSE_INTERVAL = 1.0  #: minimum seconds between early closes of a segment
MAX_SEGMENTS = 100  #: beyond this, only large drops close a segment: all are listed often
BIG_DROP = 8 << 20  #: bytes of removed databases

_log = get_logger("dqlite_node")


class Checkpointer:
    """Runs a member's checkpoints in a thread of its own.

    Hold `lock` to change the files from elsewhere. `trouble` says why checkpoints fail; `damage` is
    also set if the cause is a damaged file, which a resync would repair.
    """

    def __init__(self, settings: Settings, stopping: threading.Event) -> None:
        """`settings`: of the member. `stopping`: set when it stops."""
        self.lock = threading.RLock()
        self._is_finished = False  # then `lock` is held for good
        self.trouble = self.damage = ""
        self.directory = Path(settings.data_dir)
        self._history = History.of(settings)
        self.base = Base(self.directory, settings.kept_log, self._history, libdqlite.Store())
        self.base.on_progress = self._on_progress

        self._address = settings.address
        self._min_free = settings.min_free

        self._offered_until = 0.0  # monotonic
        self._committed = 0  # the last committed entry at the last run
        self._removed = 0  # bytes of removed databases, when a segment was last closed for them
        self._closed_at = -CLOSE_INTERVAL  # monotonic
        self._started_at = 0.0  # monotonic
        self._state: object = None  # `_log_state` before the last run, unless that has left work
        self._is_urgent = False  # the base lacks a large transaction
        base = self.base.folder
        self._watched = [*map(str, (self.directory, base / "mark", base / "committed"))]
        self._is_idle = False  # two runs in that state have found nothing to do

        self._task = PeriodicTask(
            "base",
            self._step,
            self._note_failure,
            log_prefix=f"member {settings.address} cannot checkpoint",
            log_level=logging.ERROR,
            stopping=stopping,
        )

    def start(self) -> None:
        """Start the thread."""
        update_manifest(self.directory)
        self._task.start()

    def finish(self) -> None:
        """Wait briefly for a running checkpoint, and block further ones."""
        self._is_finished = self.lock.acquire(timeout=STOP_TIMEOUT)
        with suppress(OSError):
            self._note_committed()

    @contextmanager
    def reading(self) -> Iterator[None]:
        """Keep the files as they are during a block. Unlike `lock`, it works after `finish`."""
        is_locked = False
        while not (self._is_finished or is_locked):
            is_locked = self.lock.acquire(timeout=LOCK_POLL)
        try:
            yield
        finally:
            if is_locked:
                self.lock.release()

    def begin_again(self) -> None:
        """Discard what was read of the log, after it was replaced. Hold `lock`."""
        self.base.discard_pending()
        self.trouble = self.damage = ""

    def _on_progress(self) -> None:
        if is_frozen():
            self._task.stop()
            raise InterruptedError("the member is about to exit")
        self._note_committed()

    def _note_committed(self) -> None:
        if stored := libdqlite.stored_index():
            self.base.note_committed(stored)

    def _step(self) -> float:
        self._started_at = time.monotonic()
        with self.lock:
            before, self._state = self._state, None  # a run that fails is repeated
            state = self._log_state()

            is_same = state is not None and state == before
            if is_same and self._is_idle:
                if not self._history.is_empty:
                    self._history.reclaim_space()
                is_busy = False
            else:
                is_busy = self._follow()
            self._offer_snapshot()
            self._state = None if is_busy else state
            self._is_idle = is_same

        self.trouble = self.damage = ""
        return 0.0 if is_busy else POLL_INTERVAL

    def _log_state(self) -> object:
        """Return all inputs of a run, without listing a folder.

        Returns None if the run also depends on time.
        """
        if self._is_urgent or libdqlite.retained_index() or libdqlite.has_leases():
            return None
        removal = libdqlite.removed_bytes(), time.monotonic() < self._closed_at + CLOSE_INTERVAL
        entries = libdqlite.commit_index(), libdqlite.stored_index(), libdqlite.complete_index()
        return entries, libdqlite.last_chunk_index(), removal, [*map(_changed_at, self._watched)]

    def _note_failure(self, error: Exception) -> float:
        self.damage = error.message if isinstance(error, NodeStartError) else ""
        self.trouble = f"it cannot checkpoint its log to its database files: {error}"
        return min(max(POLL_INTERVAL, time.monotonic() - self._started_at), MAX_RETRY_DELAY)

    def _follow(self) -> bool:
        """Checkpoint and compact once; return whether more work may be waiting."""
        committed = libdqlite.commit_index()
        if self.base.adopt_snapshot(committed):
            _log.info("member %s has installed the databases of a snapshot", self._address)

        is_quiet = committed == self._committed
        self._committed = committed
        # What is applied now need not be at the next start, nor by a member that copies the files.
        is_urgent = self._is_urgent = self._expedite_chunks()
        is_busy = self.base.follow(committed, lag=0 if is_quiet or is_urgent else None)

        self._on_progress()
        update_manifest(self.directory, renames_state=is_busy)
        libdqlite.keep_log(self.base.kept_log)
        self.base.drop_segments(self._held())
        self._expedite_drops()
        return is_busy

    def _held(self) -> int | None:
        """Return the first entry that others still need, or None if there is none, or no space."""
        held = min(filter(None, (libdqlite.retained_index(), self._leased())), default=None)
        return held if held and disk_space(self.directory, self._min_free).is_enough else None

    def _leased(self) -> int | None:
        """Return the first entry to retain for holders of a log lease, or None if there are none.

        They get all entries after the checkpoint (many, after an import), plus as much log as the
        databases are large. A reader that falls further behind would never finish.
        """
        if not libdqlite.has_leases():
            return None

        budget = max(self.base.cached_size, min(LEASE_FACTOR * self.base.kept_log, MAX_HELD))
        saved = self.base.checkpoint.index
        for segment in reversed(closed_segments(self.directory)):
            if segment.last <= saved:
                budget -= segment.weight
            if budget <= 0:
                return segment.first
        return 1

    def _expedite_chunks(self) -> bool:
        """Whether a finished chunked transaction awaits a checkpoint; if so, close its segment.

        It occupies the cache's spill file, and members without chunk support must start after it.
        """
        saved = self.base.checkpoint.index
        settled = libdqlite.complete_index()
        now = time.monotonic()
        libdqlite.set_checkpoint_index(saved)

        # The base also has to see the entry at which a transaction was abandoned.
        ends = (libdqlite.last_chunk_index(), self.base.next_needed)
        last = max((each for each in ends if saved < each <= settled), default=0)
        if not last:
            return False

        is_open = all(each.last < last for each in closed_segments(self.directory))
        if is_open and now >= self._closed_at + CLOSE_INTERVAL:
            libdqlite.close_segment()
            self._closed_at = now
        return True

    def _expedite_drops(self) -> None:
        """Close the open segment after a database was dropped, so that its file is freed soon."""
        size = libdqlite.removed_bytes()
        now = time.monotonic()
        if size == self._removed or now < self._closed_at + CLOSE_INTERVAL:
            return
        if size >= self._removed + BIG_DROP or len(closed_segments(self.directory)) < MAX_SEGMENTS:
            libdqlite.close_segment()
            self._removed = size
            self._closed_at = now

    def _offer_snapshot(self) -> None:
        """Write a snapshot when a plain libdqlite member needs one, and remove it later."""
        if libdqlite.wants_snapshot():
            while self.base.follow(libdqlite.complete_index(), lag=0):
                pass
            libdqlite.offer_snapshot(self.base.write_snapshot())
            self._offered_until = time.monotonic() + SNAPSHOT_TTL
            _log.info("member %s has written a snapshot for a member that needs one", self._address)
        elif self._offered_until and time.monotonic() > self._offered_until:
            libdqlite.offer_snapshot(0)
            if time.monotonic() > self._offered_until + SNAPSHOT_GRACE:
                self._offered_until = 0.0
                remove_snapshots(self.directory)


def _changed_at(path: str) -> int | None:
    try:
        return os.stat(path).st_ctime_ns
    except FileNotFoundError:
        return None
