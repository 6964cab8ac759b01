"""The child process that hosts one member; its first argument is the channel's descriptor.

It hands over and stops when the parent asks for it, on SIGTERM, and when the parent is gone: at the
end of file on the channel, or when the process has another parent. On SIGHUP it reads its
certificate again. `supervisor` describes the channel.
"""

from __future__ import annotations

import json
import logging
import os
import queue
import resource
import signal
import socket
import sys
import threading
from contextlib import suppress
from dataclasses import asdict
from typing import Any, TypeVar

from dqlite_dbapi import NodeInfo
from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.data.damage import unreadable_hint
from dqlite_node.errors import NodeError, NodeStartError
from dqlite_node.process.member import ALL, LEADERSHIP, NOTHING, HostedMember, disk_problem
from dqlite_node.process.memory import DISK_THREADS, statement_threads
from dqlite_node.settings import Settings

T = TypeVar("T")
STOP_DEADLINE = 4.0  #: seconds that a child without parent may take to stop
RELOAD = "reload"  #: the order to read the certificate again
PARENT_CHECK = 1.0  #: seconds between checks for another parent


def take(orders: queue.SimpleQueue[T], seconds: float) -> T | None:
    """Return the next order, None after so long. A signal handler may put one at any moment."""
    # Before CPython 3.13 the first `get` with a timeout waits for ever if it begins after that
    # time, as can happen on a busy machine. A `get_nowait` before it prevents that.
    with suppress(queue.Empty):
        return orders.get_nowait()
    with suppress(queue.Empty):
        return orders.get(timeout=seconds)
    return None


class Channel:
    """The child's end of the channel, and its queue of orders from the parent and from signals."""

    def __init__(self, descriptor: int) -> None:
        self._socket = socket.socket(fileno=descriptor)
        self._lines = self._socket.makefile("rb")
        self._orders: queue.SimpleQueue[str] = queue.SimpleQueue()
        self._sending = threading.Lock()
        self.is_cut = False  #: whether the parent's end is closed
        self.wants_restart = False  #: whether the member has asked for a new process
        self.handover_timeout: float | None = None  #: seconds, if the parent has set some

    def settings(self) -> tuple[Settings, bool]:
        """Read the first line: the settings, and whether the member has run before."""
        first = json.loads(self._lines.readline())
        return Settings.from_json(first["settings"]), first["returns"]

    def listen(self) -> None:
        """Start the thread that reads orders; at the end of file it limits the time to stop."""
        threading.Thread(target=self._read, name="orders", daemon=True).start()

    def _read(self) -> None:
        for line in self._lines:
            order = json.loads(line)
            self.handover_timeout = order["seconds"]
            self._orders.put(order["stop"])
        self.is_cut = True
        self._orders.put(LEADERSHIP)
        threading.Timer(STOP_DEADLINE, os._exit, [1]).start()

    def on_signal(self, number: int, _frame: object) -> None:
        """Queue the order of a signal. It takes no lock, since the next signal may interrupt it.

        SIGTERM gives away leadership and role before the stop, as a service manager wants it.
        """
        self._orders.put(RELOAD if number == signal.SIGHUP else ALL)

    def restart(self) -> None:
        """Queue the order to stop, after which the parent starts a new process."""
        self.wants_restart = True
        self._orders.put(NOTHING)

    def next_order(self, parent: int) -> str:
        """Wait for an order, or until `parent` is no longer this process's parent.

        Returns RELOAD, or what to give away before the stop.
        """
        while (order := take(self._orders, PARENT_CHECK)) is None:
            if os.getppid() != parent:
                return LEADERSHIP
        return order

    def send(self, event: str, **facts: Any) -> None:
        """Send one line; does nothing if the parent is gone."""
        try:
            with self._sending:
                self._socket.sendall(json.dumps({"event": event, **facts}).encode() + b"\n")
        except OSError:
            get_logger("dqlite_node").debug("the parent is gone and cannot hear %r", event)

    def send_phase(self, phase: str, trouble: str, has_caught_up: bool) -> None:
        """Send a change of what `HostedMember` reports."""
        self.send("phase", phase=phase, trouble=trouble, has_caught_up=has_caught_up)

    def send_roles(self, members: list[NodeInfo], is_settled: bool) -> None:
        """Send what a `RoleThread` reports."""
        self.send("roles", members=members, is_settled=is_settled)


def raise_descriptor_limit() -> None:
    """Use as many descriptors as the system grants: each connection needs some."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def set_pool_threads(for_statements: int) -> None:
    """Tell libuv how many threads to start; each long statement takes one."""
    os.environ["UV_THREADPOOL_SIZE"] = str(for_statements + DISK_THREADS)


def describe(error: NodeError) -> dict[str, str | None]:
    """Return the fields from which the parent makes the same error."""
    return {
        "kind": type(error).__name__,
        "message": error.message,
        "address": error.address,
        "hint": error.hint,
    }


def main(descriptor: int) -> int:
    """Host the member described on the channel; returns exit status 0 if it was told to stop."""
    parent = os.getppid()
    raise_descriptor_limit()
    logging.basicConfig(format="<%(levelno)s>%(message)s", level=logging.INFO)
    channel = Channel(descriptor)
    signal.signal(signal.SIGTERM, channel.on_signal)
    signal.signal(signal.SIGHUP, channel.on_signal)
    settings, returns = channel.settings()
    set_pool_threads(statement_threads(settings))
    member = HostedMember(settings, channel.send_phase, channel.send_roles, channel.restart)
    channel.listen()
    try:
        facts = member.start(returns=returns)
        channel.send("running", facts=asdict(facts))
        while (order := channel.next_order(parent)) == RELOAD:
            member.reload_tls()
        member.stop(order, channel.handover_timeout)
    except NodeError as error:
        channel.send("failed", **describe(error))
        return 1
    except OSError as error:
        problem, hint = disk_problem(settings, error), unreadable_hint(settings.data_dir)
        failure = NodeStartError(problem, address=settings.address, hint=hint)
        channel.send("failed", **describe(failure))
        return 1
    channel.send("stopped", wants_restart=channel.wants_restart)
    return int(channel.is_cut)


def run() -> None:
    """Be the process of a member until it ends; `supervisor` starts it so."""
    os.chdir("/")  # so that it keeps no file system in use
    status = main(int(sys.argv[1]))
    sys.stderr.flush()
    os._exit(status)  # without cleanup, which libdqlite's remaining threads would not survive
