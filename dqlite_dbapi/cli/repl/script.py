"""Runs a script from the standard input of `dqlite-py shell`, as sqlite3's shell does."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Any

import click

from dqlite_dbapi.cli.formats import say
from dqlite_dbapi.cli.repl.commands import split_script
from dqlite_dbapi.cli.repl.interactive import Shell
from dqlite_dbapi.cli.repl.session import ShellSession
from dqlite_dbapi.cli.sql import describe_committed
from dqlite_dbapi.sql import misleading_name, shown


class Script(Shell):
    """A shell without a terminal."""

    file_mode = "w"

    def run_query(self, query: str, new_line: bool = True) -> None:
        """Run a statement or a command."""
        self.show(self.sqlexecute.run(query), new_line)

    def show(self, results: Iterable[tuple[Any, ...]], new_line: bool = True) -> None:
        """Print the rows and notes of a statement or a command."""
        for title, rows, names, status in results:
            for line in self.format_output(title, rows, names):
                click.echo(line, nl=new_line)
            # The first line is the result; the others are notes from `.import`.
            for note in (status or "").split("\n")[1:]:
                say(f"dqlite-py: {note}", err=True)


def run_script(executor: ShellSession, text: str) -> None:
    """Run all statements and commands; the first error ends it."""
    script = Script(executor)
    executor.streams = True

    try:
        with suppress(EOFError):  # .quit
            for step in executor.steps(split_script(text)):
                line, sql = step.line
                try:
                    script.show(executor.run_step(step))
                except click.ClickException as error:
                    where = f"in line {line}: {shown(sql)} ({describe_committed(step.committed)})"
                    raise click.ClickException(f"{error.message}, {where}") from error
                if note := misleading_name(step.line):
                    say(f"dqlite-py: {note}", err=True)

        if executor.conn is not None and executor.conn.in_transaction:
            raise click.ClickException("BEGIN without COMMIT: the transaction was rolled back")
    finally:
        if executor.conn is not None:
            executor.conn.close()
