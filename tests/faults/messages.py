"""Messages of members that fail a trial, also if all rows are right in the end."""

from __future__ import annotations

import logging
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

#: A member has compared copies and found a difference: a false alarm, or one that it then repairs.
ALARM = r"copy differs|copies differ"
#: A member has ended with an exit status. `crashes` excuses that, since a start may fail.
EXIT = r" crashed: exit status| is down, and will be started again"
#: A member has put its data aside. That hides a loss, as long as others have the data.
OLDER_COPY = r"older copy"


class _Matches(logging.Handler):
    def __init__(self, pattern: str, level: int) -> None:
        super().__init__(level)
        self._pattern = pattern
        self.found: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        if re.search(self._pattern, text := record.getMessage()):
            self.found.append(text)


@contextmanager
def logged(pattern: str, level: int = logging.WARNING) -> Iterator[list[str]]:
    """Give a list that grows with each matching message of this process's members."""
    handler, log = _Matches(pattern, level), logging.getLogger("dqlite_node")
    log.addHandler(handler)
    try:
        yield handler.found
    finally:
        log.removeHandler(handler)


@contextmanager
def log_file(path: Path) -> Iterator[None]:
    """Keep what the members' hosts say in a file."""
    handler = logging.FileHandler(path, "w", delay=True)
    handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(message)s"))
    root = logging.getLogger()
    before = root.level
    root.addHandler(handler)
    root.setLevel(logging.INFO)
    try:
        yield
    finally:
        root.setLevel(before)
        root.removeHandler(handler)
        handler.close()
