"""Slowly checks a running member's database files against their checksums, and repairs damage."""

from __future__ import annotations

import logging
import os
import random
import threading
import time
from collections.abc import Callable, Iterator

from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.binding import libdqlite
from dqlite_node.cluster.replica.page_repair import PageRepairer
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.checkpoint.checkpointer import Checkpointer
from dqlite_node.data.checkpoint.page_check import RANGE_PAGES, StoredDatabase
from dqlite_node.periodic import PeriodicTask

TICK = 0.25  #: seconds for each range of pages, which makes 4 MB a second
MIN_PAGES = RANGE_PAGES // 8  #: pages that a database counts for, however small it is
PAUSE_FACTOR = 20  #: the pause after a round is this multiple of its duration
MIN_PAUSE = 30.0  #: seconds
MAX_PAUSE = 86_400.0  #: seconds
FIRST_PAUSE = 5.0  #: seconds; a member that has just started has more urgent work

_log = get_logger("dqlite_node")


class Scrubber:
    """Runs in a thread of its own, while `is_running` reports that libdqlite runs.

    It reads without the checkpointer's lock, so checkpoints never wait for it. Only pages that seem
    damaged are checked again under that lock. A round that was requested by a comparison of the
    members' copies runs without pauses.
    """

    def __init__(
        self,
        checkpointer: Checkpointer,
        repairer: PageRepairer,
        is_running: Callable[[], bool],
        stopping: threading.Event,
    ) -> None:
        self._lock = checkpointer.lock
        self._base = Base(checkpointer.directory)
        self._repairer = repairer
        self._is_running = is_running

        self._round: Iterator[tuple[StoredDatabase, int, int]] | None = None
        self._started = 0.0  # monotonic, like `_next_round`
        self._next_round = time.monotonic() + FIRST_PAUSE
        # Sequence numbers of requested rounds.
        self._requested = 0
        self._answered = 0

        self._task = PeriodicTask(
            "scrubber",
            self._step,
            lambda _: TICK,
            log_prefix=f"the files in {self._base.folder} cannot be compared",
            log_level=logging.WARNING,
            stopping=stopping,
        )

    def start(self) -> None:
        """Begin the rounds."""
        self._task.start(TICK)

    def _step(self) -> float:
        if not self._is_running():
            return TICK

        requested = libdqlite.requested_scrubs()
        # A new request starts the round again, unless that round serves an earlier request.
        if self._answered == self._requested < requested:
            self._requested = requested
            self._round = None
            self._next_round = 0.0

        try:
            self.tick(time.monotonic())
        except OSError:
            self._requested = self._answered  # the round has left pages out, so it begins again
            raise

        if self._round is None:
            self._answered = self._requested
        libdqlite.note_scrub(self._answered, is_damaged=bool(self._repairer.trouble))
        return TICK if self._answered == requested else 0.0

    def tick(self, now: float) -> None:
        """Check a page that failed during a copy, and the next range; repair known damage."""
        if suspect := libdqlite.take_suspect():
            number, page = suspect
            for name in self._base.checkpoint.databases[number : number + 1]:
                if self._confirm(name, [page]):
                    self._next_round = now  # damage seldom comes alone

        if self._round is None and now >= self._next_round:
            self._round = self._page_ranges()
            self._started = now
        if self._round is not None and not self._compare_next(self._round):
            pause = min(max(MIN_PAUSE, PAUSE_FACTOR * (now - self._started)), MAX_PAUSE)
            self._round = None
            self._next_round = now + pause

        if self._repairer.trouble:
            with self._lock:
                self._repair()

    def _repair(self) -> None:
        if not self._repairer.is_alone and (lost := self._repairer.lost_file()):
            # The store may still have the lost file open, and would not see a new one.
            _log.error("%s", lost)
            os._exit(os.EX_IOERR)
        self._repairer.repair()

    def _compare_next(self, ranges: Iterator[tuple[StoredDatabase, int, int]]) -> bool:
        """Check one tick's worth of pages; return whether the round continues."""
        left = RANGE_PAGES
        for file, first, count in ranges:
            if damage := file.compare(first, count):
                self._confirm(file.name, list(damage.pages))
            left -= max(count, MIN_PAGES)
            if left <= 0:
                return True
        return False

    def _confirm(self, database: str, pages: list[int]) -> bool:
        with self._lock:
            return self._repairer.confirm(database, pages)

    def _page_ranges(self) -> Iterator[tuple[StoredDatabase, int, int]]:
        """Yield file, first page and count, shuffled so that restarts do not starve the end."""
        file_numbers = list(self._base.checkpoint.file_numbers.items())
        random.shuffle(file_numbers)
        for name, number in file_numbers:
            file = StoredDatabase(self._base.folder / str(number), name)
            total = file.page_count()
            firsts = range(1, total + 1, RANGE_PAGES)
            start = random.randrange(len(firsts))  # noqa: S311
            for first in (*firsts[start:], *firsts[:start]):
                yield file, first, min(RANGE_PAGES, total + 1 - first)
