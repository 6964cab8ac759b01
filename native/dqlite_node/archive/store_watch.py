"""Lets a member that stops wait for its archive as long as the store answers."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from itertools import islice

from dqlite_node.archive.bucket import MIN_RATE
from dqlite_node.archive.objects import Objects
from dqlite_node.archive.store import Store
from dqlite_node.settings import Settings

STALL_TIMEOUT = 15.0  #: seconds without an answer, after which a stop gives up
POLL = 0.25  #: seconds
_REMOVE_BATCH = 1000  #: names, so that a long removal shows progress


class StoreWatch:
    """Notes when the store has last answered one background job."""

    def __init__(self) -> None:
        self.is_silent = False  #: a wait has timed out, and there was no answer since
        self._answered_at = 0.0  # monotonic
        self._sent_by = 0.0  # when the slowest link has sent the running upload (monotonic)

    def open(self, settings: Settings, may_wait: Callable[[], bool] | None = None) -> Objects:
        """Open a member's archive, so that its answers are noted. `may_wait`: see `open_store`.

        Raises ArchiveError if the store cannot be opened, or the key cannot be used.
        """
        return Objects(
            str(settings.archive),
            settings.archive_key,
            settings.peer_timeout,
            lambda store: _WatchedStore(store, self),
            may_wait,
        )

    def note[T](self, answer: T) -> T:
        """Note an answer of the store, and return it."""
        self._answered_at = time.monotonic()
        self.is_silent = False
        return answer

    @contextmanager
    def uploading(self, size: int) -> Iterator[None]:
        """Allow for the time that `size` bytes take at `MIN_RATE`: no store reports progress."""
        self._sent_by = time.monotonic() + size / MIN_RATE
        try:
            yield
        finally:
            self._sent_by = 0.0

    def wait(
        self,
        is_done: Callable[[float], bool],
        keep_alive: Callable[[], None],
        gives_up: Callable[[], bool] = lambda: False,
    ) -> bool:
        """Wait for the job.

        A silence costs that time only once. `is_done` may block for the seconds that it gets.
        `keep_alive` is called several times a second, to restart the time limits of the stop.
        Returns False if the store is silent for `STALL_TIMEOUT`, or if `gives_up` returns True.
        """
        began = time.monotonic()
        while True:
            keep_alive()
            if is_done(POLL):
                return True
            if time.monotonic() > max(began, self._sent_by, self._answered_at) + STALL_TIMEOUT:
                self.is_silent = True
            if self.is_silent or gives_up():
                return False


class _WatchedStore:
    """Implements `Store` by another one."""

    def __init__(self, store: Store, watch: StoreWatch) -> None:
        self._store = store
        self._watch = watch

    def create(self, name: str, content: bytes) -> bool:
        with self._watch.uploading(len(content)):
            return self._watch.note(self._store.create(name, content))

    def read(self, name: str) -> bytes | None:
        return self._watch.note(self._store.read(name))

    def names(self, prefix: str, after: str = "", limit: int | None = None) -> list[str]:
        return self._watch.note(self._store.names(prefix, after, limit))

    def sizes(self, prefix: str, after: str, limit: int) -> dict[str, int]:
        return self._watch.note(self._store.sizes(prefix, after, limit))

    def folders(self) -> list[str]:
        return self._watch.note(self._store.folders())

    def remove(self, names: Iterable[str]) -> None:
        remaining = iter(names)
        while batch := list(islice(remaining, _REMOVE_BATCH)):
            self._store.remove(batch)
            self._watch.note(None)
