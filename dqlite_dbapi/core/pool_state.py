"""The state machine of a connection pool, without threads, clocks or I/O.

Both pools drive it. They pass in the current time, in seconds of a monotonic clock.
"""

from __future__ import annotations

import weakref
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, fields, replace
from typing import Any, Generic, TypeVar

from dqlite_dbapi.errors import Error, InterfaceError, PoolClosed, PoolTimeout, TooManyRequests
from dqlite_dbapi.protocol.backoff import delays

_TIMED_OUT = "could not get a connection from the pool within {:.3g} s (its `timeout`)"
C = TypeVar("C")
#: Seconds between failed attempts to open a connection.
_MIN_BACKOFF = 0.1
_MAX_BACKOFF = 10.0
_MIN_IDLE_INTERVAL = 0.1  # minimum seconds between two scans for unused connections
#: Lifetimes differ by up to 10 %, so that not all connections are replaced at the same time.
_JITTER = 0.1


@dataclass(frozen=True)
class Limits:
    """Sizes and times (in seconds) of a pool; see `ConnectionPool` for their meaning."""

    min_size: int = 4
    max_size: int = 4
    timeout: float = 30.0
    max_waiting: int = 0
    max_lifetime: float = 3600.0
    max_idle: float = 600.0
    reconnect_timeout: float = 300.0
    num_workers: int = 1

    @classmethod
    def of(cls, min_size: int = 4, max_size: int | None = None, **others: Any) -> Limits:
        """Make limits with psycopg_pool's defaults. Without `max_size` the pool does not grow."""
        return cls(min_size, min_size if max_size is None else max_size, **others)

    def __post_init__(self) -> None:
        """Raise `InterfaceError` for a value that makes no sense."""
        if not 0 <= self.min_size <= self.max_size or self.max_size < 1:
            raise InterfaceError(
                f"a pool cannot have min_size={self.min_size} and max_size={self.max_size}",
                hint="max_size must be at least 1, and min_size from 0 to max_size",
            )
        if not isinstance(self.num_workers, int) or self.num_workers < 1:
            raise InterfaceError(f"num_workers is {self.num_workers!r}; it must be 1 or more")
        for item in fields(self):
            if getattr(self, item.name) < 0:
                raise InterfaceError(f"the pool's option {item.name} must not be negative")


@dataclass(slots=True)
class Counters:
    """Counters since the last `pop_stats`, with the names that psycopg_pool uses."""

    usage_ms: float = 0.0
    requests_num: int = 0
    requests_queued: int = 0
    requests_wait_ms: float = 0.0
    requests_errors: int = 0
    returns_bad: int = 0
    connections_num: int = 0
    connections_ms: float = 0.0
    connections_errors: int = 0
    connections_lost: int = 0

    def rounded(self) -> dict[str, int]:
        """All counters as whole numbers."""
        return {item.name: round(getattr(self, item.name)) for item in fields(self)}


@dataclass(slots=True, eq=False)
class Entry:
    """What the pool knows about one connection.

    The reference is weak, so that the pool notices when a program forgets to return a connection.
    `since`: when it was checked out or became idle. `baseline`: its settings when it was new.
    """

    reference: weakref.ref[Any]
    since: float
    expires: float
    baseline: Any


@dataclass(slots=True, eq=False)
class Waiter(Generic[C]):
    """A waiting request. `wake` is called once, after `connection` or `error` is set."""

    wake: Callable[[], object]
    since: float
    connection: C | None = None
    error: Exception | None = None


class PoolState(Generic[C]):
    """Tracks idle and checked-out connections and waiting requests, and decides what to do next.

    It is not thread-safe: the blocking pool holds a lock around each call.
    """

    def __init__(
        self, limits: Limits, random: Callable[[], float], notify: Callable[[], object]
    ) -> None:
        """`notify` is called, from any thread, when a checked-out connection is freed."""
        self.limits = limits
        self.closed = True
        self.counters = Counters()
        self.on_full: list[Callable[[], object]] = []  #: called when `is_full` may have changed
        self._random = random
        self._notify = notify
        self._idle: deque[tuple[C, Entry]] = deque()
        self._checked_out: dict[int, Entry] = {}
        self._waiting: deque[Waiter[C]] = deque()
        self._opening = 0
        self._clear_failures()

    def _clear_failures(self) -> None:
        """Forget earlier failures to open a connection."""
        self._error: Exception | None = None
        self._is_final = False
        self._failing_since: float | None = None
        self._pauses: Iterator[float] = delays(_MIN_BACKOFF, _MAX_BACKOFF, self._random)
        self._next_try = float("-inf")

    @property
    def size(self) -> int:
        """Number of connections: idle, checked out and being opened."""
        return len(self._idle) + len(self._checked_out) + self._opening

    @property
    def is_full(self) -> bool:
        """True if at least `min_size` connections are open."""
        return len(self._idle) + len(self._checked_out) >= self.limits.min_size

    @property
    def has_given_up(self) -> bool:
        """True if opening has failed for so long that the next attempt is past its time limit."""
        since = self._failing_since
        return since is not None and self._next_try > since + self.limits.reconnect_timeout

    def connections(self) -> list[C]:
        """All connections, idle or checked out."""
        in_use = [entry.reference() for entry in list(self._checked_out.values())]
        return [*(idle for idle, _ in list(self._idle)), *filter(None, in_use)]

    def stats(self) -> dict[str, int]:
        """Return the current sizes and the counters, with the names that psycopg_pool uses."""
        return {
            "pool_min": self.limits.min_size,
            "pool_max": self.limits.max_size,
            "pool_size": self.size,
            "pool_available": len(self._idle),
            "requests_waiting": len(self._waiting),
            **self.counters.rounded(),
        }

    # -- checkout and checkin

    def check_out(self, now: float) -> C | None:
        """Check out the most recently used idle connection, so that others reach `max_idle`.

        Returns None if no connection is idle.
        """
        if not self._idle:
            return None
        connection, entry = self._idle.pop()
        entry.since = now
        self._checked_out[id(connection)] = entry
        self.counters.requests_num += 1
        return connection

    def queue(self, now: float, wake: Callable[[], object]) -> Waiter[C]:
        """Add a request to the queue; call it only after `check_out` has returned None.

        Raises `PoolClosed`, and `TooManyRequests` if `max_waiting` requests wait already.
        """
        self.require_open()
        counters = self.counters
        limit = self.limits.max_waiting
        counters.requests_num += 1
        if limit and len(self._waiting) >= limit:
            counters.requests_errors += 1
            raise TooManyRequests(f"{limit} requests already wait for a connection (max_waiting)")

        counters.requests_queued += 1
        waiter: Waiter[C] = Waiter(wake, now)
        self._waiting.append(waiter)
        return waiter

    def finish_wait(self, waiter: Waiter[C], now: float) -> C:
        """End a wait: return the connection, or raise the waiter's error or `PoolTimeout`."""
        if waiter.connection is not None:
            return waiter.connection

        self._dequeue(waiter, now)
        self.counters.requests_errors += 1
        if waiter.error is not None:
            raise waiter.error

        hint = f"{len(self._checked_out)} of {self.limits.max_size} connections are in use"
        if self._error is not None:
            hint += f"; opening another failed: {self._error}"
        message = _TIMED_OUT.format(round(now - waiter.since, 3))
        raise PoolTimeout(message, hint=hint) from self._error

    def check_timeout(self, seconds: float, failure: Exception) -> PoolTimeout:
        """Return the error for a request that ran out of time after a failed check."""
        self.counters.requests_errors += 1
        reason = failure.message if isinstance(failure, Error) else repr(failure)
        hint = f"a connection failed its check: {reason}"
        return PoolTimeout(_TIMED_OUT.format(round(seconds, 3)), hint=hint)

    def cancel_wait(self, waiter: Waiter[C], now: float) -> C | None:
        """End a wait that was interrupted. The caller has to return the connection, if any."""
        if waiter.connection is None:
            self._dequeue(waiter, now)
            self.counters.requests_errors += 1
        return waiter.connection

    def _dequeue(self, waiter: Waiter[C], now: float) -> None:
        if waiter in self._waiting:
            self._waiting.remove(waiter)
            self.counters.requests_wait_ms += (now - waiter.since) * 1000

    def is_checked_out(self, connection: object) -> bool:
        """Whether the connection belongs to the pool, and is checked out."""
        entry = self._checked_out.get(id(connection))
        return entry is not None and entry.reference() is connection

    def is_idle(self, connection: object) -> bool:
        """Whether the connection belongs to the pool, and waits for a request."""
        return any(idle is connection for idle, _ in self._idle)

    def entry_of(self, connection: C) -> Entry:
        """Return the entry of a checked-out connection. Raises `InterfaceError` for any other."""
        if not self.is_checked_out(connection):
            raise InterfaceError("the connection is not from this pool, or was already returned")
        return self._checked_out[id(connection)]

    def check_in(self, connection: C, now: float, *, keep: bool, is_check: bool = False) -> bool:
        """Check a connection in. Returns False if it is not kept: the caller must then close it.

        `keep`: the connection is reusable. `is_check`: it came from `check_out_idle`, or has failed
        a check; it then counts as neither used nor returned.
        """
        entry = self.entry_of(connection)
        counters = self.counters
        del self._checked_out[id(connection)]

        if is_check:
            counters.connections_lost += not keep
        else:
            counters.usage_ms += (now - entry.since) * 1000
            counters.returns_bad += not keep

        is_surplus = self.closed or now >= entry.expires or self.size >= self.limits.max_size
        if not keep or is_surplus:
            return False
        if is_check and not self._waiting:
            # Put it back without counting it as used, so that it can still reach `max_idle`.
            self._idle.appendleft((connection, entry))
        else:
            self._offer(connection, entry, now)
        return True

    def check_out_idle(self) -> list[C]:
        """Check out all idle connections to test them.

        Check them in from the end of the list to its start, which restores their order.
        """
        connections = []
        while self._idle:
            connection, entry = self._idle.popleft()
            self._checked_out[id(connection)] = entry
            connections.append(connection)
        return connections

    def _offer(self, connection: C, entry: Entry, now: float) -> None:
        """Give a connection to the request that has waited longest; without one it becomes idle."""
        entry.since = now
        if not self._waiting:
            self._idle.append((connection, entry))
            return

        waiter = self._waiting.popleft()
        waiter.connection = connection
        self._checked_out[id(connection)] = entry
        self.counters.requests_wait_ms += (now - waiter.since) * 1000
        waiter.wake()

    # -- growing and shrinking

    def maintain(self, now: float, limit: int) -> tuple[list[C], int]:
        """Return the connections to close now, and how many to open now (at most `limit`).

        Call `opened`, `failed` or `abandoned` for each of those that you open.
        """
        # Forget connections that programs have dropped without returning them.
        # The garbage collector may return one meanwhile, so this goes through a copy.
        for key, entry in self._checked_out.copy().items():
            if entry.reference() is None:
                self._checked_out.pop(key, None)

        closing = self._evict(now)
        opening = min(self._to_open(now), limit)
        self._opening += opening
        return closing, opening

    def _evict(self, now: float) -> list[C]:
        """Remove idle connections that are too old, too many or unused for too long."""
        limits = self.limits
        size = self.size
        closing = []
        for _ in range(len(self._idle)):
            connection, entry = self._idle.popleft()
            is_unused = size > limits.min_size and now - entry.since >= limits.max_idle
            if now >= entry.expires or size > limits.max_size or is_unused:
                closing.append(connection)
                size -= 1
            else:
                self._idle.append((connection, entry))
        return closing

    def _missing(self) -> int:
        """Return how many connections are missing, whether or not they may be opened now."""
        if self.closed:
            return 0
        wanted = len(self._waiting) - self._opening
        # After `reconnect_timeout` of failures, only requests that wait cause further attempts.
        if not self.has_given_up:
            wanted = max(wanted, self.limits.min_size - self.size)
        return max(min(wanted, self.limits.max_size - self.size), 0)

    def _to_open(self, now: float) -> int:
        """Return how many to open now. After a failure only one is tried, and after a pause."""
        wanted = self._missing()
        if self._failing_since is None:
            return wanted
        return 1 if wanted and not self._opening and now >= self._next_try else 0

    def pause(self, now: float) -> float | None:
        """Return the seconds until `maintain` is due, or None if only a new call makes it due."""
        if self.closed:
            return None
        if self._missing() and not self._opening:
            return max(self._next_try - now, 0.0)
        limits = self.limits
        if not self.size:
            return None

        # The next time at which a connection expires, or has been idle for too long.
        times = [now + max(limits.max_idle, _MIN_IDLE_INTERVAL)]
        times += [entry.expires for _, entry in self._idle]
        times += [entry.expires for entry in self._checked_out.values() if entry.expires > now]
        if self.size > limits.min_size:
            times += [entry.since + limits.max_idle for _, entry in self._idle]
        return max(min(times) - now, 0.0)

    def opened(self, connection: C, now: float, seconds: float, baseline: Any = None) -> bool:
        """Add a connection, which took `seconds` to open.

        Returns False if it is not kept: the caller must then close it.
        """
        self._opening -= 1
        self.counters.connections_num += 1
        self.counters.connections_ms += seconds * 1000
        self._clear_failures()
        if self.closed or self.size >= self.limits.max_size:
            return False

        notify = self._notify
        expires = now + self.limits.max_lifetime * (1 - _JITTER * self._random())
        reference = weakref.ref(connection, lambda _: notify())
        self._offer(connection, Entry(reference, now, expires, baseline), now)
        if self.is_full:
            self._notify_full()
        return True

    def failed(self, error: Exception, now: float, seconds: float, *, is_final: bool) -> None:
        """Record that a connection could not be opened. The next attempt follows after a pause.

        `is_final`: no attempt can succeed, as with a bad certificate. Requests that wait then get
        `error`, unless a checked-out connection may still come back.
        """
        self._opening -= 1
        self.counters.connections_num += 1
        self.counters.connections_errors += 1
        self.counters.connections_ms += seconds * 1000

        self._error, self._is_final = error, is_final  # Ctrl-C must not split these
        if self._failing_since is None:
            self._failing_since = now
        self._next_try = now + next(self._pauses)

        if is_final:
            self._notify_full()
            if not self._checked_out:
                self._fail_waiters(error)

    def abandoned(self) -> None:
        """Record that an opening was cancelled because the pool closes."""
        self._opening -= 1

    def _notify_full(self) -> None:
        """Wake the callers that are waiting for the pool to fill."""
        calls, self.on_full = self.on_full, []
        for call in calls:
            call()

    def _fail_waiters(self, error: Exception) -> None:
        """End all waiting requests with `error`."""
        while self._waiting:
            waiter = self._waiting.popleft()
            waiter.error = error
            waiter.wake()

    # -- opening and closing the pool

    def open(self) -> None:
        """Open the pool, if it is not open. Earlier failures then do not count any more."""
        if self.closed:
            self.closed = False
            self._clear_failures()

    def await_full(self, call: Callable[[], object]) -> None:
        """Call `call` when the pool may be full. Earlier failures delay no further attempt."""
        self._clear_failures()
        self.on_full.append(call)

    def require_open(self) -> None:
        """Raise `PoolClosed` unless the pool is open."""
        if self.closed:
            raise PoolClosed("the pool is closed", hint="call open(), or use a `with` block")

    def require_full(self, waited: float) -> None:
        """Raise an error unless at least `min_size` connections are open.

        It is the error of the last attempt if that was final, else `PoolTimeout`.
        """
        self.require_open()
        if self.is_full:
            return

        if self._error is not None and self._is_final:
            raise self._error
        raise PoolTimeout(
            f"the pool could not open {self.limits.min_size} connections within {waited:.3g} s"
            " (the argument `timeout`)",
            hint=f"the last attempt failed: {self._error}" if self._error is not None else None,
        ) from self._error

    def resize(self, min_size: int, max_size: int | None) -> None:
        """Change the limits. If `max_size` is None, it is the same as `min_size`."""
        limit = min_size if max_size is None else max_size
        self.limits = replace(self.limits, min_size=min_size, max_size=limit)

    def drain(self) -> None:
        """Replace all connections: idle ones at the next `maintain`, the others on checkin."""
        for entry in [*self._checked_out.values(), *(entry for _, entry in self._idle)]:
            entry.expires = float("-inf")

    def close(self) -> list[C]:
        """Close the pool, and return the idle connections for the caller to close."""
        self.closed = True
        self.drain()
        idle = [connection for connection, _ in self._idle]
        self._idle.clear()
        self._fail_waiters(PoolClosed("the pool was closed"))
        self._notify_full()
        return idle
