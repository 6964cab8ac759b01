"""The member's side of its channels: admits users, informs them, and ends after the last one."""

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
from typing import Any, cast

from dqlite_dbapi.network.sockets import Peer
from dqlite_dbapi.util.escaping import get_logger
from dqlite_node import channel
from dqlite_node.channel import ALL, LEADERSHIP, NOTHING, Message
from dqlite_node.data.manifest import freeze
from dqlite_node.errors import NodeError, NodeStartError
from dqlite_node.pinned_directory import with_real_path
from dqlite_node.process.container import Rank, is_in_container, rank_of
from dqlite_node.process.option_conflicts import Options, Standing, compare, is_unwanted
from dqlite_node.process.socket_files import SocketFiles

PREPARE = "prepare"  #: the order to get ready for the end of the container, without a stop
LINGER = 4.0  #: seconds that a shared member waits for a new user, after a kill or in a reload
STOP_DEADLINE = 4.0  #: seconds that a member of one program may take to stop, when that is gone
SHARED_DEADLINE = 30.0  #: the same for a shared member, after its hand-over
TICK = 0.1  #: seconds
LOG = 2  #: the descriptor of a file in memory, which the users read
#: Bytes after which the log is emptied: after QUIET seconds without a line, and at any moment.
LONG_LOG, LONGEST_LOG, QUIET = 2**15, 2**23, 5.0

_log = get_logger("dqlite_node")


class User:
    """The channel to one user. Sending never waits, since a user may be frozen."""

    def __init__(self, connection: socket.socket) -> None:
        connection.setblocking(False)
        self.socket = connection
        self.rank = rank_of(Peer.of(connection).pid)
        self.order: Message = {}  #: by which it has asked to leave
        self.ordered_at = 0.0
        self.preparation = 0  #: the number of the order PREPARE that it waits for
        self.standing: Standing | None = None  #: None until it is accepted
        self.is_url = False  #: its connections follow the member to another address
        self.is_behind = False  #: it lacks the newest state
        self._received = self._unsent = b""

    @property
    def may_return(self) -> bool:
        """Whether Python has just freed its `App`, so that its program may make another one."""
        is_freed = self.order.get("reason") == channel.FREED
        return is_freed and time.monotonic() < self.ordered_at + LINGER

    def receive(self) -> list[Message] | None:
        """Return the messages that have come; None at the end."""
        try:
            data = self.socket.recv(channel.CHUNK)
            messages, self._received = channel.decode(self._received + data)
        except BlockingIOError:
            return []
        except (OSError, ValueError):
            return None
        return messages if data else None

    def send(self, event: str, *descriptors: int, **details: Any) -> None:
        """Send a message, or keep it for `flush`. Only the first one may have descriptors."""
        texts = {key: with_real_path(it) for key, it in details.items() if isinstance(it, str)}
        self._unsent += channel.encode({"event": event, **details, **texts})
        if descriptors:
            with suppress(OSError):
                sent = socket.send_fds(self.socket, [self._unsent], descriptors)
                self._unsent = self._unsent[sent:]
        self.flush()

    def flush(self) -> bool:
        """Send what is left; whether all has been sent."""
        if self._unsent:
            with suppress(OSError):
                self._unsent = self._unsent[self.socket.send(self._unsent) :]
        return not self._unsent


class Users:
    """All users of this process's member; a thread serves them. Any thread may call the methods."""

    def __init__(self, starter: socket.socket, hello: Message, options: Options) -> None:
        """`hello`: the first message of the process that has started this one with `options`."""
        #: What to give away before the stop, or another order; a signal handler may put one.
        self.orders: queue.SimpleQueue[str] = queue.SimpleQueue()
        self.handover_timeout: float | None = None  #: seconds, if the last user has set some
        self.wants_restart = False  #: whether the users have to start a new process
        self.prepared = 0  #: how many orders PREPARE the main thread has carried out
        self._preparations = 0  # how many were given
        self._options, self._hello = options, hello
        self._parent = os.getppid()
        self._starter = User(starter)
        self._starter.is_url = hello.get("is_url", False)
        self._users = [self._starter]
        self._socket_files: SocketFiles | None = None
        self._state: Message = {}
        self._lock = threading.RLock()
        self._is_ending = False
        self._last_used = time.monotonic()
        self._log_size, self._last_logged = 0, 0.0

    def listen(self, folder: str, pinned: Path, lock: int, owner: int) -> None:
        """Accept the starter, and from now on processes of root and of the account `owner`.

        `lock`: the descriptor of the lock file in `folder`, which this process has locked.
        `pinned`: the path by which the member reaches that folder.
        """
        self._pinned, self._owner = pinned, owner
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
        self._starter.standing = compare(self._hello, self._options, is_needed=True).standing
        self._starter.send("accepted", options=self._options)
        threading.Thread(target=self._serve, name="users", daemon=True).start()

    def report(self, **news: Any) -> None:
        """Change the state that the users see."""
        with self._lock:
            self._state |= news
            if "archiving" in news:  # the time limits of a stop begin again
                self._last_used = time.monotonic()
            for user in self._accepted:
                user.is_behind = True
            self._inform()

    def end(self, giving: str, *, wants_restart: bool = False) -> None:
        """Order the member to stop, unless it has been; new users wait for the next one."""
        with self._lock:
            if not self._is_ending:
                self._is_ending, self.wants_restart = True, wants_restart
                self.orders.put(giving)

    def finish(self, event: str, **details: Any) -> None:
        """Send the last message."""
        with self._lock:
            self._is_ending = True
            self._close_socket_files()
            for user in self._users:
                if user.standing or user is self._starter:
                    user.send(event, **details)

    @property
    def _accepted(self) -> list[User]:
        return [user for user in self._users if user.standing]

    def _serve(self) -> None:
        while True:
            ready = [key for key, _ in self._selector.select(TICK)]
            users = [key.data for key in ready if isinstance(key.data, User)]
            with self._lock:
                # Those that leave come first: a newcomer may be their successor.
                for user in sorted(users, key=lambda user: not user.standing):
                    self._hear(user)
                self._tick()
            for key in ready:
                if key.data not in users:
                    self._accept(cast(socket.socket, key.fileobj), key.data)

    def _accept(self, listener: socket.socket, take: Callable[[socket.socket], None]) -> None:
        try:
            connection, _ = listener.accept()
        except OSError:  # no descriptor is free
            time.sleep(TICK)
            return
        with self._lock:
            take(connection)

    def _add_if_owner(self, connection: socket.socket) -> None:
        """Check who has connected, since an abstract socket has no permissions."""
        if Peer.of(connection).uid in (0, self._owner):
            self._add(connection)
            return
        problem = f"the member in {self._options['data_dir']} belongs to user {self._owner}"
        refusal = NodeStartError(problem, hint="run this program as that user, or as root")
        User(connection).send("refused", **channel.describe(refusal))
        connection.close()

    def _add(self, connection: socket.socket) -> None:
        self._users.append(User(connection))
        self._selector.register(connection, selectors.EVENT_READ, self._users[-1])

    def _add_client(self, connection: socket.socket) -> None:
        """Pass on an SQL connection from another container; close it unless libdqlite runs."""
        is_serving = "facts" in self._state and self._state["phase"] == channel.SERVING
        with connection, suppress(OSError):
            if self._socket_files and is_serving:
                self._socket_files.pass_on(connection, self._state["facts"].address)

    def _close_socket_files(self) -> None:
        if self._socket_files:
            self._socket_files.close()

    def _hear(self, user: User) -> None:
        messages = user.receive()
        if messages is None:
            self._drop(user)
            if user.standing and not self._accepted:
                self._end_if_private()
            if user.standing and self._outranks_others(user):
                self._prepare()  # nobody waits for it, so the container may end first
        for message in messages or ():
            if user not in self._users:
                return
            if user.standing is None:
                self._greet(user, message)
            if user.standing and "stop" in message:
                user.order, user.ordered_at = message, time.monotonic()
                self._release(user)

    def _release(self, user: User) -> None:
        """Let a user leave. If its container may end next, it waits until that does no harm.

        A worker cannot know whether its server replaces it or ends. So a member with an address
        prepares for the end, and goes on.
        """
        others = [each for each in self._accepted if each is not user]
        has_address = bool(self._options["address"])
        awaits_worker = has_address and user.order.get("reason") == channel.WORKER_EXIT
        if not self._outranks_others(user):
            self._dismiss(user)
        elif self._is_ending or ((others or has_address) and user.may_return):
            return
        elif awaits_worker or any(each.rank is not Rank.OUTSIDE for each in others):
            user.preparation = user.preparation or self._prepare()
            if user.preparation <= self.prepared:
                self._dismiss(user)
        elif others:
            self.end(LEADERSHIP, wants_restart=True)
        else:
            self.handover_timeout = user.order["seconds"]
            self.end(user.order["stop"])

    def _outranks_others(self, user: User) -> bool:
        return all(each.rank < user.rank for each in self._accepted if each is not user)

    def _prepare(self) -> int:
        """Give the order PREPARE, if the member runs in a container; return its number, or 0."""
        if not (is_in_container() and self._hello["is_shared"] and "facts" in self._state):
            return 0
        self.orders.put(PREPARE)
        self._preparations += 1
        return self._preparations

    def _dismiss(self, user: User) -> None:
        user.send("left")
        self._drop(user)

    def _end_if_private(self) -> None:
        """End with a last user that was killed: its shell may be copying the directory already.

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

    def _drop(self, user: User) -> None:
        self._selector.unregister(user.socket)
        self._users.remove(user)
        user.socket.close()

    def _greet(self, user: User, hello: Message) -> None:
        """Accept a newcomer, refuse it, or stop so that it can start the member that it wants."""
        try:
            self._admit(user, hello)
        except NodeError as error:
            user.send("refused", **channel.describe(error))
        except (KeyError, TypeError, ValueError) as error:
            problem = NodeError(f"the running member does not understand this process: {error!r}")
            user.send("refused", **channel.describe(problem))
        if user.standing is None:
            self._drop(user)

    def _admit(self, user: User, hello: Message) -> None:
        if "stop" in hello:
            if self._hello["is_shared"]:
                user.standing = Standing.TOLERATES
                user.send("accepted", LOG, log=os.fstat(LOG).st_size)
            return
        others = {each.standing for each in self._accepted if not each.order}
        if not self._is_ending and not (hello["is_shared"] and self._hello["is_shared"]):
            if others:
                raise channel.in_use(self._options["data_dir"])
            self.end(LEADERSHIP)
        if self._is_ending:
            user.send("ending")
            return
        is_needed = bool(others or self._options["address"])
        verdict = compare(hello, self._options, is_needed=is_needed)
        if is_unwanted({verdict.standing, *others}) or self._yields_to(hello):
            self._make_way()
            user.send("ending", options=self._options if is_needed else None)
        elif verdict.refusal:
            raise verdict.refusal
        else:
            user.standing, user.is_behind = verdict.standing, True
            user.is_url = hello.get("is_url", False)
            start = os.fstat(LOG).st_size if "facts" in self._state else 0
            level = logging.INFO if verdict.standing is Standing.TOLERATES else logging.WARNING
            remark = {"remark": verdict.remark, "level": level}
            archive = channel.archive_id(self._options)
            user.send("accepted", LOG, options=self._options, log=start, archive=archive, **remark)

    def _yields_to(self, hello: Message) -> bool:
        """Scripts with only `dir` must not keep out the application that has the full URL."""
        brings_address = hello["options"]["address"] and not self._options["address"]
        can_follow = all(user.is_url for user in self._accepted)
        return bool(brings_address and can_follow and hello.get("has_waited"))

    def _make_way(self) -> None:
        if not self._is_ending:
            _log.info("it stops, to be started with other options or by another release")
            self.end(LEADERSHIP, wants_restart=True)

    def _tick(self) -> None:
        self._check_directory()
        self._trim_log()
        self._inform()
        is_shared = self._hello["is_shared"]
        if self._socket_files and is_shared and not self._options["address"]:
            self._socket_files.open_on_request(self._add, self._add_client)
        # A process that was forked in C may keep the channel of a dead parent open.
        if not is_shared and self._starter in self._users and os.getppid() != self._parent:
            self._drop(self._starter)
        for user in self._accepted:
            if user.order and not self._is_ending:
                self._release(user)
        standings = {user.standing for user in self._accepted}
        if is_unwanted(standings):
            self._make_way()
        # A user that has ordered the stop limits its time; the others only wait.
        is_awaited = is_shared and self._is_ending and self.handover_timeout is None
        if (standings and not is_awaited) or (is_shared and "facts" not in self._state):
            self._last_used = time.monotonic()
            return
        unused = time.monotonic() - self._last_used
        linger = LINGER if is_shared else 0
        limit = self._options["handover_timeout"] + SHARED_DEADLINE if is_shared else STOP_DEADLINE
        if unused > linger + limit:
            os._exit(1)
        if unused >= linger:
            self.end(ALL if is_shared else LEADERSHIP)

    def _inform(self) -> None:
        for user in self._accepted:
            if user.flush() and user.is_behind:
                user.is_behind = False
                user.send("state", **self._state)

    def _trim_log(self) -> None:
        """Wake the users if the log has grown, and keep it short."""
        size = os.fstat(LOG).st_size
        if size != self._log_size:
            self._log_size, self._last_logged = size, time.monotonic()
            self.report()
        if size > (LONG_LOG if time.monotonic() > self._last_logged + QUIET else LONGEST_LOG):
            os.ftruncate(LOG, 0)

    def _check_directory(self) -> None:
        """End the process if the directory is gone: what it confirms from now on would be lost."""
        if channel.is_replaced(self._state["folder"], self._state):
            _log.info("it was deleted, moved or copied over while the member ran")
            self._close_socket_files()
            os._exit(channel.DISK_FAILED)
