"""`dqlite-py cluster status`: shows the state of a cluster, also to scripts and monitoring."""

from __future__ import annotations

import io
import itertools
import json
import shutil
import sys
import time
from collections import deque
from collections.abc import Iterator
from typing import Any

import click

from dqlite_dbapi import (
    Change,
    Client,
    DatabaseLoad,
    Health,
    Load,
    MemberHealth,
    Options,
    PageCache,
)
from dqlite_dbapi.cli.formats import WRITERS, width
from dqlite_dbapi.cli.help_text import examples, option
from dqlite_dbapi.cli.url_argument import Seconds, UrlCommand, url_argument
from dqlite_dbapi.embedded_member import store_of
from dqlite_dbapi.options import MEMBERS_DATABASE
from dqlite_dbapi.protocol.health import changes
from dqlite_dbapi.util.escaping import printable, shortened

HEALTHY = 0
DEGRADED = 1
DOWN = 2
UNKNOWN = 3
STATES = ("healthy", "degraded", "down", "unknown")
_COLOURS = ("green", "yellow", "red", "magenta")
_MAX_EVENTS = 8  # changes that --watch shows below the table
_STARTUP_PAUSE = 0.05  # seconds
_MIB = 2**20
_MAX_LOCKS = 5  # the busiest ones are shown
_BUSY_LOCK = 0.01  # of the time
_HEADER_LINES = 3  # lines of a table above its first row


def state_of(health: Health) -> int:
    """Return one of four states, which are also exit statuses.

    `HEALTHY`, `DEGRADED` (it works, with problems), `DOWN` (no leader or no quorum), or `UNKNOWN`:
    too few members can be reached from here to tell.
    """
    if health.is_healthy:
        return HEALTHY
    if not health.is_known or health.is_out_of_reach:
        return UNKNOWN
    serves = health.leader is not None and health.confirmed is not False and health.has_quorum
    return DEGRADED if serves else DOWN


def as_json(health: Health) -> dict[str, Any]:
    """Return the object that `--json` prints; None stands for unknown values."""
    return {
        "state": STATES[state_of(health)],
        "leader": health.leader,
        "voters": health.voters,
        "quorum": health.quorum,
        "voters_reachable": health.voters_reachable,
        "survives": health.survives,
        "voters_wanted": health.voters_wanted,
        "differing_settings": list(health.differing_settings),
        "archive_stopped": health.is_archive_stopped,
        "warnings": list(health.warnings),
        "write_locks": [lock._asdict() for lock in health.write_locks],
        "usage": health.usage and health.usage._asdict(),
        "commits": [commit._asdict() for commit in health.commits],
        "concurrency": health.concurrency and health.concurrency._asdict(),
        "load": health.load and _load_as_json(health.load),
        "advice": list(health.advice),
        "members": [
            {
                "id": member.id,
                "address": member.address,
                "role": member.role_name,
                "leader": member.is_leader,
                "reachable": member.reachable,
                "takes_part": member.takes_part,
                "round_trip_ms": member.round_trip,
                "weight": member.weight,
                "failure_domain": member.failure_domain,
                "certificate_days": member.certificate_days,
                "copy_age": member.copy_age,
                "archive_age": member.archive_age,
                "settings": dict(member.settings),
                "cache": member.cache and member.cache._asdict(),
                "error": member.error,
                "trouble": member.trouble,
                "access": member.access or None,
                "release": member.release,
            }
            for member in health.members
        ],
    }


def _load_as_json(load: Load | DatabaseLoad) -> dict[str, Any]:
    found = load._asdict() | {"counters": load.counters._asdict(), "rates": load.rates._asdict()}
    if isinstance(load, Load):
        found["databases"] = [_load_as_json(each) for each in load.databases]
    return found


def busiest_locks(load: Load) -> list[DatabaseLoad]:
    """Return the few databases whose write locks are worth showing."""
    return [
        each
        for each in load.databases[:_MAX_LOCKS]
        if each.rates.lock_held + each.rates.lock_wait >= _BUSY_LOCK
    ]


def describe_member(member: MemberHealth) -> str:
    """Return `leader`, `answers`, `behind`, `not following` (the leader) or `no answer`."""
    if not member.reachable:
        return "no answer"
    if not member.takes_part:
        return "behind" if member.is_behind else "not following"
    return "leader" if member.is_leader else "answers"


def describe_cache(cache: PageCache) -> str:
    """Return for example `64 of 64 MiB, 0.4 % misses, 210 MiB of changes wait on disk`."""
    spilled = cache.overflow / _MIB
    waiting = f", {spilled:,.0f} MiB of changes wait on disk" if spilled >= 1 else ""
    return f"{cache.describe_use()}, {cache.describe_misses()} misses{waiting}"


def describe_reach(health: Health) -> str:
    """Say how many voters do not answer, for a cluster that `is_out_of_reach`."""
    silent = sum(each.role_name == "voter" and not each.reachable for each in health.members)
    return f"{silent} of {health.voters} voters cannot be reached from here"


def describe_change(change: Change) -> str:
    """Describe a change in a few words, such as `leader h1:9001 -> h2:9001`."""
    transition = f"{change.before or 'none'} -> {change.after or 'none'}"
    if change.kind == "leader_changed":
        return f"leader {transition}"
    if change.kind == "role_changed":
        return f"{change.kind} {change.address} {transition}"
    return f"{change.kind} {change.address}"


def table_lines(health: Health) -> list[str]:
    """Return a table of the members, followed by the cluster's state and warnings."""
    has_weights = any(member.weight or member.failure_domain for member in health.members)
    names = ["address", "role", "state", "round trip", "id"]
    if has_weights:
        names += ["weight", "domain"]
    names.append("release")  # the last one, since scripts may count the columns

    rows = []
    for member in health.members:
        trip = "" if member.round_trip is None else f"{member.round_trip:.1f} ms"
        cells = [member.address, member.role_name, describe_member(member), trip, member.id]
        if has_weights:
            cells += [member.weight, member.failure_domain]
        cells.append(member.release_name)
        rows.append(["" if cell is None else cell for cell in cells])

    table = io.StringIO()
    WRITERS["table"](names, rows, table)
    lines = table.getvalue().splitlines()
    for number, member in enumerate(health.members, start=_HEADER_LINES):
        colour = None
        if not member.reachable:
            colour = "red"
        elif member.trouble:
            colour = "yellow"
        lines[number] = click.style(lines[number], fg=colour, bold=member.is_leader)

    lines += _cache_lines(health) + _load_lines(health.load)
    if health.concurrency is not None and health.concurrency.is_used:
        lines.append(f"concurrent transactions: {health.concurrency.describe()}")

    state = state_of(health)
    reached = f": {health.voters_reachable} of {health.voters} voters, {health.quorum} needed"
    reached += f", survives the loss of {health.survives}"
    if health.is_out_of_reach:
        reached = f": {describe_reach(health)}"
    summary = STATES[state] + reached if health.is_known else STATES[state]
    lines.append(click.style(summary, fg=_COLOURS[state]))

    lines += [f"- {printable(warning)}" for warning in health.warnings]
    lines += [f"advice: {printable(advice)}" for advice in health.advice]
    lines += [
        f"COMMIT of {printable(each.database)}, session {each.session}: {each.describe()}"
        for each in health.commits
    ]
    return lines + _lock_lines(health)


def _cache_lines(health: Health) -> list[str]:
    """Return a line for each member that reports cache statistics."""
    return [
        f"cache of {printable(member.address)}: {describe_cache(member.cache)}"
        for member in health.members
        if member.cache is not None
    ]


def _load_lines(load: Load | None) -> list[str]:
    if load is None:
        return []
    locks = [
        f"lock of {printable(each.name)}: {each.describe_lock()}" for each in busiest_locks(load)
    ]
    return [f"load: {load.describe()}", *locks]


def _lock_lines(health: Health) -> list[str]:
    """Return a table of the connections that hold write locks, or [] if there are none."""
    if not health.write_locks:
        return []
    names = ["write lock", "held for", "by", "session", "state", "waiting", "last statement"]
    rows = [
        [
            lock.database,
            f"{lock.seconds:.1f} s",
            lock.address,
            lock.session,
            lock.state,
            lock.waiting,
            shortened(lock.sql),
        ]
        for lock in health.write_locks
    ]

    table = io.StringIO()
    WRITERS["table"](names, rows, table)
    return table.getvalue().splitlines()


class StatusDisplay:
    """Shows successive states: on a terminal in place, otherwise one below the other."""

    def __init__(self) -> None:
        self._events: deque[str] = deque(maxlen=_MAX_EVENTS)
        self._before: Health | None = None
        self._shown: list[str] = []

    def show(self, health: Health) -> None:
        """Show a state, and what has changed since the previous one."""
        if self._before is not None:
            now = time.strftime("%H:%M:%S")
            events = changes(self._before, health)
            self._events += [f"{now} {printable(describe_change(change))}" for change in events]
        self._before = health

        if self._shown and sys.stdout.isatty():
            columns = shutil.get_terminal_size().columns
            # A long line wraps, so divide its width by that of the terminal, rounding up.
            height = sum(max(1, -(-width(click.unstyle(line)) // columns)) for line in self._shown)
            click.echo(f"\x1b[{height}F\x1b[J", nl=False)  # to the first of these lines, and clear

        self._shown = [*table_lines(health), *self._events]
        click.echo("\n".join(self._shown))


def _print_json(health: Health) -> None:
    click.echo(json.dumps(as_json(health)))


def database_to_read(url: Options) -> str:
    """Return the database for --read: the members' own one if the URL names none."""
    return url.database if "database" in url.given else MEMBERS_DATABASE


def first_health(client: Client, timeout: float, database: str | None = None) -> Health:
    """Check the cluster; the member of `dir` gets `connect_timeout` to finish its start."""
    options = client.options
    deadline = time.monotonic() + (0 if options.dir is None else options.connect_timeout)
    while True:
        health = client.health(timeout, database=database)
        own = store_of(options).given[:1]
        is_behind = any(each.is_behind for each in health.members if each.address in own)
        if (health.leader is not None and not is_behind) or time.monotonic() >= deadline:
            return health
        time.sleep(_STARTUP_PAUSE)


def _poll(client: Client, timeout: float, database: str | None) -> Iterator[Health]:
    yield first_health(client, timeout, database)
    while True:
        yield client.health(timeout, database=database)


@click.command(
    cls=UrlCommand,
    epilog=examples(
        "dqlite-py cluster status db1:9001",
        "dqlite-py cluster status dqlite://db1:9001/app --read --json",
    ),
)
@url_argument
@click.option("--watch", is_flag=True, help="Repeat the check until Ctrl-C.")
@click.option(
    "--interval",
    metavar="SECONDS",
    type=Seconds(0),
    default=1.0,
    show_default=True,
    help="Time between the checks of --watch.",
)
@option(
    "--count",
    metavar="N",
    type=click.IntRange(1),
    show_default="no limit",
    help="Stop --watch after this many checks.",
)
@click.option("--json", "as_lines", is_flag=True, help="Print one line of JSON per check.")
@click.option(
    "--timeout",
    metavar="SECONDS",
    type=Seconds(0),
    default=1.0,
    show_default=True,
    help="Time limit for one check.",
)
@click.option("--read", is_flag=True, help="Also check that the database in URL can be read.")
def status(
    url: Options,
    watch: bool,
    interval: float,
    count: int | None,
    as_lines: bool,
    timeout: float,
    read: bool,
) -> int:
    """Show each member's role, state and release, and the recent load.

    The exit status is 0 if the cluster is healthy, 1 if it works with problems, 2 if it has no
    quorum or no leader, and 3 if too few members can be reached to tell. With --watch it is the
    status of the last check.
    """
    state = UNKNOWN
    show = _print_json if as_lines else StatusDisplay().show

    with Client(url) as client:
        checks = _poll(client, timeout, database_to_read(url) if read else None)
        try:
            for number, health in enumerate(itertools.islice(checks, count if watch else 1)):
                show(health)
                state = state_of(health)
                if watch and number + 1 != count:
                    time.sleep(interval)
        except KeyboardInterrupt:
            return state
    return state
