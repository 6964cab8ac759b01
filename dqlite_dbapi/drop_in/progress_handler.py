"""Emulates `set_progress_handler` on a cluster, so that programs can cancel long statements.

SQLite calls the handler every N instructions, but those run in a member. So here it is called
before each statement, and then every few milliseconds from a thread until the result arrives.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from dqlite_dbapi.errors import STATEMENT_ENDED, OperationalError

_POLL_INTERVAL = 0.02  #: seconds
#: The error text of `sqlite3`, which programs compare.
INTERRUPTED = "interrupted"


@contextmanager
def calling_handler(handler: Callable[[], object], cancel: Callable[[], None]) -> Iterator[None]:
    """Call `handler` while this thread runs a statement, and `cancel` if it returns true."""
    done = threading.Event()

    def watch() -> None:
        while not done.wait(_POLL_INTERVAL):
            if _wants_cancel(handler):
                cancel()
                return

    if _wants_cancel(handler):
        raise OperationalError(INTERRUPTED, code=STATEMENT_ENDED)

    thread = threading.Thread(target=watch, name="dqlite-progress", daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()  # so that it does not end the next statement


def _wants_cancel(handler: Callable[[], object]) -> bool:
    """Whether the handler wants the statement to end: also if it fails, as in `sqlite3`."""
    try:
        return bool(handler())
    except Exception:
        return True
