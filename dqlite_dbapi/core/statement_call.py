"""Holds what the attempts to run one statement have in common."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from dqlite_dbapi.core.rows import Reply
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.sql import Statement

#: Sends a statement with its parameters, and reads the response.
Send = Callable[[Statement, Sequence[object]], Flow[Reply]]


@dataclass(slots=True)
class StatementCall:
    """One call of `Executor.execute`, which may send its statement several times."""

    statement: Statement
    params: Sequence[object]
    started: float  #: monotonic time from which its `timeout` counts
    begins: bool = False  #: whether a transaction is begun for the statement

    # These describe the latest attempt.
    #: Whether it makes work durable, so that a lost response leaves the outcome unknown.
    commits: bool = False
    #: Whether its session broke without an answer, in a transaction or while waiting to begin one.
    #: An operator may then have terminated it.
    had_work: bool = False
