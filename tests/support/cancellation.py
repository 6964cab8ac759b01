"""What a cancelled task has raised, on each version of Python."""

from __future__ import annotations

import sys


def raised_in_task(error: BaseException) -> BaseException | None:
    """Return the task's own `CancelledError`. In Python 3.10, `await task` raises a new one."""
    return error if sys.version_info >= (3, 11) else error.__context__
