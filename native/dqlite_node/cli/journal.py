"""Gives the service's messages their priority, if standard error goes to systemd's journal."""

from __future__ import annotations

import logging
import os
import textwrap

#: syslog's priority for each level from that one up; 7 is for debugging.
_PRIORITIES = {logging.CRITICAL: 2, logging.ERROR: 3, logging.WARNING: 4, logging.INFO: 6, 0: 7}


class JournalFormatter(logging.Formatter):
    """Formats records for standard error."""

    def format(self, record: logging.LogRecord) -> str:
        """Return the record's text, with its priority if the journal reads it."""
        return with_priority(super().format(record), record.levelno)


def with_priority(text: str, level: int) -> str:
    """Prefix each line with the priority of a logging level, such as `<4>`, for the journal."""
    if not _is_journal():
        return text
    priority = next(number for least, number in _PRIORITIES.items() if level >= least)
    return textwrap.indent(text, f"<{priority}>")


def _is_journal() -> bool:
    """Whether standard error goes to the journal.

    JOURNAL_STREAM alone does not prove that: a process with redirected output inherits it too.
    """
    try:
        stream = os.fstat(2)
    except OSError:
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{stream.st_dev}:{stream.st_ino}"
