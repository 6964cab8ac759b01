"""Forwards a member's standard error to this program's logging."""

from __future__ import annotations

import logging
import os
from collections import deque

from dqlite_dbapi.util.data_directory import member_folder
from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.control.stop_at_exit import UnreadLog

LAST_LINES = 40  #: lines of standard error that a NodeCrashed holds
MAX_LINE_LENGTH = 2000

_log = get_logger("dqlite_node")


class MemberLog:
    """Follows the file that is a member's standard error, which the member truncates at times."""

    def __init__(self, descriptor: int, directory: str, offset: int = 0) -> None:
        """Own `descriptor`, the log of the member in `directory`; begin at the byte `offset`."""
        self.last_lines: deque[str] = deque(maxlen=LAST_LINES)
        self._unread = UnreadLog(descriptor, offset, _log)
        self._directory = directory

    def forward(self, name: str, *, is_last: bool = False) -> None:
        """Log the new lines as those of the member `name`. `is_last`: close the file then."""
        unread = self._unread
        unread.member = f"member {name}"
        unread.folder = str(member_folder(self._directory))
        unread.level = max(logging.WARNING, _log.getEffectiveLevel(), _log.manager.disable + 1)

        if os.fstat(unread.descriptor).st_size < unread.offset:  # the member has truncated it
            unread.offset = 0
        while chunk := os.pread(unread.descriptor, MAX_LINE_LENGTH, unread.offset):
            line, end, _ = chunk.partition(b"\n")
            if not (end or is_last or len(line) == MAX_LINE_LENGTH):
                break
            level, text = unread.parse(line)
            self.last_lines.append(text)
            _log.log(level or logging.INFO, "%s", unread.with_name(text))
            unread.offset += len(line + end)  # only now: the program's exit may end this thread

        if is_last:
            unread.close()
