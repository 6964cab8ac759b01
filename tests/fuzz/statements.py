"""The classifier against SQLite: what may never be believed of a statement."""

from __future__ import annotations

from collections.abc import Iterator

from dqlite_dbapi.errors import DataError, ProgrammingError
from dqlite_dbapi.sql import Kind, Statement, classify, split
from tests.fuzz.fragments import SCHEMA
from tests.fuzz.sqlparser import SAVEPOINT, TRANSACTION, Compiled, SQLite

_TRANSACTIONS = {"BEGIN": Kind.BEGIN, "COMMIT": Kind.COMMIT, "ROLLBACK": Kind.ROLLBACK}
_SAVEPOINTS = {"BEGIN": Kind.SAVEPOINT, "RELEASE": Kind.RELEASE, "ROLLBACK": Kind.ROLLBACK_TO}


class Judge:
    """Compares verdicts; a finding is an AssertionError."""

    def __init__(self) -> None:
        self._sqlite = SQLite(SCHEMA)
        self.compiled = 0  #: how many texts SQLite accepted, of those that were judged

    def judge(self, sql: str) -> None:
        """Find out whether the driver misjudges `sql`."""
        if self._sqlite.is_changed:
            self._sqlite.reopen()
        compiled = self._sqlite.compile(sql)
        self.compiled += compiled is not None
        try:
            statement = classify(sql)
        except DataError:
            return
        except ProgrammingError:
            if compiled is not None:
                rest = self._sqlite.compile(compiled.tail)
                assert rest is not None or len(split(sql)) > 1, f"one statement is refused: {sql!r}"
            return
        sent = self._sqlite.compile(statement.text)
        if compiled is not None:
            assert sent is not None, f"what is sent does not compile any more: {sql!r}"
        if sent is None:
            return
        assert not split(sent.tail), f"a second statement {sent.tail!r} would be sent: {sql!r}"
        assert self._sqlite.compile(sent.tail) is None, f"more than one statement: {sql!r}"
        # Unlike the parser, sqlite3_complete() sees quotes and comments in a name such as $a(').
        if not any(name and name.endswith(")") for name in sent.names):
            assert self._sqlite.is_complete(statement.text + "\n;"), f"not complete: {sql!r}"
        _same_parameters(statement, sent)
        for finding in _misrouted(statement, sent):
            raise AssertionError(f"{finding}: {sql!r}")


def _same_parameters(statement: Statement, sent: Compiled) -> None:
    names = tuple(name and name[1:] for name in sent.names if name is None or name[0] != "?")
    ours = tuple(name for name in statement.names)
    assert statement.slots == len(sent.names), f"{statement.slots} slots: {statement.text!r}"
    named = [name for name in ours if name is not None]
    assert named == [name for name in names if name is not None], f"names: {statement.text!r}"


def _misrouted(statement: Statement, sent: Compiled) -> Iterator[str]:
    # SQLite does not call all PRAGMAs read-only that only ask for a value.
    asks = statement.pragma is not None and statement.returns_rows
    writes = not (sent.is_readonly or sent.is_explain or asks)
    has_rows = sent.columns and statement.verb != "ALTER"  # whose checks only ever raise
    if writes and statement.is_read:
        yield "a write is taken for a read"
    if writes and statement.is_simple:
        yield "a write is taken for a simple SELECT"
    if writes and statement.returns_rows and not sent.columns:
        yield "a write without rows would be sent as a query"
    if has_rows and not statement.returns_rows and (writes or statement.pragma is None):
        yield "what has rows would be sent as a statement without"
    if writes and has_rows and not (statement.returning or statement.pragma is not None):
        yield "RETURNING is overlooked"
    if sent.is_explain:
        return
    for event in sent.events:
        kinds = {TRANSACTION: _TRANSACTIONS, SAVEPOINT: _SAVEPOINTS}.get(event.action)
        if kinds is not None and statement.kind is not kinds[event.first]:
            yield f"{event.first} is taken for {statement.kind}"
        if event.action == SAVEPOINT and statement.target != event.second.lower():
            yield f"savepoint {event.second!r} is taken for {statement.target!r}"
