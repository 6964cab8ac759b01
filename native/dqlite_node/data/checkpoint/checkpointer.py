"""Lets the base of a running member follow its log, and the log end where the base begins."""

from __future__ import annotations

import logging
import os
import threading
import time
from contextlib import suppress
from pathlib import Path

from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.binding import libdqlite
from dqlite_node.data.checkpoint.apply import MAX_HELD, Base
from dqlite_node.data.directory.contents import disk_space
from dqlite_node.data.history.store import History
from dqlite_node.data.log.segments import closed_segments
from dqlite_node.data.log.snapshots import remove_snapshots
from dqlite_node.data.manifest import is_frozen, update_manifest
from dqlite_node.errors import NodeStartError
from dqlite_node.periodic import PeriodicTask
from dqlite_node.settings import Settings

FINISH = 3.0  #: seconds; what is left of a step is done again at the next start
PAUSE = 0.2  #: seconds between looks at the log, to which a writer can add 10 MB meanwhile
LONGEST_PAUSE = 10.0  #: seconds after a step that has failed; else it is as long as the attempt
LOAN_FACTOR = 64  #: times `kept_log` stay for readers of the files, even if the databases are small
OFFERED = 60.0  #: seconds for which a snapshot for members of other programs is kept
WITHDRAWN = 10.0  #: seconds for which it stays after that: libdqlite may be about to read it
CLOSING = 1.0  #: seconds, at least, between two segments that are closed before they are full
MAX_SEGMENTS = 100  #: from which on that is done only for large databases: all are looked at often
LARGE = 8 << 20  #: bytes of removed databases

_log = get_logger("dqlite_node")


class BaseKeeper:
    """Keeps the base of one member up to date, in a thread of its own.

    Hold `lock` while somebody else changes the files. `trouble` says why the base cannot follow;
    `damage` says so too if the cause is a damaged file, for which a new copy would help.
    """

    def __init__(self, settings: Settings, stopping: threading.Event) -> None:
        """`settings`: of the member. `stopping`: set when it stops."""
        self.lock = threading.RLock()
        self.trouble = self.damage = ""
        self.directory = Path(settings.data_dir)
        self._history = History.of(settings)
        self.base = Base(self.directory, settings.kept_log, self._history, libdqlite.Store())
        self.base.meanwhile = self._during_step
        self._address = settings.address
        self._min_free = settings.min_free
        self._offered_until = 0.0  # monotonic
        self._committed = 0  # the last committed entry at the last step
        self._removed = 0  # bytes of removed databases, when a segment was last closed for them
        self._closed_at = -CLOSING  # monotonic
        self._step_begun = 0.0  # monotonic
        self._state: object = None  # `_log_state` before the last step, unless that has left work
        self._is_urgent = False  # the base lacks a large transaction
        base = self.base.folder
        self._watched = [*map(str, (self.directory, base / "mark", base / "committed"))]
        self._is_resting = False  # two steps in that state have found nothing to do
        self._task = PeriodicTask(
            "base",
            self._step,
            self._note_failure,
            log_prefix=f"member {settings.address} cannot checkpoint",
            log_level=logging.ERROR,
            stopping=stopping,
        )

    def start(self) -> None:
        """Begin to follow the log."""
        update_manifest(self.directory)
        self._task.start()

    def finish(self) -> None:
        """Leave whole files, if they are soon; nothing changes them after that."""
        self.lock.acquire(timeout=FINISH)
        with suppress(OSError):
            self._note_committed()

    def begin_again(self) -> None:
        """Forget what was read of the log, since the member has another one. Hold `lock`."""
        self.base.forget_step()
        self.trouble = self.damage = ""

    def _during_step(self) -> None:
        if is_frozen():
            self._task.stop()
            raise InterruptedError("the member is about to exit")
        self._note_committed()

    def _note_committed(self) -> None:
        if stored := libdqlite.stored():
            self.base.note_committed(stored)

    def _step(self) -> float:
        self._step_begun = time.monotonic()
        with self.lock:
            before, self._state = self._state, None  # a step that fails is repeated
            state = self._log_state()
            is_same = state is not None and state == before
            if is_same and self._is_resting:
                if not self._history.is_empty:
                    self._history.make_room()
                is_busy = False
            else:
                is_busy = self._follow()
            self._serve_others()
            self._state, self._is_resting = None if is_busy else state, is_same
        self.trouble = self.damage = ""
        return 0.0 if is_busy else PAUSE

    def _log_state(self) -> object:
        """Return all that a step depends on, without listing a folder; None if time matters."""
        if self._is_urgent or libdqlite.held() or libdqlite.has_loans():
            return None
        removal = libdqlite.removed_bytes(), time.monotonic() < self._closed_at + CLOSING
        entries = libdqlite.committed(), libdqlite.stored(), libdqlite.settled()
        return entries, libdqlite.last_part(), removal, [*map(_changed_at, self._watched)]

    def _note_failure(self, error: Exception) -> float:
        self.damage = error.message if isinstance(error, NodeStartError) else ""
        self.trouble = f"it cannot checkpoint its log to its database files: {error}"
        return min(max(PAUSE, time.monotonic() - self._step_begun), LONGEST_PAUSE)

    def _follow(self) -> bool:
        """Do one step; whether there may be more to do at once."""
        committed = libdqlite.committed()
        if self.base.adopt_snapshot(committed):
            _log.info("member %s has installed the databases of a snapshot", self._address)
        is_quiet, self._committed = committed == self._committed, committed
        # What is applied now need not be at the next start, nor by a member that copies the files.
        is_urgent = self._is_urgent = self._hasten_parts()
        is_busy = self.base.follow(committed, lag=0 if is_quiet or is_urgent else None)
        self._during_step()
        update_manifest(self.directory, renames_state=is_busy)
        libdqlite.keep_log(self.base.kept_log)
        self.base.drop_segments(self._held())
        self._hasten_removals()
        return is_busy

    def _held(self) -> int | None:
        """Return the entry from which on others need the log, if the disk has room."""
        held = min(filter(None, (libdqlite.held(), self._lent())), default=None)
        return held if held and disk_space(self.directory, self._min_free).is_enough else None

    def _lent(self) -> int | None:
        """Return the first entry that stays for those who copy the files; None if nobody does.

        They get what the base still lacks, which is much after an import, and as much again as the
        databases have. A reader that falls further behind the base would never finish.
        """
        if not libdqlite.has_loans():
            return None
        room = max(self.base.size, min(LOAN_FACTOR * self.base.kept_log, MAX_HELD))
        saved = self.base.mark.index
        for segment in reversed(closed_segments(self.directory)):
            room -= segment.weight if segment.last <= saved else 0
            if room <= 0:
                return segment.first
        return 1

    def _hasten_parts(self) -> bool:
        """Whether a large transaction has ended that the base lacks; its segment is closed then.

        It takes room in the overflow, and members without parts can only begin behind it.
        """
        mark, settled, now = self.base.mark.index, libdqlite.settled(), time.monotonic()
        libdqlite.note_base(mark)
        # The base also has to see the entry at which a transaction was abandoned.
        ends = (libdqlite.last_part(), self.base.awaited)
        last = max((each for each in ends if mark < each <= settled), default=0)
        if not last:
            return False
        is_open = all(each.last < last for each in closed_segments(self.directory))
        if is_open and now >= self._closed_at + CLOSING:
            libdqlite.close_segment()
            self._closed_at = now
        return True

    def _hasten_removals(self) -> None:
        """Have the open segment closed if a database was removed, so that the base follows it."""
        removed, now = libdqlite.removed_bytes(), time.monotonic()
        if removed == self._removed or now < self._closed_at + CLOSING:
            return
        if removed >= self._removed + LARGE or len(closed_segments(self.directory)) < MAX_SEGMENTS:
            libdqlite.close_segment()
            self._removed, self._closed_at = removed, now

    def _serve_others(self) -> None:
        """Write a snapshot when a member of another program needs one, and remove it later."""
        if libdqlite.wants_snapshot():
            while self.base.follow(libdqlite.settled(), lag=0):
                pass
            libdqlite.offer_snapshot(self.base.write_snapshot())
            self._offered_until = time.monotonic() + OFFERED
            _log.info("member %s has written a snapshot for a member that needs one", self._address)
        elif self._offered_until and time.monotonic() > self._offered_until:
            libdqlite.offer_snapshot(0)
            if time.monotonic() > self._offered_until + WITHDRAWN:
                self._offered_until = 0.0
                remove_snapshots(self.directory)


def _changed_at(path: str) -> int | None:
    try:
        return os.stat(path).st_ctime_ns
    except FileNotFoundError:
        return None
