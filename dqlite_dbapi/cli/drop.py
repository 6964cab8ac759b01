"""`dqlite-py drop-database`: remove a database from a cluster."""

from __future__ import annotations

import sys

import click

from dqlite_dbapi import Client, NotSupportedError, Options
from dqlite_dbapi.cli.formats import say
from dqlite_dbapi.cli.help_text import argument, examples
from dqlite_dbapi.cli.url_argument import UrlCommand, url_argument
from dqlite_dbapi.options import DEFAULT_DATABASE
from dqlite_dbapi.util.escaping import printable


@click.command(cls=UrlCommand, epilog=examples("dqlite-py drop-database db1:9001 old_app"))
@url_argument
@argument("name", "Name of the database. If URL names a database, it must be the same one.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option("--if-exists", is_flag=True, help="Do not fail if the database does not exist.")
@click.option(
    "--force",
    is_flag=True,
    help="Disconnect a client that is in a write transaction, instead of waiting.",
)
def drop_database(url: Options, name: str, yes: bool, if_exists: bool, force: bool) -> None:
    """Remove a database from all members.

    The command asks you to type the name again; a script needs --yes. As long as the members'
    history or an archive reaches back far enough, `dqlite-py history` shows the removal, and
    `dqlite-py restore --at` brings the database back.
    """
    if url.database not in (name, DEFAULT_DATABASE):
        raise click.UsageError(
            f"URL names the database {url.database!r}, and NAME is {name!r}; leave it out of URL"
        )
    if not yes and not sys.stdin.isatty():
        raise click.UsageError(f"removing the database {name!r} needs --yes, or a terminal")

    with Client(url) as client:
        if not yes:
            _confirm(client, name)
        if client.drop_database(name, missing_ok=if_exists, force=force):
            say(f"the database {name!r} was removed")
        else:
            say(f"there is no database {name!r}")


def _confirm(client: Client, name: str) -> None:
    """Show what will be removed, and where. Raises `ClickException` unless the user agrees."""
    try:
        size = client.databases().get(name)
    except NotSupportedError:  # another program hosts the leader
        size = None

    what = f"the database {name!r}" + ("" if size is None else f" ({size:,} bytes)")
    members = ", ".join(member.address for member in client.cluster())
    say(f"This removes {what} from {members}.", err=True)

    answer = click.prompt("Type its name to confirm", default="", show_default=False, err=True)
    if answer != name:
        raise click.ClickException(f"nothing was removed: {printable(answer)!r} is not {name!r}")
