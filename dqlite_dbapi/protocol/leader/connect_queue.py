"""Queues a process's connection attempts to one cluster with one login.

While one of them searches for the leader, all others wait. Otherwise the first few log in: more
logins would only wait in the member, and time out there. But if the member's answers are
there, and the process is too busy to read them, holding logins back helps nobody: more are let in.

A place in the queue is a lease, so a connection that hangs is overtaken. There is no lock, which a
signal handler or a forked child could find taken: each change is one operation on a list, and at
worst a race costs another search.
"""

from __future__ import annotations

import copy
import math
from collections.abc import Callable, Hashable, Iterator
from contextlib import suppress
from itertools import islice
from operator import attrgetter
from typing import NamedTuple

from dqlite_dbapi.errors import Error
from dqlite_dbapi.options import Options
from dqlite_dbapi.protocol.effects import Flow, GetWaiter, Wait, Waiter
from dqlite_dbapi.util.forks import after_fork, notice_fork

#: Logins at a time. The window grows while they take at most `_SLOWDOWN` times as long as the
#: member's fastest one, as on a distant link, and shrinks otherwise.
MIN_WINDOW = 2
INITIAL_WINDOW = 4
MAX_WINDOW = 64
_SLOWDOWN = 1.5
#: Seconds that a lease outlasts its step. On a busy machine, overtaking too soon adds to the load.
GRACE = 3.0
_ANSWER_POLL = 0.01  # seconds between two checks whether the member has answered
_POLL = 0.5  # seconds between two checks for leases that have expired


class Group(NamedTuple):
    """What the connections of one queue have in common."""

    key: Hashable
    #: The password and the `ssl` option. Programs make a new function or context for each
    #: connection, so those are no part of `key`; but they may be why a member refuses.
    credentials: tuple[object, ...] = ()
    is_secured: bool = False

    @classmethod
    def of(cls, store: Hashable, options: Options) -> Group:
        """Return the group of the connections with this node store and these options' login."""
        password = None if callable(options.password) else options.password
        login = options.user, password, options.password_file, options.secret, options.secret_file
        tls = options.tls_ca, options.tls_cert, options.tls_key, options.tls_server_name
        is_secured = options.logs_in or options.uses_tls
        return cls((store, login, tls), (options.password, options.ssl), is_secured)

    def __repr__(self) -> str:
        return "<Group>"  # error trackers record local variables, and this one has passwords


class Queue:
    """The connections that are connecting now. It is discarded when the last one has left."""

    def __init__(self, key: Hashable = None) -> None:
        self.key = key
        self.tickets: list[Ticket] = []
        self.pending: list[Ticket] = []  #: those that are waiting or logging in, in order
        self.searchers: list[Ticket] = []  #: the first one with a lease searches
        self.successes = 0  #: connections that have reached the leader
        self.login_time = 0.0  #: seconds of the last login
        self.window = INITIAL_WINDOW
        #: Returns what the running search has found so far, for a connection that gives up.
        self.explain: Callable[[], Error] | None = None
        self._fastest: dict[str, float] = {}  # by address: a follower may be much nearer

    def record_login(self, address: str, seconds: float) -> None:
        """Adapt the window to the time that a login has taken."""
        self.login_time = seconds
        fastest = self._fastest[address] = min(seconds, self._fastest.get(address, math.inf))
        step = 1 if seconds <= _SLOWDOWN * fastest else -1
        self.window = min(max(self.window + step, MIN_WINDOW), MAX_WINDOW)


_queues: dict[Hashable, Queue] = {}
after_fork(_queues.clear)


class Ticket:
    """A connection's place in a queue; before `join` and after `leave`, it waits for no other."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self.queue = Queue()
        self._clock = clock
        self._group = Group(None)
        self._waiter: Waiter | None = None
        self._expires = math.inf
        self._waiting_since = math.inf  # infinite while it does not wait
        self._dependents: list[Ticket] = []  # those that were queued when its search began
        self._failure: tuple[Error, Group] | None = None  # of a search that it has waited for

    def join(self, group: Group | None) -> Flow[None]:
        """Take the last place in the group's queue, if there is a group. Always call `leave`."""
        if group is None:
            return

        waiter: Waiter = yield GetWaiter()
        notice_fork()
        key = group.key, waiter.scheduler
        queue = _queues.setdefault(key, Queue(key))
        threads = (other.thread for each in queue.tickets[:] if (other := each._waiter))
        if waiter.thread is not None and waiter.thread in threads:
            return  # a signal handler would wait for the call that it has interrupted

        self.queue = queue
        self._group = group
        self._waiter = waiter  # last: from here on, `leave` uses the other two
        self.renew(_POLL)
        queue.tickets.append(self)
        queue.pending.append(self)

    def leave(self) -> None:
        """Give up the place; may be called again."""
        if self._waiter is None:
            return

        queue = self.queue
        self._dependents = []
        self._waiter = None
        has_searched = self in queue.searchers
        for tickets in (queue.searchers, queue.pending, queue.tickets):
            _discard(tickets, self)

        if not queue.tickets:
            queue.explain = None
            if _queues.get(queue.key) is queue:
                _queues.pop(queue.key, None)
        elif has_searched or self._group.is_secured:
            self._wake_next()

    def abandon(self) -> None:
        """Leave after a failure, and let the newest waiters go first. Does nothing after `leave`.

        The oldest are about to time out as well. While new ones keep coming, each would get its
        turn too late to finish, and the outage would never end.
        """
        if self._waiter is not None:
            self.queue.pending.sort(key=attrgetter("_waiting_since"), reverse=True)
            self.leave()
            self._wake_next()

    def renew(self, seconds: float) -> None:
        """Keep the place during a step that may take `seconds`."""
        self._expires = self._clock() + seconds + GRACE

    def wait(self, deadline: float, needs_search: Callable[[], bool]) -> Flow[bool]:
        """Wait until this connection may go on, as the searcher if it `needs_search()`.

        Returns False at `deadline`. Raises the error of another's search, if its own would fail
        alike.
        """
        if self._waiter is not None and self not in self.queue.pending:
            self.queue.pending.insert(0, self)  # its attempt has failed

        self._waiting_since = self._clock()
        try:
            while not self._may_proceed(needs_search):
                is_next = self._is_next_in_line()
                interval = _ANSWER_POLL if is_next else _POLL
                yield Wait(min(interval, max(deadline - self._clock(), 0)))
                if is_next:
                    self._widen_if_answered()
                if self._failure is None and self._clock() >= deadline:
                    return False
            return True
        finally:
            self._waiting_since = math.inf

    def _is_next_in_line(self) -> bool:
        """Whether this connection is the first one that a wider window would let in."""
        can_widen = self._group.is_secured and self.queue.window < MAX_WINDOW
        return can_widen and self._searcher() is None and self in self._next(1)

    def _widen_if_answered(self) -> None:
        """Double the window if the oldest logins wait for this process, and not for the member."""
        queue = self.queue
        oldest = islice(self._leased(queue.pending), MIN_WINDOW)
        if all(each._has_answer() for each in oldest):
            queue.window = min(2 * queue.window, MAX_WINDOW)
            self._wake_next()

    def _has_answer(self) -> bool:
        waiter = self._waiter
        return waiter is not None and not self._is_waiting and waiter.has_answer()

    def _may_proceed(self, needs_search: Callable[[], bool]) -> bool:
        if self._failure is not None:
            error, group = self._failure
            if group.credentials == self._group.credentials:
                raise copy.copy(error)
            self.leave()  # so that many refused connections do not search one after the other

        if self._waiter is None:
            return True

        self.renew(_POLL)
        if self._searcher() is not None:
            return False
        if needs_search():
            waiting = (each for each in self._leased(self.queue.pending) if each._is_waiting)
            return next(waiting, self) is self and self.begin_search()
        return not self._group.is_secured or self in self._next()

    @property
    def is_searcher(self) -> bool:
        """Whether this connection searches, for all or for itself alone."""
        return self._waiter is None or self in self.queue.searchers

    def begin_search(self) -> bool:
        """Become the searcher. Returns False if there is another one."""
        self.renew(_POLL)
        self.queue.searchers.append(self)
        if self._searcher() is not self:
            _discard(self.queue.searchers, self)
            self._wake_next()  # the other one may have left, and taken this one for its successor
            return False
        self._dependents = self.queue.tickets[:]
        return True

    def end_login(self, address: str, seconds: float) -> None:
        """Let the next connection log in, however long this one's database takes to open."""
        if self._group.is_secured:
            self.queue.record_login(address, seconds)
            _discard(self.queue.pending, self)
            self._wake_next()

    def share(self, error: Error) -> None:
        """Pass the failure of a search on to the connections that have waited for all of it.

        Later ones search again: their program may just have started a member, or added the user.
        """
        failure = copy.copy(error), self._group
        for each in self._dependents:
            each._failure = failure
            each._wake()

    @property
    def _is_waiting(self) -> bool:
        return self._waiting_since < math.inf

    def _leased(self, tickets: list[Ticket]) -> Iterator[Ticket]:
        now = self._clock()
        return (each for each in tickets[:] if now < each._expires)

    def _searcher(self) -> Ticket | None:
        return next(self._leased(self.queue.searchers), None)

    def _next(self, more: int = 0) -> Iterator[Ticket]:
        window = self.queue.window + more if self._group.is_secured else None
        return islice(self._leased(self.queue.pending), window)

    def _wake_next(self) -> None:
        if self._searcher() is None:
            for each in self._next(1):  # the one after the window has to watch for answers
                each._wake()

    def _wake(self) -> None:
        if self._is_waiting and (waiter := self._waiter) is not None:
            waiter.wake()


def _discard(tickets: list[Ticket], ticket: Ticket) -> None:
    with suppress(ValueError):
        tickets.remove(ticket)
