"""The process that runs SQL functions written in Python; `function_launcher` starts it.

It imports the functions once. For each socket that the member sends, it forks a process, which
answers the requests that come there (native/member/functions/calls.c has their form). When the
member closes the socket, that process is killed, whatever it computes.
"""

from __future__ import annotations

import ctypes
import gc
import importlib
import json
import os
import re
import select
import signal
import socket
import sqlite3
import struct
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

from dqlite_dbapi.sql.function_equivalence import SEARCHES, SEARCHES_IN_LINES, finds
from dqlite_node.binding.libdqlite import (
    AGGREGATE,
    COLLATION,
    SCALAR,
    WINDOW,
    Function,
    has_option,
)

#: Short names for the functions of popular libraries.
SHORT_NAMES = {
    "django": "django.db.backends.sqlite3._functions:register",
    "peewee": f"{__name__}:register_peewee",
}
CALL, STEP, INVERSE, VALUE, FINAL, COMPARE = range(6)
_REQUEST = struct.Struct("=IIq")
_VALUE = struct.Struct("=Bq")
_REAL = struct.Struct("=Bd")
_ERROR, _INTEGER, _FLOAT, _TEXT, _BLOB, _NULL = range(6)
_NICENESS = 5  # lets the members of this machine go first
_SET_PARENT_DEATH_SIGNAL = 1  # an option of prctl()
_OPTION = re.compile(r"\s*select\s+sqlite_compileoption_used\('(\w+)'\)", re.I)


# --- what is registered ---------------------------------------------------------------------------


class Registry:
    """The stub connection that a program's `register(connection)` gets, to record functions."""

    def __init__(self, empty: sqlite3.Connection) -> None:
        """`empty`: a connection to a database without tables, for `execute`."""
        self._functions: dict[tuple[str, int], tuple[Function, Any]] = {}
        self._empty = empty

    @property
    def functions(self) -> list[tuple[Function, Any]]:
        """What was registered: the description, and the function or class."""
        return list(self._functions.values())

    def add(self, function: Function, call: Any) -> None:
        """Register a function; a later one replaces an earlier one with as many parameters."""
        number = function.parameters if function.kind != COLLATION else -2
        self._functions[function.name.lower(), number] = (function, call)

    def create_function(
        self, name: str, narg: int, func: Any, *, deterministic: bool = False
    ) -> None:
        """Register a function, as `sqlite3` does."""
        # Members have a faster one.
        if name.lower() != "regexp" or not finds(func, SEARCHES | SEARCHES_IN_LINES):
            self.add(Function(name, narg, SCALAR, deterministic), func)

    def create_aggregate(self, name: str, n_arg: int, aggregate_class: Any) -> None:
        """Register an aggregate, as `sqlite3` does."""
        self.add(Function(name, n_arg, AGGREGATE, False), aggregate_class)

    def create_window_function(self, name: str, num_params: int, aggregate_class: Any) -> None:
        """Register a window function, as `sqlite3` does."""
        self.add(Function(name, num_params, WINDOW, False), aggregate_class)

    def create_collation(self, name: str, callback: Any) -> None:
        """Register a collation, as `sqlite3` does."""
        self.add(Function(name, 2, COLLATION, True), callback)

    def execute(self, sql: str) -> sqlite3.Cursor:
        """Answer what `register` asks about SQLite, such as which functions it has."""
        match = _OPTION.match(sql)
        return self._empty.execute(f"SELECT {int(has_option(match[1]))}" if match else sql)


def register_peewee(connection: Registry) -> None:
    """Register the functions that Peewee adds to each connection."""
    peewee = importlib.import_module("peewee")
    peewee.SqliteDatabase(None)._load_functions(connection)


def load(names: list[str]) -> list[tuple[Function, Any]]:
    """Import functions; see `Node` for the form of the names."""
    with closing(sqlite3.connect(":memory:")) as empty:
        registry = Registry(empty)
        for text in names:
            _load(registry, text)
    return registry.functions


def _load(registry: Registry, text: str) -> None:
    # The forms are PATH for a `register` function, NAME=PATH for a collation, and NAME/COUNT=PATH
    # for a single function.
    single, _, path = SHORT_NAMES.get(text, text).rpartition("=")
    target = _imported(path)
    name, slash, count = single.partition("/")

    if not single:
        target(registry)
    elif not slash:
        registry.create_collation(name, target)
    else:
        kind = SCALAR
        if isinstance(target, type) and hasattr(target, "step"):
            kind = WINDOW if hasattr(target, "inverse") else AGGREGATE
        number = count.removesuffix("/deterministic")
        is_deterministic = number != count
        registry.add(Function(name, int(number), kind, is_deterministic), target)


def _imported(path: str) -> Any:
    module, colon, names = path.partition(":")
    if not colon:
        raise ValueError(f"{path!r} is not MODULE:NAME")
    target = importlib.import_module(module)
    for name in names.split("."):
        target = getattr(target, name)
    return target


# --- requests -------------------------------------------------------------------------------------


def decode(data: bytes) -> Iterator[Any]:
    """Yield the values of a request."""
    offset = 0
    while offset < len(data):
        kind, content = _VALUE.unpack_from(data, offset)
        offset += _VALUE.size
        start = offset
        if kind == _INTEGER:
            yield content
        elif kind == _FLOAT:
            yield _REAL.unpack_from(data, start - _REAL.size)[1]
        elif kind == _NULL:
            yield None
        else:
            offset += content
            raw = data[start:offset]
            yield raw if kind == _BLOB else raw.decode()


def encode(value: object) -> bytes:
    """Return the answer with the value of a function.

    Raises TypeError if SQLite cannot store its type, and OverflowError if an integer needs more
    than 64 bits.
    """
    if value is None:
        return _VALUE.pack(_NULL, 0)
    if isinstance(value, int):
        if not -(2**63) <= value < 2**63:
            raise OverflowError("the integer is too large for SQLite")
        return _VALUE.pack(_INTEGER, value)
    if isinstance(value, float):
        return _REAL.pack(_FLOAT, value)

    if isinstance(value, str):
        kind = _TEXT
        raw = value.encode()
    else:
        kind = _BLOB
        raw = _bytes(value)
    return _VALUE.pack(kind, len(raw)) + raw


def _bytes(value: object) -> bytes:
    try:
        return bytes(memoryview(value))  # type: ignore[arg-type]
    except TypeError:
        raise TypeError(f"SQLite cannot store {type(value).__name__}") from None


class Worker:
    """Answers requests. It keeps the state of one aggregate."""

    def __init__(self, functions: list[Any]) -> None:
        self._functions = functions
        self._state: Any = None
        self._error = b""  # of a step, for the next answer

    def answer(self, number: int, request: int, values: bytes) -> bytes:
        """Run what a request asks for; returns the answer, or nothing for a step."""
        try:
            if request in (CALL, COMPARE):
                return encode(self._functions[number](*decode(values)))
            if request in (STEP, INVERSE):
                if not self._error:
                    self._step(number, request, values)
                return b""
            return self._error or encode(self._result(request))
        except Exception as error:  # it is the program's, whatever it is
            text = f"{_LABELS[request]} raised exception: {type(error).__name__}: {error}".encode()
            failure = _VALUE.pack(_ERROR, len(text)) + text
            if request in (STEP, INVERSE):
                self._error = failure
                return b""
            return failure
        finally:
            if request == FINAL:
                self._state = None
                self._error = b""

    def _step(self, number: int, request: int, values: bytes) -> None:
        if self._state is None:
            self._state = self._functions[number]()
        method = self._state.step if request == STEP else self._state.inverse
        method(*decode(values))

    def _result(self, request: int) -> object:
        return self._state.finalize() if request == FINAL else self._state.value()


#: As `sqlite3` names them.
_LABELS = {
    CALL: "user-defined function",
    STEP: "user-defined aggregate's 'step' method",
    INVERSE: "user-defined aggregate's 'inverse' method",
    VALUE: "user-defined aggregate's 'value' method",
    FINAL: "user-defined aggregate's 'finalize' method",
    COMPARE: "user-defined collation",
}


def work(member: socket.socket, functions: list[Any]) -> None:
    """Answer requests until the member closes the socket."""
    worker = Worker(functions)
    with member, member.makefile("rb") as requests:
        while len(head := requests.read(_REQUEST.size)) == _REQUEST.size:
            number, request, size = _REQUEST.unpack(head)
            answer = worker.answer(number, request, requests.read(size))
            if answer:
                member.sendall(answer)


# --- processes ------------------------------------------------------------------------------------


_LIBC = ctypes.CDLL(None)


class Workers:
    """Processes that run functions, each with a socket to the member; they end with this one."""

    def __init__(self, channel: socket.socket, functions: list[Any]) -> None:
        self._channel = channel
        self._functions = functions
        self._poll = select.poll()
        self._poll.register(channel, select.POLLIN)
        self._members: dict[int, socket.socket] = {}  # by the process's id
        self._pids: dict[int, int] = {}  # by the socket's descriptor
        # Python writes each signal to this pair. Older kernels, and the builds of Python that run
        # on them, lack os.pidfd_open().
        self._signals, self._signalling = socket.socketpair()
        self._signalling.setblocking(False)
        self._poll.register(self._signals, select.POLLIN)
        signal.signal(signal.SIGCHLD, lambda _number, _frame: None)
        signal.set_wakeup_fd(self._signalling.fileno(), warn_on_full_buffer=False)

    def run(self) -> None:
        """Start and end processes until the member has ended."""
        while True:
            # Only the first event: the next ones may be of descriptors that this one closes.
            descriptor, _ = self._poll.poll()[0]
            if descriptor == self._signals.fileno():
                self._signals.recv(4096)
                self._forget_ended()
            elif descriptor in self._pids:  # the member has closed the socket
                self._poll.unregister(descriptor)
                os.kill(self._pids.pop(descriptor), signal.SIGKILL)
            else:
                _, sockets, _, _ = socket.recv_fds(self._channel, 1, 1)
                if not sockets:
                    return
                self._start(socket.socket(fileno=sockets[0]))

    def _start(self, member: socket.socket) -> None:
        server = os.getpid()
        pid = os.fork()
        if pid == 0:
            _LIBC.prctl(_SET_PARENT_DEATH_SIGNAL, signal.SIGKILL)
            if os.getppid() != server:  # the parent ended before `prctl` took effect
                os._exit(1)
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)

            # Other processes' sockets must not stay open here: their end would not be seen.
            for other in (*self._members.values(), self._channel, self._signals, self._signalling):
                other.close()

            os.nice(_NICENESS)
            status = 1
            try:
                work(member, self._functions)
                status = 0
            finally:
                os._exit(status)

        self._members[pid] = member
        self._pids[member.fileno()] = pid
        self._poll.register(member, 0)  # tells only that the member has closed its end

    def _forget_ended(self) -> None:
        """Clean up after the processes that have ended."""
        ended = [pid for pid in self._members if os.waitpid(pid, os.WNOHANG)[0]]
        for pid in ended:
            with self._members.pop(pid) as member:
                if self._pids.pop(member.fileno(), None):
                    self._poll.unregister(member)


def main() -> None:
    """Load the functions, tell the member what they are, and serve it until it ends."""
    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # a service manager sends it to all processes
    channel = socket.socket(fileno=int(sys.argv[1]))
    member = os.dup(1)
    os.dup2(2, 1)  # what the program's modules print is logged

    functions: list[tuple[Function, Any]] = []
    answer: dict[str, object]
    try:
        functions = load(json.loads(sys.argv[2]))
        answer = {"functions": [function for function, _ in functions]}
    except Exception as error:  # the program's modules may raise anything
        answer = {"error": f"{type(error).__name__}: {error}"}

    with open(member, "w", encoding="utf-8") as lines:
        print(json.dumps(answer), file=lines)
    if "error" in answer:
        sys.exit(1)

    gc.freeze()  # keeps memory shared with the processes
    calls: list[Callable[..., Any]] = [call for _, call in functions]
    Workers(channel, calls).run()
