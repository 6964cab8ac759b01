"""Accepts the processes that attach to a member, sends them its state, and stops after the last."""

from __future__ import annotations

import logging
import os
import queue
import secrets
import selectors
import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Unpack, cast

from dqlite_dbapi.network.local_accounts import Peer
from dqlite_dbapi.util.escaping import get_logger
from dqlite_node import channel
from dqlite_node.channel import ALL, LEADERSHIP, NOTHING, MemberInfo
from dqlite_node.channel_messages import Answer, Details, Event, Hello, Options, State, StopRequest
from dqlite_node.data.overwrite_detection import freeze
from dqlite_node.errors import NodeError, NodeStartError
from dqlite_node.pinned_directory import with_real_path
from dqlite_node.process.container_lifetime import Rank, is_in_container, rank_of
from dqlite_node.process.option_conflicts import OptionMatch, compare, needs_restart
from dqlite_node.process.socket_files import SocketFiles

PREPARE = "prepare"  #: the command to prepare for the container's exit, without stopping
LINGER = 4.0  #: seconds that a shared member waits for a new process, after a kill or a reload
STOP_TIMEOUT = 4.0  #: seconds that an unshared member may take to stop once its program is gone
SHARED_STOP_TIMEOUT = 30.0  #: the same for a shared member, after its handover
TICK = 0.1  #: seconds
LOG = 2  #: the descriptor of an in-memory file, which the attached processes read
MAX_LOG = 2**23  #: bytes at which the log is truncated
MAX_IDLE_LOG = 2**15  #: the same after IDLE_TIME without a line
IDLE_TIME = 5.0  #: seconds

_log = get_logger("dqlite_node")


class Attachment:
    """The channel to one attached process. Sending never blocks, as the process may be frozen."""

    def __init__(self, connection: socket.socket) -> None:
        connection.setblocking(False)
        self.socket = connection
        self.rank = rank_of(Peer.of(connection).pid)
        self.stop_request: StopRequest = {}  #: set once it has asked to detach
        self.requested_at = 0.0
        self.prepare_number = 0  #: the number of the PREPARE command that it waits for
        self.match: OptionMatch | None = None  #: None until it is accepted
        self.is_url = False  #: its connections follow the member to another address
        self.is_stale = False  #: it lacks the newest state
        self._received = b""
        self._unsent = b""

    @property
    def may_return(self) -> bool:
        """Whether its `App` was just garbage-collected, so that it may create another one."""
        is_freed = self.stop_request.get("reason") == channel.FREED
        return is_freed and time.monotonic() < self.requested_at + LINGER

    def receive(self) -> list[Any] | None:
        """Return the messages that have arrived, or None if the channel is closed or unusable."""
        try:
            data = self.socket.recv(channel.CHUNK)
            messages, self._received = channel.decode(self._received + data)
        except BlockingIOError:
            return []
        except OSError, ValueError:
            return None
        return messages if data and len(self._received) <= channel.MAX_MESSAGE else None

    def send(self, event: Event, *descriptors: int, **details: Unpack[Details]) -> None:
        """Send a message, or keep it for `flush`. Only the first one may have descriptors."""
        texts = {k: with_real_path(v) for k, v in details.items() if isinstance(v, str)}
        self._unsent += channel.encode(cast(Answer, {"event": event, **details, **texts}))
        if descriptors:
            with suppress(OSError):
                sent = socket.send_fds(self.socket, [self._unsent], descriptors)
                self._unsent = self._unsent[sent:]
        self.flush()

    def flush(self) -> bool:
        """Send buffered data; return whether the buffer is empty now."""
        if self._unsent:
            with suppress(OSError):
                sent = self.socket.send(self._unsent)
                self._unsent = self._unsent[sent:]
        return not self._unsent


class Attachments:
    """All processes attached to this member, served by one thread. The methods are thread-safe."""

    def __init__(self, starter: socket.socket, hello: Hello, options: Options) -> None:
        """`hello`: the first message of the process that has started this one with `options`."""
        #: For the main thread: what to hand over at a stop, or another command. Signal-safe.
        self.commands: queue.SimpleQueue[str] = queue.SimpleQueue()
        self.handover_timeout: float | None = None  #: seconds, if the last process has set it
        self.wants_restart = False  #: whether the attached processes have to start a new member
        self.prepared = 0  #: how many PREPARE commands the main thread has carried out
        self._prepare_count = 0  # how many were queued

        self._options = options
        self._hello = hello
        self._parent = os.getppid()
        self._starter = Attachment(starter)
        self._starter.is_url = hello.get("is_url", False)
        self._processes = [self._starter]
        self._listener: socket.socket | None = None
        self._socket_files: SocketFiles | None = None

        self._state: State = {}
        self._lock = threading.RLock()
        self._is_ending = False
        self._last_used = time.monotonic()
        self._log_size = 0
        self._last_logged = 0.0

    def listen(self, folder: str, pinned: Path, lock: int, owner: int) -> None:
        """Accept the starter, and from now on processes of root and of the account `owner`.

        `lock`: the descriptor of the lock file in `folder`, which this process has locked.
        `pinned`: the path by which the member reaches that folder.
        """
        self._pinned = pinned
        self._owner = owner
        with suppress(OSError):  # a full disk
            os.pwrite(lock, secrets.token_bytes(channel.TOKEN_SIZE), 0)
        self._state |= {"folder": folder, **channel.describe_lock(lock)}

        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(channel.socket_name(lock))
        self._listener.listen(socket.SOMAXCONN)
        self._listener.setblocking(False)

        self._selector = selectors.DefaultSelector()
        self._selector.register(self._listener, selectors.EVENT_READ, self._add_if_owner)
        self._socket_files = SocketFiles(pinned, owner, self._selector)
        self._selector.register(self._starter.socket, selectors.EVENT_READ, self._starter)

        self._starter.match = compare(self._hello, self._options, is_needed=True).match
        self._starter.send("accepted", options=self._options)
        threading.Thread(target=self._serve, name="users", daemon=True).start()

    def report(self, **changes: Unpack[State]) -> None:
        """Update the state that the attached processes see."""
        with self._lock:
            self._state |= changes
            if "archiving" in changes:  # progress resets the timeouts of a stop
                self._last_used = time.monotonic()
            for process in self._accepted:
                process.is_stale = True
            self._send_state()

    def end(self, handover: str, *, wants_restart: bool = False) -> None:
        """Ask the member to stop, only once. New processes then wait for the next member."""
        with self._lock:
            if not self._is_ending:
                self._is_ending = True
                self.wants_restart = wants_restart
                self.commands.put(handover)

    def finish(self, event: Event, **details: Unpack[Details]) -> None:
        """Stop listening, and send the last message."""
        with self._lock:
            self._is_ending = True
            # At the exit, the kernel may close a channel first, and so let its process go on.
            if self._listener:
                self._listener.shutdown(socket.SHUT_RDWR)
            self._close_socket_files()
            for process in self._processes:
                if process.match or process is self._starter:
                    process.send(event, **details)

    @property
    def _accepted(self) -> list[Attachment]:
        return [process for process in self._processes if process.match]

    def _serve(self) -> None:
        while True:
            ready = [key for key, _ in self._selector.select(TICK)]
            processes = [key.data for key in ready if isinstance(key.data, Attachment)]
            with self._lock:
                # Handle departures first: a new process may be replacing one that leaves.
                for process in sorted(processes, key=lambda process: not process.match):
                    self._receive(process)
                self._tick()

            for key in ready:
                if key.data not in processes:
                    self._accept(cast(socket.socket, key.fileobj), key.data)

    def _accept(self, listener: socket.socket, handle: Callable[[socket.socket], None]) -> None:
        try:
            connection, _ = listener.accept()
        except OSError:  # no descriptor is free, or the member has finished
            time.sleep(TICK)
            return
        with self._lock:
            handle(connection)

    def _add_if_owner(self, connection: socket.socket) -> None:
        """Check who has connected, since an abstract socket has no permissions."""
        if Peer.of(connection).runs_as(0, self._owner):
            self._add(connection)
            return

        problem = f"the member in {self._options['data_dir']} belongs to user {self._owner}"
        error = NodeStartError(problem, hint="run this program as that user, or as root")
        Attachment(connection).send("refused", **channel.describe(error))
        connection.close()

    def _add(self, connection: socket.socket) -> None:
        self._processes.append(Attachment(connection))
        self._selector.register(connection, selectors.EVENT_READ, self._processes[-1])

    def _add_client(self, connection: socket.socket) -> None:
        """Forward an SQL connection from another container; close it unless libdqlite runs."""
        is_serving = "facts" in self._state and self._state["phase"] == channel.SERVING
        with connection, suppress(OSError):
            if self._socket_files and is_serving:
                self._socket_files.forward(connection, MemberInfo(*self._state["facts"]).address)

    def _close_socket_files(self) -> None:
        if self._socket_files:
            self._socket_files.close()

    def _receive(self, process: Attachment) -> None:
        messages = process.receive()
        if messages is None:
            self._drop(process)
            if process.match and not self._accepted:
                self._end_if_private()
            if process.match and self._outranks_others(process):
                self._prepare()  # nobody waits for it, so the container may end first
            return

        for message in messages:
            if process not in self._processes:
                return
            if process.match is None:
                self._handle_hello(process, message)
            if process.match and "stop" in message:
                process.stop_request = message
                process.requested_at = time.monotonic()
                self._release(process)

    def _release(self, process: Attachment) -> None:
        """Let a process detach. If its container may exit next, delay it until that is safe.

        A worker cannot know whether its server is replacing it or exiting. So a member with an
        address prepares to be killed, and keeps running.
        """
        others = [each for each in self._accepted if each is not process]
        has_address = bool(self._options["address"])
        awaits_worker = has_address and process.stop_request.get("reason") == channel.WORKER_EXIT

        if not self._outranks_others(process):
            self._detach(process)
        elif self._is_ending or ((others or has_address) and process.may_return):
            return
        elif awaits_worker or any(each.rank is not Rank.OUTSIDE for each in others):
            process.prepare_number = process.prepare_number or self._prepare()
            if process.prepare_number <= self.prepared:
                self._detach(process)
        elif others:
            self.end(LEADERSHIP, wants_restart=True)
        else:
            self.handover_timeout = process.stop_request["seconds"]
            self.end(process.stop_request["stop"])

    def _outranks_others(self, process: Attachment) -> bool:
        return all(each.rank < process.rank for each in self._accepted if each is not process)

    def _prepare(self) -> int:
        """Queue a PREPARE command if the member runs in a container; return its number, or 0."""
        if not (is_in_container() and self._hello["is_shared"] and "facts" in self._state):
            return 0
        self.commands.put(PREPARE)
        self._prepare_count += 1
        return self._prepare_count

    def _detach(self, process: Attachment) -> None:
        process.send("left")
        self._drop(process)

    def _end_if_private(self) -> None:
        """Exit when the last process is killed: its shell may be copying the directory already.

        All commits are on disk, so the files stay as they are. The process goes on only if an
        archive needs the last commits, or root has to give the files to their owner.
        """
        if self._options["address"] or self._is_ending or "facts" not in self._state:
            return

        self._close_socket_files()
        freeze(self._pinned)
        if not self._options["archive"] and self._owner == os.geteuid():
            os._exit(0)
        self.end(NOTHING)

    def _drop(self, process: Attachment) -> None:
        self._selector.unregister(process.socket)
        self._processes.remove(process)
        process.socket.close()

    def _handle_hello(self, process: Attachment, hello: Hello) -> None:
        """Accept a new process, refuse it, or stop so that it can start the member it wants."""
        try:
            self._admit(process, hello)
        except NodeError as error:
            process.send("refused", **channel.describe(error))
        except (KeyError, TypeError, ValueError) as error:
            problem = NodeError(f"the running member does not understand this process: {error!r}")
            process.send("refused", **channel.describe(problem))

        if process.match is None:
            self._drop(process)

    def _admit(self, process: Attachment, hello: Hello) -> None:
        # A stop as the first message comes from `server_workers.stop_unused`.
        if "stop" in hello:
            if self._hello["is_shared"]:
                process.match = OptionMatch.TOLERATES
                process.send("accepted", LOG, log=os.fstat(LOG).st_size)
            return

        others = {each.match for each in self._accepted if not each.stop_request}
        if not self._is_ending and not (hello["is_shared"] and self._hello["is_shared"]):
            if others:
                raise channel.in_use(self._options["data_dir"])
            self.end(LEADERSHIP)
        if self._is_ending:
            process.send("ending")
            return

        is_needed = bool(others or self._options["address"])
        result = compare(hello, self._options, is_needed=is_needed)
        if needs_restart({result.match, *others}) or self._yields_to(hello):
            self._stop_for_restart()
            process.send("ending", options=self._options if is_needed else None)
        elif result.refusal:
            raise result.refusal
        else:
            process.match = result.match
            process.is_stale = True
            process.is_url = hello.get("is_url", False)

            start = os.fstat(LOG).st_size if "facts" in self._state else 0
            level = logging.INFO if result.match is OptionMatch.TOLERATES else logging.WARNING
            details: Details = {"options": self._options, "log": start, "level": level}
            details |= {"archive": channel.archive_id(self._options), "remark": result.notice}
            process.send("accepted", LOG, **details)

    def _yields_to(self, hello: Hello) -> bool:
        """Scripts with only `dir` must not keep out the application that has the full URL."""
        brings_address = hello["options"]["address"] and not self._options["address"]
        can_follow = all(process.is_url for process in self._accepted)
        return bool(brings_address and can_follow and hello.get("has_waited"))

    def _stop_for_restart(self) -> None:
        if not self._is_ending:
            _log.info("it stops, to be started with other options or by another release")
            self.end(LEADERSHIP, wants_restart=True)

    def _tick(self) -> None:
        self._check_directory()
        self._trim_log()
        self._send_state()

        is_shared = self._hello["is_shared"]
        if self._socket_files and is_shared and not self._options["address"]:
            self._socket_files.open_on_request(self._add, self._add_client)

        # A process that was forked in C may keep the channel of a dead parent open.
        if not is_shared and self._starter in self._processes and os.getppid() != self._parent:
            self._drop(self._starter)
        for process in self._accepted:
            if process.stop_request and not self._is_ending:
                self._release(process)

        matches = {process.match for process in self._accepted}
        if needs_restart(matches):
            self._stop_for_restart()

        # A process that has requested the stop enforces its own timeout; the others only wait.
        needs_timeout = is_shared and self._is_ending and self.handover_timeout is None
        if (matches and not needs_timeout) or (is_shared and "facts" not in self._state):
            self._last_used = time.monotonic()
            return

        unused = time.monotonic() - self._last_used
        linger = LINGER if is_shared else 0
        handover = self._options["handover_timeout"]
        limit = handover + SHARED_STOP_TIMEOUT if is_shared else STOP_TIMEOUT
        if unused > linger + limit:
            os._exit(1)
        if unused >= linger:
            self.end(ALL if is_shared else LEADERSHIP)

    def _send_state(self) -> None:
        for process in self._accepted:
            if process.flush() and process.is_stale:
                process.is_stale = False
                process.send("state", **self._state)

    def _trim_log(self) -> None:
        """Wake the attached processes if the log has grown, and keep it short."""
        size = os.fstat(LOG).st_size
        if size != self._log_size:
            self._log_size = size
            self._last_logged = time.monotonic()
            self.report()

        is_idle = time.monotonic() > self._last_logged + IDLE_TIME
        if size > (MAX_IDLE_LOG if is_idle else MAX_LOG):
            os.ftruncate(LOG, 0)

    def _check_directory(self) -> None:
        """Exit if the directory is gone: whatever the member commits from now on would be lost."""
        if channel.is_replaced(self._state["folder"], self._state):
            _log.info("it was deleted, moved or copied over while the member ran")
            self._close_socket_files()
            os._exit(channel.DISK_FAILED)
