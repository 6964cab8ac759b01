"""`dqlite-py cluster ready`: checks whether members are ready, or waits until they are."""

from __future__ import annotations

import time
from collections.abc import Sequence

import click

from dqlite_dbapi import Client, Error, Health, Options, Role
from dqlite_dbapi.cli.exit_status import DONE, FAILED
from dqlite_dbapi.cli.formats import say
from dqlite_dbapi.cli.help_text import examples, option
from dqlite_dbapi.cli.status import describe_member, first_health
from dqlite_dbapi.cli.url_argument import Seconds, UrlCommand, health_timeout_option, url_argument
from dqlite_dbapi.embedded_member import store_of
from dqlite_dbapi.errors import LOGIN_LATER, OperationalError
from dqlite_dbapi.protocol.member_queries import NOT_FOUND
from dqlite_dbapi.protocol.profile import NOT_SERVING_YET

_POLL_INTERVAL = 0.2  # seconds between two checks


@click.command(
    cls=UrlCommand, epilog=examples("dqlite-py cluster ready db1:9001,db2:9001,db3:9001 --wait 60")
)
@url_argument
@option(
    "--wait",
    metavar="SECONDS",
    type=Seconds(0),
    show_default="check once",
    help="Repeat the check for up to this long, until the members are ready and have their votes,"
    " and a new cluster serves. A refused login or certificate ends the wait.",
)
@health_timeout_option
def ready(url: Options, wait: float | None, timeout: float) -> int:
    """Check or wait until the members in URL are ready.

    The exit status is 0 if they follow the leader of their cluster and have caught up. Otherwise it
    is 1, and the reason is printed.
    """
    deadline = time.monotonic() + (wait or 0)
    with Client(url) as client:
        health = _once_it_exists(client, timeout, deadline)
        addresses = url.addresses or store_of(url).given[:1]

        while True:
            reasons = _why_not_ready(health, addresses)
            if wait is not None and not reasons:
                reasons = _why_still_forming(health, addresses)
            if not reasons or time.monotonic() >= deadline:
                break
            if not health.is_known:
                _check_login(url, timeout)
            time.sleep(_POLL_INTERVAL)
            health = client.health(timeout)

    for reason in reasons:
        say(reason)
    return FAILED if reasons else DONE


def _once_it_exists(client: Client, timeout: float, deadline: float) -> Health:
    """Return the first check, and wait for a `dir` that a starting program has yet to make."""
    while True:
        try:
            return first_health(client, timeout)
        except OperationalError as error:
            if error.code != NOT_FOUND or time.monotonic() >= deadline:
                raise
        time.sleep(_POLL_INTERVAL)


def _why_not_ready(health: Health, addresses: Sequence[str]) -> list[str]:
    # Host names are case-insensitive.
    by_address = {member.address.lower(): member for member in health.members}
    reasons = []
    for address in addresses:
        member = by_address.get(address.lower())
        if member is None:
            known = ", ".join(member.address for member in health.members)
            reasons.append(f"{address} is not in the list of the members, which are {known}")
        elif not member.takes_part:
            reasons.append(f"{address} is not ready: {member.error or describe_member(member)}")

    if health.leader is None and (health.is_known or not reasons):
        is_hidden = health.is_out_of_reach
        reasons.append(
            "the leader cannot be reached from here" if is_hidden else "the cluster has no leader"
        )
    return reasons


def _why_still_forming(health: Health, addresses: Sequence[str]) -> list[str]:
    """Say what a new cluster waits for, or which members lack a vote that the cluster needs."""
    waiting = [each.trouble for each in health.members if NOT_SERVING_YET in each.trouble]
    if waiting:
        return waiting

    available = sum(member.takes_part for member in health.members)
    largest_odd = available if available % 2 else available - 1
    # A leader that is a plain `Node` has no such setting, and promotes no member.
    promotes = any(each.is_leader and "voters" in each.settings for each in health.members)
    if not promotes or health.voters >= min(health.voters_wanted or 0, largest_odd):
        return []

    requested = {address.lower() for address in addresses}
    return [
        f"{member.address} is not a voter yet"
        for member in health.members
        if member.role != Role.VOTER and member.address.lower() in requested
    ]


def _check_login(url: Options, timeout: float) -> None:
    """Raise an error if the members refuse this client for good, which `health` never does."""
    try:
        with Client(url, timeout=timeout) as client:
            client.leader()
    except Error as error:
        if not (error.is_retryable or error.code == LOGIN_LATER):
            raise click.ClickException(error.details) from error
