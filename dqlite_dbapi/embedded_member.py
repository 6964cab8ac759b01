"""Attaches this process to the embedded member of the option `dir`, and detaches it again.

`dqlite_node` runs the member, and shares it between processes. It is imported at the first connect
with `dir`. Within a process, each connection, client, pool and engine has a `MemberHold`.

The process detaches when the last of these is closed. It stays attached to an unused member if the
last one was only garbage-collected, if the member has a `cluster` that needs its vote, or if the
process has already detached twice, since such a program connects for each unit of work.
"""

from __future__ import annotations

import gc
import os
import sys
import threading
import time
import weakref
from collections import Counter, OrderedDict
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from importlib import import_module
from typing import Any, NamedTuple, Protocol

from dqlite_dbapi.errors import Error, InterfaceError, NoLeader, NotSupportedError, OperationalError
from dqlite_dbapi.nodestore import MemoryNodeStore, shared_store
from dqlite_dbapi.options import Options
from dqlite_dbapi.protocol.effects import Call, Flow
from dqlite_dbapi.protocol.member_queries import NOT_FOUND
from dqlite_dbapi.util.escaping import get_logger
from dqlite_dbapi.util.forks import after_fork, notice_fork

_log = get_logger("dqlite_dbapi.connection")
_MAX_DETACHES = 2  # after this many, the process stays attached
_MAX_UNUSED = 8  # members without a cluster; a test suite may have a directory for each test
_MAX_COUNTED = 1024  # entries in `_detach_counts`
_REMOTE_HINT = "run the member on Linux, and connect to it with dqlite://host:port/database"
_DOCKER_HINT = "start one with `docker compose up --build --wait` in a clone of dqlite-python"


class _Member(Protocol):
    """The part of `dqlite_node.embedded_member.SharedMember` that the driver uses."""

    address: str
    addresses: Sequence[str]
    client_options: Mapping[str, Any]
    directory_id: str
    trouble: str
    error: Error | None

    def start(self, timeout: float, known: str) -> None: ...

    def close(self) -> None: ...


class _Key(NamedTuple):
    """The options that describe a member."""

    directory: str | None
    address: str | None
    has_cluster: bool
    others: str  # "" if there are none; it may have the secret, so never show a key

    def replaces(self, other: _Key) -> bool:
        """Whether this describes a different member than `other` in the same directory."""
        is_specific = self.address or (self.others and not other.address)
        return self != other and self.directory == other.directory and bool(is_specific)


#: The members that this process is attached to, the most recently used one last.
_members: OrderedDict[_Key, _Member] = OrderedDict()
#: By directory and address: if a test deletes a directory and makes it again, the address is new.
_detach_counts: Counter[object] = Counter()
#: Closed ones stay until they are freed: a destructor may close one while this is being read.
_holds: weakref.WeakSet[MemberHold] = weakref.WeakSet()
#: Never held during a wait. A signal handler may connect while its thread holds it.
_lock = threading.RLock()


def _renew_lock() -> None:
    """Run this in a forked child: another thread of the parent may have held the lock."""
    global _lock  # noqa: PLW0603
    _lock = threading.RLock()


after_fork(_renew_lock)


class MemberHold:
    """Keeps this process attached to the member of `options.dir`. Creating one starts nothing."""

    def __init__(self, options: Options) -> None:
        self._options = options
        self.key = _key(options)
        self.is_active = True  #: set it to False to end the hold without a wait
        self._directory_id = ""  # from the first start, which alone may make a new directory

        notice_fork()
        with _lock:
            _holds.add(self)

    @property
    def may_wait_for_stop(self) -> bool:
        """Whether this is the first start, and the program has not limited its time."""
        return not self._directory_id and "connect_timeout" not in self._options.given

    def start(self, deadline: float, *, waits_for_stop: bool = False) -> Flow[MemoryNodeStore]:
        """Ensure that the member is listening.

        Args:
            deadline: When to give up, in monotonic seconds.
            waits_for_stop: Go past the deadline while the previous member completes its archive.

        Returns:
            A flow whose result is the store with the member's addresses.

        Raises:
            OperationalError: The member does not start.
            NotSupportedError: No member can run here.
        """
        self.is_active = True  # an earlier attempt to connect may have failed
        yield Call(partial(self.start_blocking, deadline, waits_for_stop=waits_for_stop))
        return store_of(self._options)

    def start_blocking(self, deadline: float, *, waits_for_stop: bool = False) -> None:
        """Like `start`, but block the calling thread."""
        options = self._options
        if not options.create:
            _require_directory(options)

        if self.key not in _members and len(_members) > _MAX_UNUSED:
            gc.collect()  # only this frees a forgotten engine, and with it its hold
        member = _members.get(self.key) or _new_member(options)
        with _lock:
            member = _members.setdefault(self.key, member)
            _members.move_to_end(self.key)  # in one step, since other threads read without the lock
            surplus = [_members.pop(key) for key in _surplus(self.key)]
        for each in surplus:
            _detach(each)

        while True:
            try:
                member.start(max(deadline - time.monotonic(), 0.0), self._directory_id)
                break
            except Error as error:
                if not (waits_for_stop and getattr(error, "is_behind_stop", False)):
                    raise _dbapi_error(error, OperationalError) from error
            deadline = time.monotonic() + options.connect_timeout  # a stop has limits of its own

        self._directory_id = member.directory_id
        _require_no_error(member)

    def has_moved(self, store: MemoryNodeStore) -> bool:
        """Whether the member has another address than when `start` returned `store`.

        A private member restarts with the address that another process specifies.
        """
        member = _members.get(self.key)
        return member is not None and bool(member.address) and member.address not in store.given

    def explain(self, error: NoLeader) -> None:
        """Add the member's problem to `error` as a hint, or raise the error that stopped it."""
        member = _members.get(self.key)
        if member is not None:
            _require_no_error(member)
            error.hint = member.trouble or error.hint

    def close(self) -> None:
        """End the hold. If it was the last one of all processes, wait until the member stops."""
        key = self.key
        self.is_active = False
        with _lock:
            member = _members.get(key)
            if member is None or key.has_cluster or _is_held(key):
                return

            identity = (key.directory, member.address)
            if _detach_counts[identity] >= _MAX_DETACHES:
                return
            if len(_detach_counts) >= _MAX_COUNTED:
                _detach_counts.clear()
            _detach_counts[identity] += 1
            _members.pop(key, None)

        _detach(member)


def hold_for(options: Options) -> MemberHold | None:
    """Return a hold on the member of the option `dir`, or None without that option."""
    return None if options.dir is None else MemberHold(options)


def detach_unused(directory: str | os.PathLike[str]) -> None:
    """Detach from a directory's member, unless a connection, pool or engine still holds it."""
    path = os.path.abspath(directory)
    with _lock:
        unused = [_members.pop(key) for key in _unused() if key.directory == path]
    for member in unused:
        _detach(member)


def store_of(options: Options) -> MemoryNodeStore:
    """Return the addresses at which to look for the leader.

    With the option `dir`, there are none before the member has started.
    """
    member = None if options.dir is None else _members.get(_key(options))
    if member is None:
        return shared_store(options.addresses, options.node_store, options.uses_tls)
    uses_tls = options.uses_tls or "tls_cert" in member.client_options
    return shared_store(tuple(member.addresses), None, uses_tls)


def with_members_tls(options: Options) -> Options:
    """Return `options` with the secret or certificate of the member that runs in their `dir`."""
    member = _members.get(_key(options))
    if member is None or not member.client_options:
        return options
    return replace(options, **member.client_options)


def _key(options: Options) -> _Key:
    others = _arguments(options), _tls_files(options)
    text = repr([sorted(each.items()) for each in others]) if any(others) else ""
    return _Key(options.dir, options.address, bool(options.cluster), text)


def _arguments(options: Options) -> dict[str, Any]:
    """Return the keywords for the member, except for its address and TLS."""
    names = ("bind_address", "cluster", "functions", "secret", "secret_file")
    values = {name: getattr(options, name) for name in names}
    named = {name: value for name, value in values.items() if value}
    return {**named, **(options.member_options or {})}


def _tls_files(options: Options) -> dict[str, Any]:
    names = ("ca", "cert", "key", "key_password", "server_name")
    return {name: getattr(options, f"tls_{name}") for name in names} if options.uses_tls else {}


def _is_held(key: _Key) -> bool:
    return any(hold.is_active and hold.key == key for hold in _holds)


def _unused() -> list[_Key]:
    held = {hold.key for hold in _holds if hold.is_active}
    return [key for key in list(_members) if key not in held]


def _surplus(wanted: _Key) -> list[_Key]:
    """Return the unused members that conflict with `wanted`, or exceed `_MAX_UNUSED`."""
    unused = _unused() if len(_members) > 1 else []
    oldest = [key for key in unused if not key.has_cluster][:-_MAX_UNUSED]
    return [key for key in unused if key in oldest or wanted.replaces(key)]


def _require_directory(options: Options) -> None:
    """Raise OperationalError if a start would only make an empty member."""
    from dqlite_dbapi.util.data_directory import LOCK_FILE, member_folder

    folder = member_folder(options.dir or "")
    is_used = any(os.path.exists(folder / name) for name in (LOCK_FILE, "info.yaml"))
    if not os.path.exists(folder):
        reason = "does not exist"
    elif not (is_used or options.cluster) and os.access(folder, os.X_OK):
        reason = "has no member's files"
    else:
        return

    raise OperationalError(
        f"there is no database {options.database!r}: {folder} {reason}",
        code=NOT_FOUND,
        hint="check the option dir",
    )


def _new_member(options: Options) -> _Member:
    if sys.platform != "linux":
        raise NotSupportedError(
            f"option dir needs a member, which runs only on Linux and not on {sys.platform}",
            hint=f"{_DOCKER_HINT}, and connect to dqlite://127.0.0.1:9001/{options.database}",
        )

    arguments = _arguments(options)
    try:
        if options.uses_tls:
            arguments["tls"] = import_module("dqlite_node").TLSFiles(**_tls_files(options))
        shared = import_module("dqlite_node.embedded_member")
        member: _Member = shared.SharedMember(options.dir, options.address, **arguments)
    except ImportError as error:
        if getattr(sys, "frozen", False):
            raise NotSupportedError(
                "option dir needs a member, and a frozen program (PyInstaller) cannot host one",
                hint="run `python -m dqlite_node run`, and connect to its address",
            ) from error
        raise NotSupportedError(
            f"option dir needs the package dqlite_node, which cannot be imported: {error}",
            hint=f"install dqlite-python again, or {_REMOTE_HINT}",
        ) from error
    except Error as error:
        raise _dbapi_error(error, InterfaceError) from error
    return member


def _require_no_error(member: _Member) -> None:
    if (error := member.error) is not None:
        raise _dbapi_error(error, OperationalError) from error


def _dbapi_error(error: Error, kind: type[Error]) -> Error:
    """Convert an error of `dqlite_node` to a PEP 249 class, which frameworks expect."""
    return kind(error.message, address=error.address, hint=error.hint)


def _detach(member: _Member) -> None:
    try:
        member.close()
    except Error as error:  # all commits are on disk, so the program can go on
        _log.warning("%s", error.details)
