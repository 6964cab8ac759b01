"""A server's workers leave their member running for a successor; its main process can stop it."""

from __future__ import annotations

import socket
import sys
from contextlib import ExitStack, suppress
from pathlib import Path
from threading import TIMEOUT_MAX

from dqlite_dbapi.network.local_accounts import Peer
from dqlite_node import channel
from dqlite_node.channel_messages import Answer, StopRequest
from dqlite_node.control.member_log import MemberLog
from dqlite_node.control.process_state import GONE, wait_for_state
from dqlite_node.control.stop_at_exit import TIMEOUT
from dqlite_node.errors import NodeStopError

_PF_FORKNOEXEC = 0x40  #: the kernel's flag for a process that still runs its parent's program


def is_worker() -> bool:
    """Whether this process is a fork, or was started by `multiprocessing`."""
    module = sys.modules.get("multiprocessing.process")
    if module and module.parent_process():
        return True
    with suppress(OSError):
        flags = Path("/proc/self/stat").read_bytes().rpartition(b") ")[2].split()[6]
        return bool(int(flags) & _PF_FORKNOEXEC)
    return False


def stop_unused(directory: Path, handover_timeout: float) -> None:
    """Stop a shared member that no process uses, and log its last lines; never start one.

    Raises NodeStopError if it does not answer in time.
    """
    if (connection := channel.connect(directory)) is None:
        return

    name = channel.member_name(None, directory)
    seconds = max(0.0, handover_timeout)
    message: StopRequest = {"stop": channel.ALL if seconds else channel.NOTHING, "seconds": seconds}
    timeout = min(seconds + TIMEOUT, TIMEOUT_MAX)
    pid = Peer.of(connection).pid
    rest = b""
    answers: list[Answer]

    with connection, ExitStack() as stack, suppress(ConnectionError):  # it has just ended
        connection.settimeout(timeout)
        try:
            connection.sendall(channel.encode(message), socket.MSG_NOSIGNAL)
            while connection.recv(1, socket.MSG_PEEK):  # eventlet does not wait in `recvmsg`
                data, logs, *_ = socket.recv_fds(connection, channel.CHUNK, 1)
                answers, rest = channel.decode(rest + data)
                if logs:
                    log = MemberLog(logs[0], str(directory), answers[0]["log"])
                    stack.callback(log.forward, name, is_last=True)
                if any(answer["event"] in ("stopped", "failed") for answer in answers):
                    stack.callback(wait_for_state, pid, GONE)  # its port and lock are free then
        except TimeoutError as error:
            raise NodeStopError(
                f"member {name} did not stop within {timeout:g} s",
                hint="resume its process if it is paused, or end it",
            ) from error
