"""The connection of the shell, in the form that litecli expects."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterable, Iterator
from typing import Any

import click
from litecli.packages.special.main import COMMANDS, parse_special_command
from litecli.sqlexecute import SQLExecute

import dqlite_dbapi
from dqlite_dbapi import Client, Connection, Error, Options, ProgrammingError, parse_options
from dqlite_dbapi.cli.progress import showing_commits
from dqlite_dbapi.cli.script_steps import Step, steps
from dqlite_dbapi.sql import Kind, Line, numbered


class ShellSession(SQLExecute):  # type: ignore[misc]
    """Runs litecli's statements and commands on a connection of this driver."""

    def __init__(self, options: Options) -> None:
        self.options = options
        self.conn: Connection[Any] | None = None
        self.streams = False  #: whether rows are returned as they arrive, and no counts
        super().__init__(options.database)

    def connect(self, database: str | None = None) -> None:
        """Reconnect: to another database of the cluster or, given a URL, to another cluster."""
        options = self.options
        if database is not None and "://" in database:
            options = parse_options(database)
        elif database is not None:
            options = parse_options(options, database)

        if self.conn is not None and self.conn.executor.transaction.is_open:
            raise ProgrammingError("a transaction is open", hint="COMMIT or ROLLBACK it first")

        connection = dqlite_dbapi.connect(options, isolation_level=None)
        connection.text_factory = lambda data: data.decode("utf-8", "backslashreplace")
        if sys.stdin.isatty():  # Ctrl-C ends a write that takes too long
            connection.executor.long_kinds |= {Kind.WRITE}

        if self.conn is not None:
            self.conn.close()
        # In one statement: the shell survives Ctrl-C, and these three must agree afterwards.
        self.conn, self.options, self.dbname = connection, options, options.database

    def run(self, statement: str) -> Iterable[tuple[Any, ...]]:
        """Run statements or a command. If an error ends an open transaction, its hint says so."""
        statement = statement.strip()
        # litecli's own way to split SQL takes long for long statements.
        lines = [Line(1, statement)] if _command(statement) else numbered(statement)
        for step in self.steps(lines):
            yield from self.run_step(step)

    def steps(self, lines: Iterable[Line]) -> Iterator[Step]:
        """Yield the statements and commands of a script, for `run_step`."""
        return steps(lines, lambda: self.conn, shows_counts=not self.streams)

    def run_step(self, step: Step) -> Iterable[tuple[Any, ...]]:
        """Run one statement or command, unless it has run with others, and yield its results."""
        statement = step.line.statement
        try:
            if step.has_run():
                if not self.streams:
                    yield None, None, None, "Query OK, 1 row affected"
            elif self.conn is None or _command(statement) or statement.endswith("\\G"):
                yield from self._run_in_litecli(statement)
            else:
                with showing_commits(self.conn):
                    cursor = self.conn.execute(statement)
                yield self.get_result(cursor)
        except Error as error:
            if step.is_in_transaction and error.is_disconnect and error.hint is None:
                error.hint = "the transaction was lost: enter ROLLBACK, then start it again"
            raise click.ClickException(error.details) from error

    def _run_in_litecli(self, statement: str) -> Iterable[tuple[Any, ...]]:
        word = _command(statement)
        if word.startswith("."):
            if word.lower() not in COMMANDS:
                raise click.ClickException(f"there is no {word} here; \\? lists the commands")
            statement = statement.replace(word, word.lower(), 1)
        try:
            yield from super().run(statement)
        except (TypeError, RuntimeError) as error:  # as litecli's commands refuse arguments
            raise click.ClickException(f"{word}: {str(error) or 'it needs a terminal'}") from error

    def get_result(self, cursor: Any) -> tuple[Any, ...]:
        """Return title, rows, column names and status of a statement."""
        if self.streams and cursor.description is not None:
            return None, _rows(cursor), [column[0] for column in cursor.description], ""
        result: tuple[Any, ...] = super().get_result(cursor)
        return result

    def functions(self) -> Iterable[tuple[str]]:
        """Return no function names: litecli's query for them works on another database only."""
        return ()

    def client(self) -> Client:
        """Return a client of the cluster that the shell is connected to."""
        return Client(self.options)

    def leader(self) -> str:
        """The leader that the connection uses; `?` while the connection is lost."""
        if self.conn is None or not self.conn.is_usable:
            return "?"
        return self.conn.server.address

    def version(self) -> str:
        """The versions of the leader's libdqlite and SQLite, if it reports them."""
        info = json.loads(self.conn.server.description or "{}") if self.conn is not None else {}
        return f"dqlite {info['libdqlite']}, SQLite {info['sqlite']}" if info else "dqlite"

    def transaction_marker(self) -> str:
        """`*` while a transaction is open, or was lost and needs a ROLLBACK."""
        return "*" if self.conn is not None and self.conn.in_transaction else ""


def _command(text: str) -> str:
    """Return the first word of a command of the shell, or "" for SQL."""
    word: str = parse_special_command(text)[0]
    return word if word.startswith((".", "\\")) or word.lower() in COMMANDS else ""


def _rows(cursor: Iterable[Any]) -> Iterator[Any]:
    try:
        yield from cursor
    except Error as error:
        raise click.ClickException(error.details) from error
