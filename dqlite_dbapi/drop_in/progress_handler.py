"""What `set_progress_handler` does on a database of a cluster: end statements that take too long.

SQLite calls the handler after so many of its steps. Those are done in a member, so it is called
before each statement, and then every few milliseconds by a thread, until the result is there.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from dqlite_dbapi.errors import STATEMENT_ENDED, OperationalError

_PAUSE = 0.02  #: seconds
#: What `sqlite3` says; programs compare it.
INTERRUPTED = "interrupted"


@contextmanager
def watched(handler: Callable[[], object], cancel: Callable[[], None]) -> Iterator[None]:
    """Call `handler` during a statement of this thread; `cancel` ends that if it returns true."""
    done = threading.Event()

    def watch() -> None:
        while not done.wait(_PAUSE):
            if _ends(handler):
                cancel()
                return

    if _ends(handler):
        raise OperationalError(INTERRUPTED, code=STATEMENT_ENDED)
    thread = threading.Thread(target=watch, name="dqlite-progress", daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()  # so that it does not end the next statement


def _ends(handler: Callable[[], object]) -> bool:
    """Whether the handler wants the statement to end: also if it fails, as in `sqlite3`."""
    try:
        return bool(handler())
    except Exception:
        return True
