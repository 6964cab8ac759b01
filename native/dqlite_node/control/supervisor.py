"""The parent's side of a child process that hosts one member (`child` is the other side).

Parent and child have a channel: a socket pair with JSON lines both ways. The parent sends the
settings and whether the member has run before, then `{"stop": ...}` with what to give away first.
The child sends `{"event": "running"}`, "failed" or "stopped" with details, and "phase" and "roles"
at any time. The end of file on the channel also orders the child to stop, so a parent that
dies leaves no child behind.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import logging
import os
import queue
import re
import signal
import socket
import subprocess
import sys
import threading
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import asdict
from typing import Any

from dqlite_dbapi import NodeInfo
from dqlite_dbapi.util.escaping import get_logger
from dqlite_node import errors
from dqlite_node.errors import NodeCrashed, NodeError, NodeStartError, NodeStopError
from dqlite_node.settings import Facts, Settings

LAST_LINES = 40  #: lines of standard error that a NodeCrashed holds
LINE_LENGTH = 2000
LAST_WORDS = 3.0  #: seconds for the last lines; other processes may keep standard error open
#: Exit status of a member that ends itself because libdqlite cannot use its disk. The last line of
#: its standard error says why.
DISK_FAILED = os.EX_IOERR

#: Runs the child with its owner's module path, whose folders follow the channel's descriptor.
_CHILD = "import sys; sys.path[:] = sys.argv[2:]; from dqlite_node.process.child import run; run()"

_log = get_logger("dqlite_node")
_LEVEL = re.compile(r"<(\d+)>")


def _beyond_streams(end: socket.socket) -> socket.socket:
    """Move a socket to a descriptor above 2.

    A program without standard streams has 0 to 2 free, but the child gets its own streams there.
    """
    with end:
        return socket.socket(fileno=fcntl.fcntl(end, fcntl.F_DUPFD_CLOEXEC, 3))


class KnownCluster:
    """What a member's processes have told about its cluster; it outlives each of them."""

    def __init__(self) -> None:
        self.members: list[NodeInfo] = []  #: as last known; only with `Settings.roles`
        self.has_had_role = threading.Event()  #: it had its role, a leader and the newest writes


class MemberProcess:
    """One start of one member in a child process; call `start` once, then `stop` or `kill`.

    `phase`, `trouble` and `has_caught_up` are the last that the child has sent, see `HostedMember`.
    """

    def __init__(self, settings: Settings, *, start_timeout: float | None, stop_timeout: float,
                 launcher: Sequence[str], on_end: Callable[[], None],
                 cluster: KnownCluster) -> None:  # fmt: skip
        """Timeouts in seconds; the words of `launcher` go before the Python interpreter.

        `on_end` is called when the process has ended by itself after it ran. It must return at
        once: the thread that calls it has to end before the process can be replaced.
        """
        self.phase: str = ""
        self.trouble = ""
        self.has_caught_up = False
        self.wants_restart = False  #: it has stopped by itself, to join as a new member
        self._cluster = cluster
        self._has_role = False
        self._settings = settings
        self._start_timeout = start_timeout
        self._stop_timeout = stop_timeout
        self._launcher = tuple(launcher)
        self._last_lines: deque[str] = deque(maxlen=LAST_LINES)
        self._answers: queue.Queue[dict[str, Any] | None] = queue.Queue()
        self._on_end = on_end
        self._has_started = False
        self._has_stopped = False  # in order
        self._owner = os.getpid()
        self._end_expected = threading.Event()

    @property
    def pid(self) -> int:
        """The child's process id."""
        return self._process.pid

    @property
    def is_alive(self) -> bool:
        """Whether the process exists; it may be paused."""
        return self._process.poll() is None

    @property
    def has_crashed(self) -> bool:
        """Whether the process has ended although this side did not end it."""
        is_orderly = self._end_expected.is_set() or self.wants_restart
        return not self.is_alive and not is_orderly and not self.has_failed_disk

    @property
    def has_failed_disk(self) -> bool:
        """Whether the member has ended itself because libdqlite cannot use its disk."""
        return self._process.poll() == DISK_FAILED

    def start(self, *, returns: bool = False) -> Facts:
        """Start the process and wait until its member runs.

        returns: it has run before, so its directory must have its files.

        Raises the child's NodeStartError, NodeCrashed if it died, NodeStartError on timeout.
        """
        try:
            self._channel, theirs = map(_beyond_streams, socket.socketpair())
            try:
                with theirs:
                    self._process = self._spawn(theirs.fileno())
            except BaseException:
                self._channel.close()
                raise
        except OSError as error:
            raise NodeStartError(
                f"cannot start the process of member {self._settings.address}: {error}",
                address=self._settings.address,
            ) from error
        self._supervisor = threading.Thread(
            target=self._supervise, name=f"dqlite_node {self.pid}", daemon=True
        )
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()  # the supervisor waits for it
        self._supervisor.start()
        try:
            facts = self._wait_running(returns)
        except BaseException:
            self._finish(kill=True)
            raise
        self.phase = self.phase or facts.phase
        self._has_started = True
        return facts

    def stop(self, giving: str, handover_timeout: float | None = None) -> None:
        """Let the member hand over and stop; NodeStopError if it had to be killed instead."""
        if handover_timeout is None:
            handover_timeout = self._settings.handover_timeout
        self._end_expected.set()
        self._process.send_signal(signal.SIGCONT)  # it may be paused
        try:
            self._send({"stop": giving, "seconds": handover_timeout})
            answer = self._receive(self._stop_timeout + handover_timeout)
        except TimeoutError:
            answer = {"event": "failed", "message": "no answer in time"}
        except OSError:
            answer = None
        in_order = answer is not None and answer["event"] == "stopped"
        self._finish(kill=not in_order)
        if not in_order:
            reason = self.end().message if answer is None else answer["message"]
            raise NodeStopError(
                f"member {self._settings.address} did not stop and was killed: {reason}",
                address=self._settings.address,
            )

    def kill(self) -> None:
        """End the process with SIGKILL, as a crash or a power cut would."""
        self._end_expected.set()
        self._finish(kill=True)

    def send_signal(self, number: int) -> None:
        """Send a signal; does nothing if the process is gone."""
        self._process.send_signal(number)

    def pause(self) -> None:
        """Freeze the process; wait until the kernel has done so, since threads run on meanwhile."""
        self._process.send_signal(signal.SIGSTOP)
        with contextlib.suppress(ChildProcessError):  # the process is gone
            os.waitid(os.P_PID, self.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def discard(self) -> None:
        """Free the threads and the channel of a process that has ended."""
        self._finish(kill=False)

    def abandon(self) -> None:
        """Close the channel because the owner is gone: the child then ends itself.

        Does nothing in a process that was forked from the owner, because the owner still lives.
        """
        if os.getpid() != self._owner:
            return
        self._process.send_signal(signal.SIGCONT)  # it may be paused
        try:
            self._channel.shutdown(socket.SHUT_RDWR)
        except OSError:
            _log.debug("the channel to member %s is gone", self._settings.address)

    def end(self) -> NodeError:
        """Wait until the process has ended, and describe how.

        Returns NodeCrashed, or NodeStartError if libdqlite could not use the disk any more.
        """
        self._supervisor.join()
        return self._describe_end()

    def _describe_end(self) -> NodeError:
        lines, address = tuple(self._last_lines), self._settings.address
        if not self.has_failed_disk:
            # `subprocess` says 0 if the program ignores SIGCHLD, or if another part of it, such as
            # gunicorn's master, has waited for the process.
            is_unknown = self._has_started and not self._has_stopped
            returncode = self._process.returncode or (None if is_unknown else 0)
            return NodeCrashed.from_returncode(returncode, address, lines)
        reason = lines[-1] if lines else "libdqlite does not say why"
        return NodeStartError(
            f"data directory {self._settings.data_dir} cannot be used: {reason}",
            address=address,
            hint="check the disk; the member starts again as soon as it works",
        )

    def _spawn(self, descriptor: int) -> subprocess.Popen[bytes]:
        modules = map(os.path.abspath, sys.path)
        return subprocess.Popen(
            [*self._launcher, sys.executable, "-c", _CHILD, str(descriptor), *modules],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            pass_fds=[descriptor],
            start_new_session=True,  # so that Ctrl-C in a terminal does not reach it
        )

    def _wait_running(self, returns: bool) -> Facts:
        try:
            self._send({"settings": asdict(self._settings), "returns": returns})
            answer = self._receive(self._start_timeout)
        except TimeoutError as error:
            raise NodeStartError(
                f"member {self._settings.address} did not start within {self._start_timeout:g} s",
                address=self._settings.address,
                hint="if its data is large, raise start_timeout (--start-timeout) or omit it",
            ) from error
        except OSError:
            answer = None
        if answer is None:
            self._end_expected.set()
            raise self.end()
        if answer["event"] == "running":
            return Facts(**answer["facts"])
        self._end_expected.set()
        kind: type[NodeError] = getattr(errors, answer["kind"])
        raise kind(answer["message"], address=answer["address"], hint=answer["hint"])

    def _send(self, message: dict[str, Any]) -> None:
        self._channel.sendall(json.dumps(message).encode() + b"\n")

    def _receive(self, timeout: float | None) -> dict[str, Any] | None:
        """Return the next answer, None at the end of the channel; TimeoutError."""
        try:
            return self._answers.get(timeout=timeout)
        except queue.Empty:
            raise TimeoutError from None

    def _read(self) -> None:
        """Read what the child sends: keep its phase, and queue answers for `_receive`."""
        try:
            with self._channel.makefile("rb") as lines:
                for line in lines:
                    event = json.loads(line)
                    if event["event"] == "phase":
                        self.phase, self.trouble = event["phase"], event["trouble"]
                        self.has_caught_up = event["has_caught_up"]
                    elif event["event"] == "roles":
                        self._cluster.members = [NodeInfo(*each) for each in event["members"]]
                        self._has_role = event["is_settled"]
                    else:
                        self._has_stopped = event["event"] == "stopped"
                        self.wants_restart = event.get("wants_restart", False)
                        self._answers.put(event)
                    if self._has_role and self.has_caught_up:
                        self._cluster.has_had_role.set()
        except (OSError, ValueError) as error:  # a child that was killed may reset the channel
            _log.debug("the channel of member %s ended: %r", self._settings.address, error)
        self._answers.put(None)

    def _finish(self, *, kill: bool) -> None:
        if kill:
            self._process.kill()
        self._supervisor.join()
        self._reader.join(LAST_WORDS)
        self._channel.close()

    def _supervise(self) -> None:
        """Log the child's standard error until it ends, then report a crash."""
        logger = threading.Thread(target=self._log_lines, daemon=True)
        logger.start()
        # Unlike `wait()`, this holds no lock, which a forked process would find locked for ever.
        with contextlib.suppress(ChildProcessError):
            os.waitid(os.P_PID, self.pid, os.WEXITED | os.WNOWAIT)
        self._process.wait()
        logger.join(LAST_WORDS)
        self._reader.join(LAST_WORDS)
        if not self._end_expected.is_set():
            if self.wants_restart:
                _log.info("member %s has stopped for a restart", self._settings.address)
            elif self._has_stopped:
                _log.warning("member %s has stopped, as on SIGTERM", self._settings.address)
            elif not self.has_failed_disk:  # the node logs that once
                _log.error("%s", self._describe_end().message)
            if self._has_started:
                self._on_end()

    def _log_lines(self) -> None:
        stderr = self._process.stderr
        assert stderr is not None  # noqa: S101 - stderr=PIPE
        with stderr:
            for raw in iter(lambda: stderr.readline(LINE_LENGTH), b""):
                self._log_line(raw.decode(errors="replace").rstrip())

    def _log_line(self, line: str) -> None:
        member = f"member {self._settings.address}"
        marked = _LEVEL.match(line)
        text = line[marked.end() :] if marked else line
        self._last_lines.append(text)
        level = int(marked[1]) if marked else logging.INFO
        _log.log(level, "%s", text if text.startswith(member) else f"{member}: {text}")
