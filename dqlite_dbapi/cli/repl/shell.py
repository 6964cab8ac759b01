"""`dqlite-py shell`: an interactive shell."""

from __future__ import annotations

import signal
import sys
from contextlib import suppress
from functools import partial

import click

from dqlite_dbapi import Options
from dqlite_dbapi.cli.formats import say
from dqlite_dbapi.cli.help_text import examples
from dqlite_dbapi.cli.progress import showing_commits
from dqlite_dbapi.cli.sql import shell_script_text
from dqlite_dbapi.cli.url_argument import UrlCommand, url_argument

#: What litecli raises if Ctrl-C comes while it waits neither for a key nor for a statement.
_CTRL_C = (KeyboardInterrupt, AssertionError, UnboundLocalError)


@click.command(cls=UrlCommand, epilog=examples("dqlite-py shell dqlite://db1:9001/app"))
@url_argument
def shell(url: Options) -> None:
    """Open an interactive SQL shell.

    The shell has completion, history, a pager and several output formats; `.help` lists its
    commands. The prompt shows the database, the leader, and a `*` while a transaction is open.
    Statements are committed at once, unless you type BEGIN.

    Without a terminal, the shell runs the statements and commands on stdin, and stops at the first
    error.
    """
    text = "" if sys.stdin.isatty() else shell_script_text(sys.stdin.buffer.read(), "stdin")
    if not (text.strip() or sys.stdin.isatty()):
        raise click.UsageError("the shell needs a terminal, or statements on stdin")

    from dqlite_dbapi.cli.repl.interactive import Shell
    from dqlite_dbapi.cli.repl.session import ShellSession

    executor = ShellSession(url)
    if text:
        from dqlite_dbapi.cli.repl.script import run_script

        run_script(executor, text)
        return

    say(f"{executor.version()}, led by {executor.leader()}. \\? lists the commands.")
    cli = Shell(executor)
    # asyncio replaces Python's own handler with one that raises other errors, but not a copy of it.
    signal.signal(signal.SIGINT, partial(signal.default_int_handler))
    while True:
        with suppress(*_CTRL_C):
            cli.run_cli()
            break

    if executor.conn is not None:
        is_open = executor.conn.executor.transaction.is_open
        if is_open and click.confirm("A transaction is open. Commit it?"):
            with showing_commits(executor.conn):
                executor.conn.commit()
        executor.conn.close()
