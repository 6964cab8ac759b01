"""Measures the memory that Python code allocates: at its peak, and what it leaks."""

from __future__ import annotations

import gc
import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from unittest.mock import patch


@contextmanager
def _traced() -> Iterator[None]:
    """Trace allocations, and intern no strings meanwhile.

    `pathlib` interns each part of a path. Now and then, that makes Python allocate its table of
    interned strings anew, which takes megabytes in a process that has collected all tests.
    """
    with patch("sys.intern", str):
        tracemalloc.start()
        try:
            yield
        finally:
            tracemalloc.stop()


@contextmanager
def allocates_less_than(limit: float) -> Iterator[None]:
    """Fail if the block holds `limit` bytes or more at any moment."""
    with _traced():
        yield
        _, peak = tracemalloc.get_traced_memory()
    assert peak < limit, f"{peak} bytes were allocated at once"


def growth(work: Callable[[], object], *, first: int, then: int) -> int:
    """Run `work` `first` times; return the bytes that it keeps when it runs `then` times more.

    That is the lesser of two measurements: a leak is in both, another thread's buffer is not.
    """
    for _ in range(first):
        work()
    return min(_kept(work, then) for _ in range(2))


def _kept(work: Callable[[], object], times: int) -> int:
    gc.collect()
    with _traced():
        for _ in range(times):
            work()
        gc.collect()
        return tracemalloc.get_traced_memory()[0]
