"""Compares the base of a running member with its checksums, slowly, and has damage mended."""

from __future__ import annotations

import logging
import os
import random
import threading
import time
from collections.abc import Callable, Iterator

from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.binding import libdqlite
from dqlite_node.cluster.replica.page_repair import Healer
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.checkpoint.checkpointer import BaseKeeper
from dqlite_node.data.checkpoint.page_check import STRETCH, StoredDatabase
from dqlite_node.periodic import PeriodicTask

TICK = 0.25  #: seconds for each stretch, which makes 4 MB a second
MIN_PAGES = STRETCH // 8  #: pages that a database counts for, however small it is
#: The rest after a round: so many times as long as that has taken, within these bounds in seconds.
REST, SHORTEST_REST, LONGEST_REST = 20, 30.0, 86_400.0
FIRST_REST = 5.0  #: seconds, in which a member that has started has other things to do

_log = get_logger("dqlite_node")


class Scrubber:
    """Works in a thread of its own, while `is_running` says that libdqlite runs.

    It reads without the lock of the `BaseKeeper`, so the base never waits for it. Only what seems
    damaged is compared again under that lock. A round that a comparison of the members' copies
    has asked for runs without pauses.
    """

    def __init__(
        self,
        keeper: BaseKeeper,
        healer: Healer,
        is_running: Callable[[], bool],
        stopping: threading.Event,
    ) -> None:
        self._lock = keeper.lock
        self._base = Base(keeper.directory)
        self._healer = healer
        self._is_running = is_running
        self._round: Iterator[tuple[StoredDatabase, int, int]] | None = None
        self._begun = 0.0  # monotonic, as the next one
        self._next_round = time.monotonic() + FIRST_REST
        self._requested = self._answered = 0  # the numbers of such requests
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
        if self._answered == self._requested < requested:
            self._requested, self._round, self._next_round = requested, None, 0.0
        try:
            self.tick(time.monotonic())
        except OSError:
            self._requested = self._answered  # the round has left pages out, so it begins again
            raise
        if self._round is None:
            self._answered = self._requested
        libdqlite.note_scrub(self._answered, is_damaged=bool(self._healer.trouble))
        return TICK if self._answered == requested else 0.0

    def tick(self, now: float) -> None:
        """Compare what a copy has stumbled over and the next stretch, and mend what is known."""
        if suspect := libdqlite.take_suspect():
            place, page = suspect
            for name in self._base.mark.databases[place : place + 1]:
                if self._confirm(name, [page]):
                    self._next_round = now  # damage seldom comes alone
        if self._round is None and now >= self._next_round:
            self._round, self._begun = self._stretches(), now
        if self._round is not None and not self._compare_next(self._round):
            rest = min(max(SHORTEST_REST, REST * (now - self._begun)), LONGEST_REST)
            self._round, self._next_round = None, now + rest
        if self._healer.trouble:
            with self._lock:
                self._mend()

    def _mend(self) -> None:
        if not self._healer.is_alone and (lost := self._healer.lost_file()):
            # The store may still have the lost file open, and would not see a new one.
            _log.error("%s", lost)
            os._exit(os.EX_IOERR)
        self._healer.mend()

    def _compare_next(self, stretches: Iterator[tuple[StoredDatabase, int, int]]) -> bool:
        """Do the work of one tick; whether the round goes on."""
        left = STRETCH
        for file, first, count in stretches:
            if damage := file.compare(first, count):
                self._confirm(file.name, list(damage.pages))
            left -= max(count, MIN_PAGES)
            if left <= 0:
                return True
        return False

    def _confirm(self, database: str, pages: list[int]) -> bool:
        with self._lock:
            return self._healer.confirm(database, pages)

    def _stretches(self) -> Iterator[tuple[StoredDatabase, int, int]]:
        """Yield file, first page and count; in no fixed order, or restarts would spare the end."""
        places = list(self._base.mark.places.items())
        random.shuffle(places)
        for name, place in places:
            file = StoredDatabase(self._base.folder / str(place), name)
            total = file.page_count()
            firsts = range(1, total + 1, STRETCH)
            start = random.randrange(len(firsts))  # noqa: S311
            for first in (*firsts[start:], *firsts[:start]):
                yield file, first, min(STRETCH, total + 1 - first)
