"""`python -m dqlite_node run`, `recover` and `assign-archive`.

Exit status of `run`: 0 after SIGTERM or SIGINT and an orderly stop, 1 if the member cannot start,
2 for wrong arguments, 3 if it ended by itself and is not started again, 4 if it had to be killed.
Logs go to stderr.
"""

from __future__ import annotations

import logging
import os
import queue
import signal
import socket
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from dqlite_dbapi.cli.help_text import argument, examples, option
from dqlite_dbapi.util.escaping import get_logger, printable
from dqlite_node.app import App
from dqlite_node.channel import SERVING
from dqlite_node.cli.flags import member_flags
from dqlite_node.cli.journal import JournalFormatter, with_priority
from dqlite_node.data.offline.recovery import Recovery
from dqlite_node.errors import ArchiveError, NodeError, NodeNotRunningError
from dqlite_node.gate.rights import ROLES
from dqlite_node.gate.tls import TLSFiles
from dqlite_node.node import Node
from dqlite_node.process.child import dequeue

CANNOT_START = 1
ENDED = 3
KILLED = 4
POLL_INTERVAL = 0.1

_log = get_logger("dqlite_node")


class Service(App):
    """An `App` whose member ends with it, since a service manager watches this process only."""

    _node_class = Node


def notify(message: str) -> None:
    """Send a message to the service manager, if there is one, as sd_notify does."""
    path = os.environ.get("NOTIFY_SOCKET", "")
    if not path:
        return
    address = "\0" + path[1:] if path.startswith("@") else path
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as channel:
        try:
            channel.sendto(message.encode(), address)
        except OSError as error:
            _log.warning("cannot notify the service manager: %s", error)


def _addresses(_context: object, _parameter: object, values: tuple[str, ...]) -> list[str]:
    parts = (part.strip() for value in values for part in value.split(","))
    return [part for part in parts if part]


@click.command(
    epilog=examples(
        "python -m dqlite_node run --data-dir data --address 127.0.0.1:9001",
        "python -m dqlite_node run --data-dir /var/lib/dqlite --address db1:9001 \\",
        "  --cluster db1:9001,db2:9001,db3:9001 --secret-file /etc/dqlite/secret",
    )
)
@click.option(
    "--data-dir",
    metavar="DIRECTORY",
    required=True,
    type=click.Path(path_type=Path),
    help="Directory for the member's data, created if missing. Each member needs its own.",
)
@click.option(
    "--address",
    metavar="HOST:PORT",
    required=True,
    help="Address at which other members and clients reach this member.",
)
@option(
    "--cluster",
    metavar="HOST:PORT,...",
    multiple=True,
    callback=_addresses,
    show_default="this member alone",
    help="Addresses of all members, separated by commas. Give all members the same list. Can be"
    " repeated.",
)
@option(
    "--node-id",
    metavar="ID",
    type=int,
    show_default="the stored id, else a random one",
    help="Id of the member. Without --cluster, a new member with an id other than 1 waits until"
    " `dqlite-py cluster add` adds it.",
)
@option(
    "--bind",
    "bind_address",
    metavar="HOST:PORT",
    show_default="same as --address",
    help="Address to listen on, such as 0.0.0.0:9001.",
)
@member_flags
@click.option(
    "--tls-ca",
    metavar="FILE",
    help="PEM file with the trusted certificate authorities. With --tls-cert, it enables TLS.",
)
@click.option("--tls-cert", metavar="FILE", help="PEM file with this member's certificate.")
@option(
    "--tls-key",
    metavar="FILE",
    show_default="same as --tls-cert",
    help="PEM file with the certificate's private key.",
)
@option(
    "--tls-server-name",
    metavar="NAME",
    show_default="the host of each address",
    help="Name to expect in the certificates of all members.",
)
@option(
    "--tls-default-role",
    type=click.Choice(ROLES),
    show_default="refuse such certificates",
    help="Role for certificates that name no role, such as go-dqlite's.",
)
@option(
    "--tls-connections",
    metavar="N",
    type=int,
    show_default=str(TLSFiles.connections),
    help="Maximum number of TLS connections from one client address.",
)
@click.option(
    "--log-level",
    default="info",
    show_default=True,
    type=click.Choice(["debug", "info", "warning", "error"]),
    help="Lowest level of the messages that are logged to stderr.",
)
def run(log_level: str, **options: Any) -> None:
    """Run one member of a cluster, as a service.

    Start it on each machine with the same --cluster, in any order. New members bootstrap a cluster
    together once all of them are up, or join the cluster that is already running.

    On SIGTERM or SIGINT the member hands over its leadership and role, and stops. On SIGHUP it
    reloads its certificate and its secret, unless it runs in a terminal: there SIGHUP stops it.
    """
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(JournalFormatter("%(levelname)s %(name)s: %(message)s"))
    logging.basicConfig(level=log_level.upper(), handlers=[handler])

    explicit = {name: value for name, value in options.items() if value is not None}
    files = {name[4:]: explicit.pop(name) for name in tuple(explicit) if name.startswith("tls_")}
    if files and not (files.get("ca") and files.get("cert")):
        raise click.UsageError("TLS needs a file for both --tls-ca and --tls-cert")
    if "join_role" in explicit:
        explicit["join_role"] = int(explicit["join_role"])

    try:
        tls = TLSFiles(**files) if files else None
    except NodeError as error:
        raise click.UsageError(error.message) from error
    sys.exit(serve({**explicit, "tls": tls}))


def serve(options: dict[str, Any]) -> int:
    """Run an `App` with these options; returns the exit status."""
    signals: queue.SimpleQueue[int] = queue.SimpleQueue()  # a handler may use it at any time
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, lambda number, _: signals.put(number))
    if os.isatty(2):  # the end of a terminal sends SIGHUP, too
        signal.signal(signal.SIGHUP, lambda *_: signals.put(signal.SIGTERM))

    try:
        app = Service(**options)
        app.start()
    except NodeError as error:
        _say(f"Error: {error}", err=True)
        return CANNOT_START

    status = watch(app, signals)
    notify("STOPPING=1")
    try:
        app.close()
    except NodeError as error:
        _say(f"Error: {error}", err=True)
        return status or KILLED
    return status


def _say(text: str, *, err: bool = False) -> None:
    text = printable(text, keep="\n")
    click.echo(with_priority(text, logging.ERROR) if err else text, err=err)


def watch(app: App, signals: queue.SimpleQueue[int]) -> int:
    """Wait for a signal to stop, or for the end of the member; returns the exit status.

    A member that waits for its cluster counts as started: the next machine may wait for that.
    """
    has_started = False
    reported = ""
    while (number := dequeue(signals, POLL_INTERVAL)) in (None, signal.SIGHUP):
        if number is not None:
            with suppress(NodeNotRunningError):  # it will read them when it starts again
                app.node.reload_tls()
        if app.node.is_lost:
            _say(f"the member has exited unexpectedly: {app.node.crash}", err=True)
            return ENDED

        trouble = app.node.trouble
        is_waiting = app.node.status != SERVING and bool(trouble)
        if not has_started and (app.is_ready or is_waiting):
            has_started = True
            _log.info("member %s is %s", app.address, "ready" if app.is_ready else "waiting")
            notify("READY=1")

        status = trouble or (f"member {app.id} at {app.address}" if app.is_ready else "")
        if has_started and status not in ("", reported):
            reported = status
            notify(f"STATUS={printable(status)}")
    return 0


@click.command(
    epilog=examples(
        "python -m dqlite_node recover --dry-run /var/lib/dqlite",
        "python -m dqlite_node recover /var/lib/dqlite --address db9:9001",
    )
)
@argument(
    "directories",
    "Data directories of the surviving members.",
    nargs=-1,
    required=True,
    type=click.Path(path_type=Path),
)
@option(
    "--newest",
    metavar="DIRECTORY",
    type=click.Path(path_type=Path),
    show_default="the one with the newest Raft log",
    help="Data directory to continue with.",
)
@option(
    "--address",
    metavar="HOST:PORT",
    show_default="unchanged",
    help="New address of the surviving member.",
)
@option(
    "--node-id",
    metavar="ID",
    type=int,
    show_default="random",
    help="New id of the surviving member.",
)
@click.option(
    "--gone",
    metavar="HOST:PORT,...",
    multiple=True,
    callback=_addresses,
    help="Addresses of lost members at which another program listens now. Can be repeated.",
)
@click.option(
    "--drop-damaged",
    is_flag=True,
    help="Drop the damaged end of a Raft log. Use this only if no other member has the data.",
)
@click.option("--dry-run", is_flag=True, help="Print what would be done, and change nothing.")
def recover(directories: tuple[Path, ...], dry_run: bool, **options: Any) -> None:
    """Recover a cluster that has lost its quorum for good.

    Stop all members first, and run the command only once. It turns the data directory with the
    newest data into a new cluster of one member, which other members can then join.

    Use it also if a cluster's only member does not start at a new address.
    """
    try:
        with Recovery(directories, _say, **options) as recovery:
            chosen = recovery.prepare()
            if dry_run:
                recovery.rehearse(chosen)
            else:
                recovery.carry_out(chosen)
    except (NodeError, OSError) as error:
        raise click.ClickException(printable(str(error), "\n")) from error


@click.command(
    "assign-archive",
    epilog=examples("python -m dqlite_node assign-archive /mnt/backup/books 3297041220608546238"),
)
@argument("location", "Folder or bucket of the archive, or of the branch to keep.")
@argument(
    "member_id",
    "Id of any member of the cluster, as `dqlite-py cluster status` shows it.",
    type=click.IntRange(1, 2**64 - 1),
)
@click.option("--key", metavar="FILE", help="Key file of an encrypted archive.")
def assign_archive(location: str, member_id: int, key: str | None) -> None:
    """Choose the cluster that owns an archive.

    The cluster takes the archive over within seconds, or when it starts. From then on, `restore
    --at now` gives its data, and the previous owner stops archiving. Earlier points in time can be
    restored until they expire.

    After a fork, `dqlite-py history` shows this command for each branch. Restores give the rows of
    the chosen branch at once, even if its cluster is gone.
    """
    from dqlite_node.archive.branches import split_location
    from dqlite_node.archive.objects import Objects
    from dqlite_node.archive.owner import assign

    try:
        location, branch = split_location(location)
        is_done = assign(Objects(location, key), member_id, branch)
    except ArchiveError as error:
        raise click.ClickException(printable(str(error), "\n")) from error

    if is_done:
        _say(f"the cluster of member {member_id} keeps {location}; the other branches are closed")
    else:
        _say(
            f"the cluster of member {member_id} may take {location} over, which it does as soon as"
            " it runs: see `dqlite-py cluster status`"
        )
