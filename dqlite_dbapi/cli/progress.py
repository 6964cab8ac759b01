"""Progress bars, on stderr."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from importlib.util import find_spec
from typing import Any

from dqlite_dbapi import Connection, LargeCommit
from dqlite_dbapi.util.escaping import printable


@contextmanager
def progress(title: str, unit: str, *, stays: bool = True) -> Iterator[Callable[..., None]]:
    """Show a progress bar if stderr is a terminal.

    Call the function with (done, total), and if need be with another title.

    `unit`: `bytes` or `rows`. `stays`: the bar is left on the screen. Without rich there is no bar.
    """
    if not sys.stderr.isatty() or not find_spec("rich"):
        yield lambda done, total, title=title: None
        return

    from rich import progress
    from rich.console import Console

    amount = progress.DownloadColumn() if unit == "bytes" else progress.MofNCompleteColumn()
    text = progress.TextColumn("{task.description}", markup=False)
    columns = (text, progress.BarColumn(), amount, progress.TimeRemainingColumn())
    with progress.Progress(*columns, console=Console(stderr=True), transient=not stays) as bar:
        task = bar.add_task(printable(title), total=None)
        yield lambda done, total, title=title: bar.update(
            task, completed=done, total=total, description=printable(title)
        )


@contextmanager
def showing_commits(connection: Connection[Any]) -> Iterator[None]:
    """Show a bar for a COMMIT in the block that takes more than a second, if it is a large one."""
    with ExitStack() as stack:
        report: Callable[..., None] | None = None

        def show(commit: LargeCommit) -> None:
            nonlocal report
            if report is None:
                report = stack.enter_context(progress("commit", "bytes", stays=False))
            report(commit.sent, commit.size)

        connection.executor.on_progress = show if sys.stderr.isatty() else None
        try:
            yield
        finally:
            connection.executor.on_progress = None
