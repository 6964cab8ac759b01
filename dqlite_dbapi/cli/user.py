"""`dqlite-py user`: who may log in, and with which rights."""

from __future__ import annotations

import json
import sys

import click

from dqlite_dbapi import Client, Options, User
from dqlite_dbapi.cli.arguments import url_argument
from dqlite_dbapi.cli.exit_status import Commands
from dqlite_dbapi.cli.formats import say
from dqlite_dbapi.protocol.users import ROLES

_ROLE = "A reader reads, a client also writes, and an operator also changes members and users."
_name = click.argument("name")
_databases = click.option(
    "--database",
    "databases",
    multiple=True,
    metavar="NAME",
    help="Allow only this database; repeat the option for more.",
)
_stdin = click.option(
    "--password-stdin", is_flag=True, help="Read the password from stdin instead of making one."
)
_json = click.option("--json", "as_json", is_flag=True, help="Print JSON.")


@click.group(cls=Commands, no_args_is_help=False)
def user() -> None:
    """Add, list, change and remove users.

    URL needs the members' secret (?secret_file=FILE, or $DQLITE_SECRET_FILE), or an operator's
    login. A command returns when all members that answer have the change.
    """


def _read_password() -> str:
    if sys.stdin.isatty():
        return str(click.prompt("Password", hide_input=True, confirmation_prompt=True, err=True))
    return sys.stdin.readline().rstrip("\r\n")


def _describe(role: str, databases: tuple[str, ...] | None) -> str:
    return f"{role} of {', '.join(databases) if databases else 'all databases'}"


def _report(name: str, done: str, password: str | None, *, as_json: bool) -> None:
    """Print a new password alone on stdout, so that a script can take it from there."""
    say(done, err=True)
    if as_json:
        click.echo(json.dumps({"name": name, "password": password}))
    elif password is not None:
        say(password)


@user.command()
@url_argument
@_name
@click.option("--role", type=click.Choice(ROLES), default="client", show_default=True, help=_ROLE)
@_databases
@_stdin
@_json
def add(
    url: Options,
    name: str,
    role: str,
    databases: tuple[str, ...],
    password_stdin: bool,
    as_json: bool,
) -> None:
    """Add the user NAME, and print the password. It cannot be shown again."""
    given = _read_password() if password_stdin else None
    with Client(url) as client:
        made = client.add_user(name, given, role=role, databases=databases or None)
    done = f"the user {name} was added: {_describe(role, databases)}"
    _report(name, done, None if password_stdin else made, as_json=as_json)


@user.command("list")
@url_argument
@_json
def list_users(url: Options, as_json: bool) -> None:
    """Print all users with their rights."""
    with Client(url) as client:
        users = client.users()
    if as_json:
        click.echo(json.dumps([each._asdict() for each in users]))
        return
    for each in users:
        say(_line(each))
    if not users:
        say("there are no users", err=True)


def _line(found: User) -> str:
    note = "; the previous password still works" if found.is_rotating else ""
    return f"{found.name}: {_describe(found.role, found.databases)}{note}"


@user.command()
@url_argument
@_name
@click.option("--finish", is_flag=True, help="End the previous password, and its connections.")
@click.option("--undo", is_flag=True, help="End the new password, and keep the previous one.")
@click.option("--now", is_flag=True, help="Make a new password, and end all others at once.")
@_stdin
@_json
def rotate(
    url: Options,
    name: str,
    finish: bool,
    undo: bool,
    now: bool,
    password_stdin: bool,
    as_json: bool,
) -> None:
    """Give NAME a new password, and print it. The previous one works until --finish."""
    if finish + undo + (now or password_stdin) > 1:
        raise click.UsageError("--finish and --undo go with no other step, and with no password")
    given = _read_password() if password_stdin else None
    with Client(url) as client:
        if finish or undo:
            client.finish_rotation(name, undo=undo)
            made, done = None, f"only the {'previous' if undo else 'new'} password of {name} works"
        else:
            made = client.rotate_password(name, given, keep_old=not now)
            rest = "" if now else "; when all programs use it, run this command with --finish"
            done = f"the user {name} has a new password{rest}"
    _report(name, done, None if password_stdin else made, as_json=as_json)


@user.command()
@url_argument
@_name
@click.option("--role", type=click.Choice(ROLES), help=_ROLE)
@_databases
@click.option("--all-databases", is_flag=True, help="Allow all databases.")
def change(
    url: Options, name: str, role: str | None, databases: tuple[str, ...], all_databases: bool
) -> None:
    """Replace the role or the databases of NAME. Its open connections are closed."""
    with Client(url) as client:
        client.change_user(
            name, role=role, databases=databases or None, all_databases=all_databases
        )
    say(f"the rights of {name} were changed")


@user.command()
@url_argument
@_name
@click.option("--if-exists", is_flag=True, help="A missing user is no error.")
def remove(url: Options, name: str, if_exists: bool) -> None:
    """Remove the user NAME, and close its connections."""
    with Client(url) as client:
        client.remove_user(name, missing_ok=if_exists)
    say(f"there is no user {name} any more")
