"""Counts the lost answers to commits that the driver found out about, by token or by receipt."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from dqlite_dbapi import retry
from dqlite_dbapi.aio import retry as aio_retry
from dqlite_dbapi.core import exactly_once as token
from dqlite_dbapi.core.commit_outcome import OutcomeTracker
from dqlite_dbapi.protocol.receipts import Status

_counter: ContextVar[Counter[bool] | None] = ContextVar("settlements", default=None)
_settle, _find_outcome = token.resolve, OutcomeTracker._find_outcome


def _count(*, was_applied: bool) -> None:
    counter = _counter.get()
    if counter is not None:
        counter[was_applied] += 1


def _by_token(*args: Any) -> Any:
    was_applied = yield from _settle(*args)
    _count(was_applied=was_applied)
    return was_applied


def _by_receipt(*args: Any) -> Any:
    leader, outcome = yield from _find_outcome(*args)
    if outcome.status != Status.UNKNOWN:
        _count(was_applied=outcome.status not in (Status.NOT_APPLIED, Status.TERMINATED))
    return leader, outcome


for _module in (token, retry, aio_retry):
    _module.resolve = _by_token  # type: ignore[attr-defined]
OutcomeTracker._find_outcome = _by_receipt  # type: ignore[method-assign]


@contextmanager
def settlements(counter: Counter[bool]) -> Iterator[None]:
    """Count into `counter` what this thread, or this task, finds out: whether it was applied."""
    before = _counter.set(counter)
    try:
        yield
    finally:
        _counter.reset(before)
