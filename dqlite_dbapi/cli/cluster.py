"""`dqlite-py cluster`: show and change the members of a cluster."""

from __future__ import annotations

import click

from dqlite_dbapi import Client, Options
from dqlite_dbapi.cli import member_changes
from dqlite_dbapi.cli.exit_status import Commands
from dqlite_dbapi.cli.formats import say
from dqlite_dbapi.cli.help_text import argument, examples
from dqlite_dbapi.cli.member_changes import ROLES
from dqlite_dbapi.cli.ready import ready
from dqlite_dbapi.cli.status import status
from dqlite_dbapi.cli.url_argument import url_argument
from dqlite_dbapi.cli.verify import verify

_member = argument("member", "Id or address of the member.")
_force = click.option(
    "--force", is_flag=True, help="Go ahead even if the remaining voters have no running majority."
)


@click.group(cls=Commands, no_args_is_help=False)
def cluster() -> None:
    """Show and change the members of a cluster."""


cluster.add_command(ready)
cluster.add_command(status)
cluster.add_command(verify)


@cluster.command(epilog=examples("dqlite-py cluster add db1:9001 4 db4:9001 --role standby"))
@url_argument
@argument("member_id", "Id that the new member runs with.", type=click.IntRange(1), metavar="ID")
@argument("address", "Address of the new member, as host:port.")
@click.option(
    "--role",
    type=click.Choice(ROLES),
    default="voter",
    show_default=True,
    help="Role of the new member.",
)
def add(url: Options, member_id: int, address: str, role: str) -> None:
    """Add a running member to the cluster.

    A member that was started with --cluster joins by itself, and does not need this command. If the
    cluster already has the member, only its role is changed.
    """
    with Client(url) as client:
        client.add(member_id, address, member_changes.role(role))
    say(f"member {member_id} at {address} is a {role}")


@cluster.command()
@url_argument
@_member
@argument("role", "New role of the member.", type=click.Choice(ROLES))
@_force
def assign(url: Options, member: str, role: str, force: bool) -> None:
    """Make MEMBER a voter, standby or spare.

    If MEMBER is the leader, it transfers leadership first. The cluster maintains a target number of
    voters and standbys, and soon reverts a change that does not fit: in a cluster of three, a spare
    becomes a voter again.
    """
    node = member_changes.assign(url, member, role, force=force)
    say(f"member {node.id} at {node.address} is a {role}")


@cluster.command(epilog=examples("dqlite-py cluster remove db1:9001 db3:9001"))
@url_argument
@_member
@_force
def remove(url: Options, member: str, force: bool) -> None:
    """Remove MEMBER from the cluster.

    If MEMBER is the leader, it transfers leadership first.
    """
    node = member_changes.remove(url, member, force=force)
    say(f"member {node.id} at {node.address} was removed")


@cluster.command()
@url_argument
@argument("member", "Id or address of the new leader; by default any other voter.", required=False)
def transfer(url: Options, member: str | None) -> None:
    """Transfer leadership to MEMBER, or to any other voter."""
    say(f"{member_changes.transfer(url, member)} is the leader")


@cluster.command()
@url_argument
@argument(
    "session",
    'Number of the connection, as shown by `cluster status` and the error "database is locked".',
    type=click.IntRange(0),
)
def terminate(url: Options, session: int) -> None:
    """Close a client's connection to free its write lock.

    The client's open transaction is rolled back.
    """
    say(member_changes.terminate(url, session))


@cluster.command()
@url_argument
@_member
@argument("value", "New weight of the member.", type=click.IntRange(0), metavar="WEIGHT")
def weight(url: Options, member: str, value: int) -> None:
    """Set the weight of MEMBER until it restarts.

    Members with a lower weight become voters first.
    """
    node = member_changes.set_weight(url, member, value)
    say(f"member {node.id} at {node.address} has weight {value}")
