"""`dqlite-py undo`: reverses one commit, and keeps all later work."""

from __future__ import annotations

import sqlite3
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from typing import TYPE_CHECKING

import click

from dqlite_dbapi import Error, Options
from dqlite_dbapi.cli.formats import say
from dqlite_dbapi.cli.help_text import examples, option
from dqlite_dbapi.cli.progress import progress, showing_commits
from dqlite_dbapi.cli.url_argument import UrlCommand, url_argument
from dqlite_dbapi.util.escaping import shell_words
from dqlite_node.cli.history import read_time
from dqlite_node.cli.time_format import is_relative

if TYPE_CHECKING:
    from dqlite_node.restore.commit_states import CommitStates
    from dqlite_node.undo.apply import Outcome
    from dqlite_node.undo.changes import Changes
    from dqlite_node.undo.doubts import Doubt
    from dqlite_node.undo.plan import Plan


@click.command(
    cls=UrlCommand,
    epilog=examples("dqlite-py undo dqlite://db1:9001/app --at '2026-03-01 14:30:07.551922'"),
)
@url_argument
@click.option(
    "--at",
    metavar="TIME",
    required=True,
    help="Undo the database's first commit after this time, as `dqlite-py history` lists it.",
)
@option(
    "--table",
    "names",
    metavar="NAME",
    multiple=True,
    show_default="all tables",
    help="Undo only the changes of this table. Can be repeated.",
)
@click.option(
    "--new-keys",
    is_flag=True,
    help="Give a deleted row a new integer key if another row has taken its own. Declared foreign"
    " keys follow; references without a declaration do not.",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
def undo(url: Options, at: str, names: Sequence[str], new_keys: bool, yes: bool) -> None:
    """Take back one commit, and keep all later work.

    The command shows what the commit changed, and asks; a script needs --yes. Then deleted rows
    come back, inserted rows go, and overwritten values are set back, in one transaction. Your
    application can keep running.

    Later changes win, and the command lists the rows that it leaves for that reason. Triggers do
    not fire, except those that keep a full-text index. On a secured cluster, you need an operator's
    login, the secret, or a certificate with the roles backup and client.
    """
    from dqlite_node.restore.commit_states import first_commit_after
    from dqlite_node.undo.changes import compare

    time = read_time(at)
    with _explaining_sqlite_errors(), ExitStack() as stack:
        with progress("read the history", "bytes", stays=False) as advance:
            commit = stack.enter_context(first_commit_after(url, time, advance))
        say(f"commit of {commit.time} in the database {url.database!r}")
        with progress("compare tables", "rows", stays=False) as advance:
            changes = stack.enter_context(compare(commit.before, commit.after, advance))

        plan = _show_plan(url, commit, changes, names)
        if plan.tables:
            shown: list[Doubt] = []
            if not yes:
                shown = _show_doubts(url, plan, new_keys)
                _confirm()
            elif is_relative(at):
                raise click.UsageError(
                    f"nothing was undone: {at!r} may mean another commit in each run; to undo this"
                    f" one with --yes, pass {shell_words('--at', commit.time_before)}"
                )
            _apply(url, plan, new_keys, shown)


@contextmanager
def _explaining_sqlite_errors() -> Iterator[None]:
    try:
        yield
    except Error:  # the driver's errors are those of sqlite3 too
        raise
    except sqlite3.Error as error:
        if str(error) == "interrupted":
            raise click.Abort from None
        raise click.ClickException(f"cannot read the commit's changes: {error}") from error


def _show_plan(url: Options, commit: CommitStates, changes: Changes, names: Sequence[str]) -> Plan:
    from dqlite_node.undo import apply, doubts, records, report, triggers
    from dqlite_node.undo.errors import Refused
    from dqlite_node.undo.plan import make_plan, ordinary_tables

    tables = ordinary_tables(changes)
    for table in tables.values():
        for line in report.preview(changes.past, table, is_shared=not commit.is_single):
            say(line)

    if tables and not commit.is_single:
        doubt = "these changes may belong to several commits that were replicated together"
        if not names:
            raise Refused(doubt, "check the rows, and name each table to undo with --table")
        say(f"dqlite-py: {doubt}; the undo reverses them all in the named tables", err=True)

    with closing(apply.connect(url)) as live:
        recorded = records.read(live, "main")
    plan = make_plan(changes, commit.stamp, names, recorded, (commit.kind, commit.rows))

    undone = {each.table: each for each in plan.records if each.stamp == plan.stamp}
    for name, table in tables.items():
        if name in undone and undone[name].has_left_rows:
            say(f"skipping {table.name}: already undone in part")
            _warn(
                f"some rows of {table.name!r} were left, and may still contain the mistake; copy"
                " their old values back from the file that `dqlite-py restore URL FILE"
                f" {shell_words('--at', commit.time_before)}` writes"
            )
        elif name not in plan.tables:
            reason = "already undone" if name in undone else "not named with --table"
            say(f"skipping {table.name}: {reason}")
    for name in triggers.irreversible_tables(changes):
        say(f"skipping {name}: the commit changed this virtual table, so repair it with SQL")
    for index in plan.indexes:
        say(f"{index.table.name}: triggers set back this full-text index, and the undo checks it")
    for each in doubts.migrations(plan):
        _warn(*each)
    return plan


def _warn(text: str, rows: Iterable[str] = ()) -> None:
    say(f"dqlite-py: warning: {text}", err=True)
    for row in rows:
        say(f"  {row}", err=True)


def _show_doubts(url: Options, plan: Plan, new_keys: bool) -> list[Doubt]:
    """Warn of what the undo would find in the present rows, and return the doubts."""
    from dqlite_node.undo import apply
    from dqlite_node.undo.errors import Refused

    with closing(apply.connect(url)) as live:
        with progress("check later changes", "rows", stays=False) as advance:
            apply.upload(live, plan, advance)
        try:
            outcomes = apply.prepare(live, plan, new_keys=new_keys).values()
        except Refused as error:  # the user can still remove the cause before answering
            _warn(f"the undo would be refused: {error.reason}; {error.hint}")
            return []

    for outcome in outcomes:
        if outcome.left:
            _warn(
                f"the undo leaves {len(outcome.left):,} of the rows of {outcome.table.name!r},"
                " which have changed since; if a later commit repeated the mistake, undo that first"
            )
        for doubt in outcome.doubts:
            _warn(*doubt)
    return [doubt for outcome in outcomes for doubt in outcome.doubts]


def _confirm() -> None:
    if not sys.stdin.isatty():
        raise click.UsageError("nothing was undone: that needs --yes, or a terminal")
    if not click.confirm("Undo these changes?", err=True):
        raise click.ClickException("nothing was undone")


def _apply(url: Options, plan: Plan, new_keys: bool, shown: Sequence[Doubt]) -> None:
    from dqlite_node.restore.commit_states import last_entry, time_before_commit
    from dqlite_node.undo import apply

    # Connecting only now, the command holds nothing that a failover could end during the question.
    with closing(apply.connect(url)) as live:
        try:
            with progress("upload", "rows", stays=False) as advance:
                apply.upload(live, plan, advance)
            with showing_commits(live), live.transaction():
                outcomes = apply.reverse(live, plan, new_keys=new_keys)
                entry = last_entry(live)
        except Error as error:
            if error.is_retryable or error.is_ambiguous or error.is_disconnect:
                error.hint = "run the command again: it never undoes a commit twice"
            raise

    has_changed = any(outcome.has_changed for outcome in outcomes)
    say("undone:" if has_changed else "nothing was undone:")
    _show_outcomes(plan, outcomes, shown)
    if not has_changed:
        return  # there is no commit to take back

    try:
        time = time_before_commit(url, entry)
        say(f"to take this back, run undo with {shell_words('--at', time)}")
    except Error as error:
        say(f"dqlite-py: the undo is committed, but its time is unknown: {error.message}", err=True)


def _show_outcomes(plan: Plan, outcomes: Sequence[Outcome], shown: Sequence[Doubt]) -> None:
    from dqlite_node.undo import report

    for outcome in outcomes:
        for line in report.result(plan.changes.past, outcome):
            say(line)
    if any(outcome.new_keys for outcome in outcomes):
        say("declared foreign keys follow the new keys; references without a declaration do not")

    for outcome in outcomes:
        if outcome.left:
            first = "take this undo back, " if outcome.has_changed else ""
            _warn(
                f"check the left rows of {outcome.table.name!r}: they may contain the mistake. If a"
                f" later commit repeated it, {first}undo that commit, and run this command again;"
                " otherwise correct them with SQL"
            )
        for doubt in outcome.doubts:
            if doubt not in shown:
                _warn(*doubt)
