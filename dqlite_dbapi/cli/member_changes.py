"""Changes to members, for the commands and the shell. A member is given by its id or address."""

from __future__ import annotations

import click

from dqlite_dbapi import Client, NodeInfo, Options, Role

ROLES = tuple(role.name.lower() for role in Role)


def role(name: str) -> Role:
    """Return the role called `name`. Raises `BadParameter` for an unknown name."""
    if name.lower() not in ROLES:
        raise click.BadParameter(f"unknown role {name!r}; use one of {', '.join(ROLES)}")
    return Role[name.upper()]


def assign(url: Options, member: str, role_name: str, *, force: bool = False) -> NodeInfo:
    """Give `member` the role called `role_name`, and return the member as it was before.

    Raises `ClickException` if the cluster would lose its quorum, unless `force` is set.
    """
    with Client(url) as client:
        node = find_member(client, member)
        if role(role_name) != Role.VOTER and not force:
            _check_quorum_without(client, node, "assign")
        client.assign(node.id, role(role_name))
    return node


def remove(url: Options, member: str, *, force: bool = False) -> NodeInfo:
    """Remove `member` from the cluster, and return it as it was before.

    Raises `ClickException` if the cluster would lose its quorum, unless `force` is set.
    """
    with Client(url) as client:
        node = find_member(client, member)
        if not force:
            _check_quorum_without(client, node, "remove")
        client.remove(node.id)
    return node


def _check_quorum_without(client: Client, node: NodeInfo, command: str) -> None:
    """Refuse to take a member's vote if the other voters would have no running majority."""
    if node.role != Role.VOTER:
        return
    health = client.health()
    if health.is_out_of_reach:  # this machine cannot tell which members run
        return

    others = [each for each in health.members if each.role == Role.VOTER and each.id != node.id]
    # A voter that is only behind catches up by itself.
    down = [each.address for each in others if not each.takes_part and not each.is_behind]
    if down and len(others) - len(down) <= len(others) // 2:
        verb, them = ("is", "that member") if len(down) == 1 else ("are", "those members")
        raise click.ClickException(
            f"without the vote of {node.address}, the cluster would lose its quorum and stop,"
            f" because {', '.join(down)} {verb} not available; start or remove {them} first, or"
            f" use `dqlite-py cluster {command} --force`"
        )


def transfer(url: Options, member: str | None) -> str:
    """Transfer leadership to `member`, or to any other voter, and return the new leader."""
    with Client(url) as client:
        client.transfer(find_member(client, member).id if member else 0)
        return client.leader()


def set_weight(url: Options, member: str, value: int) -> NodeInfo:
    """Set the weight of `member`, and return the member as it was before."""
    with Client(url) as client:
        node = find_member(client, member)
        client.weight(node.address, value)
    return node


def terminate(url: Options, session: int) -> str:
    """Close the connection with this number, and return a sentence that says so."""
    with Client(url) as client:
        if not client.terminate(session):
            raise click.ClickException(
                f"the leader has no session {session}; it may have ended already"
            )
    return f"session {session} was ended"


def find_member(client: Client, text: str) -> NodeInfo:
    """Return the member with this id or address; the error for an unknown one lists them all."""
    members = client.cluster()
    wanted = text.strip().lower()  # host names have no upper and lower case
    for member in members:
        if wanted in (str(member.id), member.address.lower()):
            return member
    known = ", ".join(f"{member.id} ({member.address})" for member in members)
    raise click.ClickException(f"there is no member {text}; the members are {known}")
