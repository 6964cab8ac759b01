"""Goes through a script for `sql` and `shell`, and sends consecutive INSERTs in few requests."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

from dqlite_dbapi import Connection, Error
from dqlite_dbapi.cli.progress import showing_commits
from dqlite_dbapi.core.batch.script import Script
from dqlite_dbapi.errors import SQLITE_ERROR
from dqlite_dbapi.sql import Line, classify
from dqlite_dbapi.sql.script import inserts_one_row
from dqlite_dbapi.sql.statement import lookup

_INSERT = re.compile(r"(?:insert|replace)\b", re.IGNORECASE)
_MAX_STATEMENTS = 1000  #: that are read ahead
_MAX_TEXT = 1 << 20  #: their characters
_MIN_STATEMENTS = 4  #: fewer would save no request
#: A statement with such an error has not run. By itself, it gets the right message and hint.
_CLEARER_ALONE = ('near ";"', "no such table")
#: Finds conflict clauses and triggers with which an INSERT may succeed without changing a row.
_MAY_SKIP_ROWS = lookup(
    "SELECT 1 FROM sqlite_master WHERE sql LIKE '%conflict%ignore%'"
    " OR sql LIKE '%raise%ignore%' OR sql LIKE '%instead%insert%' LIMIT 1"
)


class Step(NamedTuple):
    """A statement or a command of a script."""

    line: Line
    committed: int  #: how many of those before it are committed
    is_in_transaction: bool  #: before it
    is_sent: bool = False
    error: Error | None = None

    def has_run(self) -> bool:
        """Return False if the caller has to run the statement. Raises its error if it failed."""
        if self.error is not None:
            raise self.error
        return self.is_sent


def steps(
    lines: Iterable[Line], connection: Callable[[], Connection[Any] | None], *, shows_counts: bool
) -> Iterator[Step]:
    """Yield a step for each of `lines`. The caller must stop at the first error.

    `connection` returns the current one, since a command may open another. `shows_counts`: the
    caller prints how many rows each statement has changed. Each step that `has_run` has then
    changed exactly one.
    """
    done = committed = 0
    for group in _groups(lines, shows_counts):
        position = 0
        while position < len(group):
            current = connection()
            is_open = current is not None and current.in_transaction
            if not is_open:
                committed = done

            # The first INSERT goes alone: it takes the write lock, after a BEGIN if one is due.
            is_due = position == 1 and len(group) >= _MIN_STATEMENTS
            if is_due and current is not None:
                sent, error = _send(current, group[1:], done, shows_counts)
                for line in group[1 : 1 + sent]:
                    yield Step(line, committed, is_open, is_sent=True)
                    done += 1
                    committed = committed if is_open else done
                position += sent
                if error is not None:
                    yield Step(group[position], committed, is_open, is_sent=True, error=error)
                    return
                if position == len(group):
                    break

            yield Step(group[position], committed, is_open)
            position += 1
            done += 1


def _groups(lines: Iterable[Line], shows_counts: bool) -> Iterator[list[Line]]:
    """Yield consecutive INSERTs that can share a request together, and all else alone."""
    group: list[Line] = []
    size = 0
    try:
        for line in lines:
            sql = line.statement
            fits = _is_plain_insert(sql) and (not shows_counts or inserts_one_row(sql))
            size += len(sql)
            if group and not (fits and size <= _MAX_TEXT and len(group) < _MAX_STATEMENTS):
                yield group
                group, size = [], len(sql)
            if fits:
                group.append(line)
            else:
                size = 0
                yield [line]
    except Error:  # a line cannot be read; those before it still run
        yield group
        raise
    yield group


def _is_plain_insert(sql: str) -> bool:
    """Whether a statement is an INSERT that returns no rows, and that only has to be sent."""
    if len(sql) > _MAX_TEXT or not _INSERT.match(sql) or sql.endswith("\\G"):
        return False
    lowered = sql.lower()
    signs = ("?", ":", "@", "$", "#", "returning", "'localtime'", "'utc'")
    if not any(map(lowered.__contains__, signs)):  # much faster than `classify`
        return True
    try:
        statement = classify(sql)
    except Error:
        return False
    return not (statement.slots or statement.returning or statement.uses_zone)


def _may_send_together(connection: Connection[Any], shows_counts: bool) -> bool:
    executor = connection.executor
    if executor.options.slow_query is not None:  # which times each statement
        return False
    if not shows_counts:
        return True

    # A member reports only the sum of the changed rows, so the schema has to tell the counts. And
    # outside a transaction, Ctrl-C would leave rows committed whose counts were not printed.
    if not connection.in_transaction or executor.has_temp_schema:
        return False
    return not connection._run(executor.query_all(_MAY_SKIP_ROWS))


def _send(
    connection: Connection[Any], lines: list[Line], before: int, shows_counts: bool
) -> tuple[int, Error | None]:
    """Run INSERTs together if possible. Return how many have succeeded, and the next one's error.

    `before`: the number of statements that precede them in the script.
    """
    script = Script(connection.executor, [line.statement for line in lines], before)
    try:
        if _may_send_together(connection, shows_counts):
            with showing_commits(connection):
                connection._run(script.run())
    except Error as error:
        must_repeat = error.code == SQLITE_ERROR and error.message.startswith(_CLEARER_ALONE)
        return script.done, None if must_repeat else error
    return script.done, None
