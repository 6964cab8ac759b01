"""Runs what a pipe or a file brings to `dqlite-py shell`, as sqlite3's shell does."""

from __future__ import annotations

from contextlib import suppress

import click

from dqlite_dbapi.cli.formats import say
from dqlite_dbapi.cli.repl.commands import pieces
from dqlite_dbapi.cli.repl.interactive import Shell
from dqlite_dbapi.cli.repl.session import ShellSession
from dqlite_dbapi.cli.sql import describe_committed
from dqlite_dbapi.sql import Line, misleading_name, shown


class Script(Shell):
    """A shell without a terminal."""

    file_mode = "w"

    def run_query(self, query: str, new_line: bool = True) -> None:
        """Run a statement or a command."""
        for title, rows, names, status in self.sqlexecute.run(query):
            for line in self.format_output(title, rows, names):
                click.echo(line, nl=new_line)
            # Its first line says what was done, and the others what `.import` has to tell.
            for note in (status or "").split("\n")[1:]:
                say(f"dqlite-py: {note}", err=True)


def run_script(executor: ShellSession, text: str) -> None:
    """Run all statements and commands; the first error ends it."""
    committed = 0
    script = Script(executor)
    executor.streams = True
    try:
        with suppress(EOFError):  # .quit
            for count, (line, piece) in enumerate(pieces(text), 1):
                try:
                    script.run_query(piece)
                except click.ClickException as error:
                    place = f"in line {line}: {shown(piece)} ({describe_committed(committed)})"
                    raise click.ClickException(f"{error.message}, {place}") from error
                if note := misleading_name(Line(line, piece)):
                    say(f"dqlite-py: {note}", err=True)
                if executor.conn is not None and not executor.conn.in_transaction:
                    committed = count
        if executor.conn is not None and executor.conn.in_transaction:
            raise click.ClickException("BEGIN without COMMIT: the transaction was rolled back")
    finally:
        if executor.conn is not None:
            executor.conn.close()
