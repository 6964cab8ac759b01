"""`python -m dqlite_node run` and `recover`.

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

from dqlite_dbapi.util.escaping import get_logger, printable
from dqlite_node.app import App
from dqlite_node.channel import SERVING
from dqlite_node.cli.flags import app_flag, member_flags
from dqlite_node.data.recovery import Recovery
from dqlite_node.errors import NodeError, NodeNotRunningError
from dqlite_node.gate.rights import ROLES
from dqlite_node.gate.tls import TLSFiles
from dqlite_node.node import Node
from dqlite_node.process.child import take

CANNOT_START, ENDED, KILLED = 1, 3, 4
TICK = 0.1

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


@click.command()
@click.option(
    "--data-dir",
    required=True,
    type=click.Path(path_type=Path),
    help="Directory for the member's data; each member needs its own.",
)
@click.option(
    "--address", required=True, help="host:port under which members and clients reach this member."
)
@click.option(
    "--cluster",
    multiple=True,
    callback=_addresses,
    help="Addresses of all members, separated by commas; you can also repeat the option.",
)
@member_flags("bootstrap", before="failure_domain")
@click.option("--node-id", type=int, help="Id of the member; random by default.")
@click.option(
    "--bind", "bind_address", help="host:port to listen at, if it differs from --address."
)
@app_flag("voters", "Target number of voters; must be odd.")
@app_flag("standbys", "Target number of standbys.")
@member_flags("failure_domain", before="network_latency_ms")
@app_flag("weight", "Members with a lower weight become voters first.")
@app_flag(
    "adjust_interval",
    "Seconds after which a member that does not answer loses its vote to another.",
)
@member_flags("network_latency_ms", before="connect_timeout")
@click.option(
    "--restart",
    type=int,
    help="How often a crashed member is started again within a minute; 0: never.",
)
@member_flags("connect_timeout", before="handover_timeout")
@click.option(
    "--start-timeout",
    type=float,
    help="Seconds that the member may take to load its data; no limit by default.",
)
@click.option("--stop-timeout", type=float, help="Seconds that the member may take to stop.")
@member_flags("handover_timeout", before="extensions")
@click.option(
    "--launcher",
    multiple=True,
    help="Command that starts the Python interpreter of the member's process, such as another"
    " loader; repeat the option for its arguments.",
)
@member_flags("extensions")
@click.option("--tls-ca", help="PEM file with the trusted authorities; enables TLS.")
@click.option("--tls-cert", help="PEM file with this member's certificate.")
@click.option("--tls-key", help="PEM file with the key, if it is not in the file of --tls-cert.")
@click.option(
    "--tls-server-name",
    help="Name in all members' certificates, if they do not contain the hosts of the addresses.",
)
@click.option(
    "--tls-default-role",
    type=click.Choice(ROLES),
    help="Role for certificates without a role, such as go-dqlite's. By default they are refused.",
)
@click.option(
    "--tls-connections",
    type=int,
    help="Maximum number of connections from one client address; 256 by default.",
)
@click.option(
    "--log-level",
    default="info",
    show_default=True,
    type=click.Choice(["debug", "info", "warning", "error"]),
    help="Least severe messages to log.",
)
def run(log_level: str, **options: Any) -> None:
    """Run a member. On SIGTERM or SIGINT it hands over to other members and stops.

    On SIGHUP it reads certificate and secret again; in a terminal, which may be closed, it stops.
    """
    logging.basicConfig(
        stream=sys.stderr, level=log_level.upper(), format="%(levelname)s %(name)s: %(message)s"
    )
    given = {name: value for name, value in options.items() if value is not None}
    files = {name[4:]: given.pop(name) for name in tuple(given) if name.startswith("tls_")}
    if files and not (files.get("ca") and files.get("cert")):
        raise click.UsageError("TLS needs a file for both --tls-ca and --tls-cert")
    if "join_role" in given:
        given["join_role"] = int(given["join_role"])
    try:
        tls = TLSFiles(**files) if files else None
    except NodeError as error:
        raise click.UsageError(error.message) from error
    sys.exit(serve({**given, "tls": tls}))


def serve(options: dict[str, Any]) -> int:
    """Run an `App` with these options; returns the exit status."""
    signals: queue.SimpleQueue[int] = queue.SimpleQueue()  # a handler may use it at any moment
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
    click.echo(printable(text, keep="\n"), err=err)


def watch(app: App, signals: queue.SimpleQueue[int]) -> int:
    """Wait for a signal to stop, or for the end of the member; returns the exit status.

    A member that waits for its cluster has started, too: the next machine may need that.
    """
    has_started, told = False, ""
    while (number := take(signals, TICK)) in (None, signal.SIGHUP):
        if number is not None:
            with suppress(NodeNotRunningError):  # it will read them when it starts again
                app.node.reload_tls()
        if app.node.is_lost:
            _say(f"the member has ended by itself: {app.node.crash}", err=True)
            return ENDED
        trouble = app.node.trouble
        waits = app.node.status != SERVING and bool(trouble)
        if not has_started and (app.is_ready or waits):
            has_started = True
            _log.info("member %s is %s", app.address, "ready" if app.is_ready else "waiting")
            notify("READY=1")
        status = trouble or (f"member {app.id} at {app.address}" if app.is_ready else "")
        if has_started and status not in ("", told):
            told = status
            notify(f"STATUS={printable(status)}")
    return 0


@click.command()
@click.argument("directories", nargs=-1, required=True, type=click.Path(path_type=Path))
@click.option(
    "--newest",
    type=click.Path(path_type=Path),
    help="Directory to continue with; by default the one with the newest log.",
)
@click.option("--address", help="New address of the surviving member, if it has changed.")
@click.option("--node-id", type=int, help="New id of the surviving member; random by default.")
@click.option(
    "--gone",
    multiple=True,
    callback=_addresses,
    help="Addresses of lost members that other programs use now.",
)
@click.option(
    "--drop-damaged",
    is_flag=True,
    help="Drop the damaged end of a log. Use this only if no other member has the data.",
)
@click.option("--dry-run", is_flag=True, help="Only print what would be done.")
def recover(directories: tuple[Path, ...], dry_run: bool, **options: Any) -> None:
    """Make a new cluster from the newest of the surviving data DIRECTORIES.

    Use it once, after a cluster has lost its majority for good, with every member stopped. Use it
    also when the address of a cluster's only member has changed.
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
