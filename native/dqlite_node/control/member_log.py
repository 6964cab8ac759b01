"""Passes what a member writes to its standard error on to this program's logging."""

from __future__ import annotations

import logging
import os
from collections import deque

from dqlite_dbapi.util.escaping import get_logger
from dqlite_dbapi.util.layout import member_folder
from dqlite_node.pinning import with_real_path

LAST_LINES = 40  #: lines of standard error that a NodeCrashed holds
LINE_LENGTH = 2000

_log = get_logger("dqlite_node")


class MemberLog:
    """One reader of the file that is a member's standard error; the member empties it at times."""

    def __init__(self, descriptor: int, directory: str, offset: int = 0) -> None:
        """Own `descriptor`, the log of the member in `directory`; begin at the byte `offset`."""
        self.last_lines: deque[str] = deque(maxlen=LAST_LINES)
        self._descriptor, self._offset = descriptor, offset
        self._directory = directory

    def forward(self, name: str, *, is_last: bool = False) -> None:
        """Log the new lines as those of the member `name`. `is_last`: close the file then."""
        if os.fstat(self._descriptor).st_size < self._offset:
            self._offset = 0
        while chunk := os.pread(self._descriptor, LINE_LENGTH, self._offset):
            line, end, _ = chunk.partition(b"\n")
            if not (end or is_last or len(line) == LINE_LENGTH):
                break
            self._offset += len(line + end)
            self._log_line(f"member {name}", line.decode(errors="replace").rstrip())
        if is_last:
            os.close(self._descriptor)

    def _log_line(self, member: str, line: str) -> None:
        mark, _, text = line.partition(">")
        if mark.startswith("<") and mark[1:].isdecimal():
            level = int(mark[1:])
        else:
            level, text = logging.INFO, line
        text = with_real_path(text, str(member_folder(self._directory)))
        self.last_lines.append(text)
        is_named = text.startswith((member, "member @"))
        _log.log(level, "%s", text if is_named else f"{member}: {text}")
