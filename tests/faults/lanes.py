"""Runs the parts of a trial side by side."""

from __future__ import annotations

import multiprocessing
import signal
import sys
from collections.abc import Callable, Iterable, Iterator


def in_lanes[A, R](run: Callable[[A], R], parts: Iterable[A], lanes: int) -> Iterator[R]:
    """Call `run` for each part, `lanes` at a time; yield the results as they come.

    Each call has a new process, since threads of libraries stay in their network namespace.
    """
    _exit_on_sigterm()
    context = multiprocessing.get_context("spawn")
    with context.Pool(lanes, _exit_on_sigterm, maxtasksperchild=1) as pool:
        yield from pool.imap_unordered(run, parts)
        pool.close()
        pool.join()


def _exit_on_sigterm() -> None:
    """Leave by an exception, so that members are stopped and mounts are removed."""

    def leave(*_: object) -> None:
        signal.signal(signal.SIGTERM, lambda *_: None)  # a second one would interrupt that
        sys.exit(1)

    signal.signal(signal.SIGTERM, leave)
