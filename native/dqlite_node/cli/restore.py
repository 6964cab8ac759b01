"""`dqlite-py restore`: loads a SQLite file into a cluster, or does a point-in-time restore."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from dqlite_dbapi import Options, snapshot
from dqlite_dbapi.cli.backup import copy_in, load_options, recompute_option
from dqlite_dbapi.cli.formats import WRITERS, say
from dqlite_dbapi.cli.help_text import argument, examples, option
from dqlite_dbapi.cli.url_argument import UrlCommand
from dqlite_node.cli.history import Output, key_option, read_time, restore_at, source_argument


def _member_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options of `restore` that make a member's directory."""
    for add in (
        click.option(
            "--continue-archive",
            is_flag=True,
            help="With --address or --private: the new member replaces the lost cluster, and takes"
            " its archive over. Leave it out for a test copy.",
        ),
        click.option(
            "--private",
            is_flag=True,
            help="With --at: create FILE as the data directory of a private member, for a URL with"
            " `dir`.",
        ),
        click.option(
            "--address",
            metavar="HOST:PORT",
            help="With --at: create FILE as the data directory of a new cluster's first member,"
            " which has this address.",
        ),
    ):
        command = add(command)
    return command


def _at_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options of `restore` that go back in time, in the order of the help."""
    for add in (
        click.option(
            "--format",
            "style",
            type=click.Choice(list(WRITERS)),
            default="table",
            show_default=True,
            help="With --sql: output format of the rows.",
        ),
        click.option(
            "--sql",
            metavar="SELECT",
            help="With --at: run this query on the old data, and print its rows.",
        ),
        click.option(
            "--table",
            metavar="NAME",
            multiple=True,
            callback=_only_table,
            help="With --at: print an SQL script that inserts the deleted rows of this table.",
        ),
        click.option(
            "--no-verify",
            is_flag=True,
            help="With --at: accept a result that differs from the checksums in the archive, or"
            " from other members' data.",
        ),
        key_option,
        option(
            "--database",
            metavar="NAME",
            show_default="the one in URL",
            help="With --at: the database to restore.",
        ),
        click.option(
            "--at",
            "until",
            type=read_time,
            metavar="TIME",
            help="Restore the state at this time, such as 14:30, 20m (ago), '2026-03-01 14:30' or"
            " now. Times are local, unless they name a time zone.",
        ),
    ):
        command = add(command)
    return command


def _only_table(
    _context: click.Context, _parameter: click.Parameter, names: tuple[str, ...]
) -> str | None:
    """Return the value of `--table`, which takes one table."""
    if len(set(names)) > 1:
        raise click.UsageError("--table takes one table; run the command once for each table")
    return names[-1] if names else None


def _require_file(
    context: click.Context, parameter: click.Parameter, path: Path | None
) -> Path | None:
    """Return the argument FILE, which may be missing if there is something to print."""
    has_output = any(context.params.get(name) is not None for name in ("table", "sql"))
    if path == Path("-") or (path is None and not has_output):
        raise click.MissingParameter(ctx=context, param=parameter)
    return path


def _is_given(parameter: str) -> bool:
    source = click.get_current_context().get_parameter_source(parameter)
    return source is ParameterSource.COMMANDLINE


def _check_load_options(options: dict[str, Any]) -> None:
    """Refuse load options with `--at`; only warn about those that existing scripts may pass."""
    if options["extensions"]:
        raise click.UsageError("--extension cannot be combined with --at, which copies whole pages")
    for name in options:
        if _is_given(name):
            say(f"dqlite-py: --{name} has no effect with --at", err=True)


_AT_ONLY = (
    "database",
    "key",
    "address",
    "private",
    "continue_archive",
    "table",
    "sql",
    "no_verify",
    "style",
)


@click.command(
    cls=UrlCommand,
    epilog=examples(
        "dqlite-py restore dqlite://db1:9001/app app.db",
        "dqlite-py restore dqlite://db1:9001/app before.db --at 20m",
        "dqlite-py restore dqlite://db1:9001/app --at 14:30 --table book > book.sql",
    ),
)
@source_argument
@argument(
    "path",
    "SQLite file to read; with --at, the file to write. Not needed with --sql or --table.",
    type=click.Path(path_type=Path),
    metavar="FILE",
    required=False,
    callback=_require_file,
)
@load_options
@recompute_option
@_at_options
@_member_options
def restore(
    url: Options | str, path: Path | None, until: float | None, check: bool, **options: Any
) -> None:
    """Restore a backup, or a database as it was earlier.

    Without --at, the command copies the SQLite file FILE into the database in URL, which must be
    empty without --overwrite. If FILE.sha256 exists, the checksum is verified first. After an
    interruption, run the same command again.

    With --at, the command writes the database as it was at TIME to a new FILE, and does not change
    the cluster. `dqlite-py history` shows which times you can restore.
    """
    if _is_given("style") and options["sql"] is None:
        say("dqlite-py: --format has no effect without --sql", err=True)

    at_options = {name: options.pop(name) for name in _AT_ONLY}
    if until is not None:
        _check_load_options(options)
        output = Output(*map(at_options.pop, Output._fields))
        restore_at(url, path, until, check=check, output=output, **at_options)
        return

    # The last name, `style`, always has a value, because --format has a default.
    names = (name for name in _AT_ONLY[:-1] if at_options[name] not in (None, False))
    flags = [f"--{name.replace('_', '-')}" for name in names]
    if flags or path is None or isinstance(url, str):
        raise click.UsageError(f"{flags[0] if flags else 'this'} needs --at TIME")
    if not path.is_file():
        raise click.BadParameter(f"File '{path}' does not exist.", param_hint="'FILE'")

    options["check"] = check
    copy_in(snapshot.restore, url, path, **options)
