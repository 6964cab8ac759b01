"""Notices each crash of a member, also where a new start or a close hides it from `Node.crash`."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager

GAVE_UP = "Raft has ended"  #: where it is the disk's fault, this is no crash


class _Crashes(logging.Handler):
    """Keeps what is logged about members that a signal has ended, but for SIGKILL of others.

    A process that cannot start has an exit status, and may be logged as well.
    """

    def __init__(self) -> None:
        super().__init__(logging.ERROR)
        self.found: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        text = record.getMessage()
        excused = (" crashed: Killed", " crashed: exit status")
        has_crashed = " crashed: " in text and not any(each in text for each in excused)
        if has_crashed or GAVE_UP in text:
            self.found.append(text)


@contextmanager
def crashes() -> Iterator[list[str]]:
    """Give a list that grows with each crash of a member that this process hosts.

    An abort while a member stops is not in it: `stop` and `close` raise NodeStopError for that.
    """
    handler = _Crashes()
    log = logging.getLogger("dqlite_node")
    log.addHandler(handler)
    try:
        yield handler.found
    finally:
        log.removeHandler(handler)
