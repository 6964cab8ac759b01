"""Finds the leader: tries the last known one first, then all members concurrently.

A member is trusted only when it answers a leader-only request itself. Every member that is
raced is asked again every 50 to 100 ms, on a connection of its own that stays open, so that one
that hangs delays none of the others. Of a process's connections, one searches for all
(`connect_queue`).
Standbys know no leader, but list the other members, which then take part in the race.

A client stays with the cluster that it knows. It trusts another one's leader only if the known
one has none for a while, and the program's own addresses lead there (`identity`). Before it adopts
a cluster, it checks that its addresses lead to no second one.

A refused login or certificate ends the search, unless another member lets the client in: then the
first may have yet to learn of a change, or belong to another cluster.
"""

from __future__ import annotations

import copy
import math
from collections.abc import Callable, Iterable
from functools import partial

from dqlite_dbapi.errors import (
    LOGIN_LATER,
    NOT_AUTHORISED,
    PERMISSION_DENIED,
    TOO_MANY_CONNECTIONS,
    TOO_MANY_DATABASES,
    AuthenticationError,
    CertificateError,
    ClusterConflict,
    ConnectionLost,
    Error,
    Interrupted,
    NoLeader,
    NoPassword,
    NotLeader,
    NotSupportedError,
    Timeout,
)
from dqlite_dbapi.protocol.backoff import delays
from dqlite_dbapi.protocol.effects import Flow, Limit, Open, Race, Sleep, Watch
from dqlite_dbapi.protocol.identity import OTHER_CLUSTER, REACH_HINT, TrustedMembers, are_disjoint
from dqlite_dbapi.protocol.leader.connect_queue import Group, Ticket
from dqlite_dbapi.protocol.leader.failover_detection import SuccessorSearch
from dqlite_dbapi.protocol.leader.same_cluster_check import MAX_WAIT, require_one_cluster
from dqlite_dbapi.protocol.nodestore_interface import MemberView
from dqlite_dbapi.protocol.session import Session
from dqlite_dbapi.wire.constants import Role
from dqlite_dbapi.wire.responses import ListedMember

#: The last known leader has this many seconds before the other members are asked as well.
FIRST_TIMEOUT = 0.5
#: If no address could ever be reached, the search ends after this many seconds.
FAIL_FAST = 1.5
#: A raced member has this many seconds for one attempt; for a login after a timeout, twice as many.
RACE_TIMEOUT = 3.0
#: The known cluster has this many seconds to find a leader before another one is trusted, and so
#: many to answer at all.
ELECTION_GRACE = 2.0
ANSWER_GRACE = 0.3
RACE_WIDTH = 16
_MAX_HOPS = 3
#: Only the leader refuses with the first two, and all would with the others: the search ends.
_FINAL = (TOO_MANY_CONNECTIONS, TOO_MANY_DATABASES, PERMISSION_DENIED, NOT_AUTHORISED)
#: After a member has refused the client, the others have this many seconds to let it in.
REFUSAL_GRACE = 1.0
#: Seconds for which members that may lag are asked again after a refused login, and the pause.
SYNC_GRACE = 3.0
_LOGIN_PAUSE = 0.5
_REFUSALS = AuthenticationError, CertificateError
_POLL_INTERVAL = 0.01  # seconds between checks of the other members' answers
#: A connection to an address that is not a member's own is kept for as long as the search had
#: lasted before, up to this many seconds.
_MAX_ALIAS_AGE = 3.0


class _SessionSlot:
    """The connection of a flow's last attempt. Asking on it again saves a handshake and a login."""

    session: Session | None = None
    expires = -math.inf  #: unless its address is the member's own

    def take(self, address: str, now: float) -> Session | None:
        """Return the session if it serves for another attempt at `address`; else forget it."""
        session = self.session
        if session is not None and session.address == address and session.may_open_again:
            # Through a load balancer or a name of several hosts, the next one may reach the leader.
            is_own = not session.is_stale and address in (each.address for each in session.members)
            if is_own or (not session.leader and now < self.expires):
                return session
        self.session = None
        return None


class LeaderSearch:
    """Searches for the leader of one cluster; `opening` greets a member in a new session.

    `hint`: advice for the case that no address can be reached. `group`: the connections with which
    to share the search. Administration has none, since it may be what they are waiting for.
    `has_moved`: whether the addresses of `view` are known to be outdated, which ends the search.
    """

    def __init__(
        self,
        view: MemberView,
        opening: Callable[[Session], Flow[None]],
        clock: Callable[[], float],
        random: Callable[[], float],
        hint: str | None = None,
        *,
        group: Group | None = None,
        has_moved: Callable[[], bool] = lambda: False,
    ) -> None:
        self._has_moved = has_moved
        self._group = group
        self._ticket = Ticket(clock)
        self._is_secured = group is not None and group.is_secured
        self._deadline = math.inf
        self._hint = hint
        self._view = view
        self._opening = opening
        self._clock = clock
        self._random = random

        self._race_began = math.inf
        self._known: tuple[ListedMember, ...] = ()  # the members of the cluster that is wanted
        self._has_answer = False  # whether one of them has answered in this search
        self._trusted = TrustedMembers(view.seeds, ())
        self._named_leaders: dict[str, str] = {}  # by the address of each member that has answered
        self._latest_list: tuple[ListedMember, ...] = ()  # the last list that a member has given
        self._elapsed = 0.0  # seconds of the attempt that has succeeded
        self._has_contact = False  # whether any address was ever reached
        self._outcomes: dict[str, Error] = {}  # of the last attempt at each address, in this search
        self._admitting: set[str] = set()  # the members that have let the client in
        self._apparent_leader = ""  # the member that seems to lead, but has not opened the database

    def find(self, deadline: float, limit: float) -> Flow[Session]:
        """Return a READY session to the leader, its exchanges limited to `limit` seconds.

        Raises `NoLeader` at `deadline` (of the clock), with each member's reason. Raises
        `ClusterConflict` if the addresses lead to two clusters, and the known one is not the one
        that was found. `AuthenticationError`, `PermissionDenied`, and `NoLeader` for a refused
        certificate are raised without waiting for the deadline.
        """
        ticket = self._ticket = Ticket(self._clock)
        self._race_began = math.inf
        self._deadline = deadline

        try:
            yield from ticket.join(self._group)
            session = yield from self._connect(deadline)

            is_new = not self._known or are_disjoint(self._known, session.members)
            if is_new and session.members and len(self._view.candidates()) > 1:
                ticket.renew(2 * MAX_WAIT)
                yield from require_one_cluster(session, self._view, self._elapsed, self._clock)

            self._view.learn(session)
            ticket.queue.successes += 1
            ticket.queue.explain = None
            ticket.leave()
        except (NoLeader, AuthenticationError, ClusterConflict) as error:
            if self._clock() < deadline and not _is_final(error):  # else the next one takes over
                ticket.share(error)
            raise
        finally:
            ticket.abandon()

        session.timeout = limit
        yield Limit(limit)
        if session.leader:
            yield Watch(SuccessorSearch(session, self._view, self._clock, self._group).check)
        return session

    def _connect(self, deadline: float) -> Flow[Session]:
        """Ask the likeliest leader in turn. If that fails, search, or wait for the one who does."""
        ticket = self._ticket
        view = self._view
        queue = ticket.queue
        while (yield from ticket.wait(deadline, lambda: not view.leader)):
            first = view.candidates()[0]
            successes = queue.successes

            self._known = self._latest_list = view.members
            self._trusted = TrustedMembers(view.seeds, self._known)
            self._named_leaders = {}
            self._has_answer = False
            self._has_contact = bool(self._known)
            self._outcomes = {}
            self._admitting = set()
            self._apparent_leader = ""

            try:
                timeout = self._first_timeout(first, deadline)
                return (yield from self._attempt(first, timeout, frozenset(), _SessionSlot()))
            except Error as error:
                if isinstance(error, Interrupted) or _is_final(error):
                    raise
                is_refusal = isinstance(error, _REFUSALS)
                is_outdated = queue.successes != successes and not is_refusal
                if ticket.is_searcher or (not is_outdated and ticket.begin_search()):
                    return (yield from self._search(first, error, deadline))

            if self._clock() >= deadline:
                break

        explain = queue.explain or self._queue_timeout
        raise copy.copy(explain())

    def _first_timeout(self, address: str, deadline: float) -> float:
        """Seconds for the likeliest leader, before the others are asked.

        A member that has just answered gets more: giving up a login that is only queued there would
        add another. Half of the time is left for the others.
        """
        needed = math.inf if address == self._view.preferred else 4 * self._ticket.queue.login_time
        remaining = self._remaining(deadline)
        return max(min(FIRST_TIMEOUT, remaining), min(needed, RACE_TIMEOUT, remaining / 2))

    def _search(self, first: str, error: Error, deadline: float) -> Flow[Session]:
        """Ask all members, after the attempt at `first` has failed with `error`."""
        if isinstance(error, _REFUSALS):
            self._outcomes[error.address or first] = error
        elif first != self._apparent_leader:
            self._view.forget(first, is_slow=isinstance(error, Timeout))

        if self._ticket in self._ticket.queue.searchers:
            self._ticket.queue.explain = lambda: self._failure({first: error, **self._outcomes})
        self._race_began = self._clock()
        return self._race((*self._view.candidates(), *_address_of(error)), deadline)

    def _queue_timeout(self) -> Error:
        return NoLeader(
            f"no leader found: {self._view.candidates()[0]}: timed out while other connections of"
            " this process were connecting",
            hint="open fewer connections at once, or raise `connect_timeout` and `timeout`",
        )

    def _race(self, known: tuple[str, ...], deadline: float) -> Flow[Session]:
        """Ask the `known` addresses and all listed members concurrently."""
        candidates = known
        while True:
            candidates = tuple(dict.fromkeys((*candidates, *self._listed())))
            racing = frozenset(candidates)
            polls = tuple(partial(self._poll, each, deadline, racing) for each in candidates)
            outcome = yield Race(polls, RACE_WIDTH)
            if isinstance(outcome.value, Session):
                return outcome.value
            if isinstance(outcome.value, Error):
                raise outcome.value from outcome.value.__cause__
            if outcome.value is None:
                raise self._failure(dict(zip(candidates, outcome.errors, strict=True))) from None

    def _listed(self) -> tuple[str, ...]:
        """The members' addresses, voters first: one of them leads."""
        ranked = sorted(self._latest_list, key=lambda member: member.role != Role.VOTER)
        return tuple(member.address for member in ranked)

    def _failure(self, errors: dict[str, Error]) -> Error:
        if self._is_refused() and (refusal := refusal_among(errors.values())):
            return refusal

        reasons = "; ".join(f"{address}: {error.message}" for address, error in errors.items())
        # The search has limited each attempt itself, so the option that a `Timeout` names has not.
        hints = (error.hint for error in errors.values() if not isinstance(error, Timeout))
        hint = next(filter(None, hints), None)

        if not self._has_contact:
            default = "check host and port, and that the member is running"
            return NoLeader(reasons, hint="; ".join(filter(None, (self._hint, hint))) or default)

        default = "check host, port and TLS; if they are right, check that most members are running"
        named = self._named_leaders.copy()
        if hint != REACH_HINT and any(each and each not in named for each in named.values()):
            hint = "; ".join(filter(None, (hint, f"if the leader runs, {REACH_HINT}")))
        return NoLeader(f"no leader found: {reasons}", hint=hint or default)

    def _remaining(self, deadline: float) -> float:
        return max(deadline - self._clock(), 0.01)

    def _poll(
        self, address: str, deadline: float, racing: frozenset[str]
    ) -> Flow[Session | Error | tuple[str, ...]]:
        """Ask `address` until it, or the member that it names, leads.

        Returns the listed members instead if not all of them are `racing` yet, and an error that
        ends the search.
        """
        pauses = delays(0.05, 0.1, self._random)
        reason: Error | None = None
        slot = _SessionSlot()
        while True:
            last = self._outcomes.get(address)
            if isinstance(last, _REFUSALS):
                is_worth_asking = yield from self._await_change(last, deadline, racing)
                if not is_worth_asking:
                    return refusal_among(self._outcomes.values()) or last

            is_busy = self._is_secured and isinstance(last, Timeout)
            timeout = min(RACE_TIMEOUT * (2 if is_busy else 1), self._remaining(deadline))
            try:
                return (yield from self._attempt(address, timeout, racing, slot))
            except Error as error:
                if _is_final(error):
                    return error
                self._outcomes[address] = error
                if isinstance(error, _REFUSALS) and self._clock() < deadline:
                    continue

                # The last attempt may have had no time: then the one before it is more informative.
                had_time = timeout >= RACE_TIMEOUT or not isinstance(error, Timeout)
                if reason is None or had_time:
                    reason = error
                if not error.is_retryable or self._should_stop(racing) or self._clock() >= deadline:
                    raise reason from None

                if not racing.issuperset(self._listed()):
                    return self._listed()
                pause = _LOGIN_PAUSE if error.code == LOGIN_LATER else next(pauses)
                yield Sleep(min(pause, self._remaining(deadline)))

    def _should_stop(self, racing: frozenset[str]) -> bool:
        """Whether to stop before the deadline.

        All addresses are given up together: while one is silent, a member may start at another.
        """
        have_failed = not self._has_contact and len(self._outcomes) >= min(len(racing), RACE_WIDTH)
        return self._has_moved() or (have_failed and self._clock() > self._race_began + FAIL_FAST)

    def _await_change(self, refusal: Error, deadline: float, racing: frozenset[str]) -> Flow[bool]:
        """Wait until a member that has refused is worth asking again.

        Returns False if it never is.
        """
        began = self._clock()
        while not self._admitting and not racing.issubset(self._outcomes):
            if self._clock() >= min(began + REFUSAL_GRACE, deadline):
                break
            yield Sleep(_POLL_INTERVAL)

        may_lag = bool(self._admitting) or refusal.code == LOGIN_LATER
        if self._is_refused() and not (may_lag and self._clock() < self._race_began + SYNC_GRACE):
            return False
        yield Sleep(min(_LOGIN_PAUSE, self._remaining(deadline)))
        return True

    def _is_refused(self) -> bool:
        """Whether more members refuse the client than have let it in."""
        refusals = sum(isinstance(each, _REFUSALS) for each in tuple(self._outcomes.values()))
        return refusals > len(self._admitting)

    def _attempt(
        self, address: str, timeout: float, racing: frozenset[str], slot: _SessionSlot
    ) -> Flow[Session]:
        """Open a session at `address` or at the leader it names, unless that is in `racing`.

        A redirect to a racing member is left to that member's own `_poll`.
        """
        tried: set[str] = set()
        while True:
            tried.add(address)
            began = self._clock()
            session = yield from self._get_session(address, timeout, slot)

            try:
                yield from self._opening(session)
            except NotLeader:
                self._require_trusted(session)
                self._admitting.add(address)
                self._record_list(session.members)
                target = self._named_leaders[address] = session.leader
                if not target or target in tried or target in racing or len(tried) > _MAX_HOPS:
                    raise
                address = target
            except Error as error:
                if not isinstance(error, Interrupted):
                    self._require_trusted(session)  # or its refusal would end the search
                if session.leader and _is_about_database(error):
                    self._named_leaders[address] = session.leader
                    self._leave_queue(session)
                if isinstance(error, NotSupportedError) and error.code == NOT_AUTHORISED:
                    raise _as_no_leader(error) from None
                raise
            else:
                self._require_trusted(session)
                if self._is_other_cluster(session):
                    raise NotLeader("it leads another cluster", address=address)
                self._elapsed = self._clock() - began
                return session

    def _get_session(self, address: str, timeout: float, slot: _SessionSlot) -> Flow[Session]:
        """Return a session to greet the member in: that of `slot`, or on a new connection."""
        self._ticket.renew(timeout)
        began = self._clock()
        if session := slot.take(address, began):
            session.timeout = timeout
            yield Limit(timeout)
            return session

        session = Session(address, self._clock, timeout)
        try:
            session.is_stale = yield Open(address, timeout, session)
        except Error as error:
            # A host that is slow or has not started yet, or a member that waits for its users.
            if isinstance(error, Timeout) or error.code == LOGIN_LATER:
                self._has_contact = True
            raise

        self._has_contact = True
        self._ticket.end_login(address, self._clock() - began)
        if self._is_secured and self._ticket.queue.successes and not self._ticket.is_searcher:
            # One of many: the member has just answered, and no other connection waits for this one.
            session.timeout = max(timeout, self._remaining(self._deadline) / 2)
            session.timeout = min(session.timeout, 2 * RACE_TIMEOUT)
            yield Limit(session.timeout)

        self._ticket.renew(timeout)
        slot.session = session
        slot.expires = began + min(began - self._race_began, _MAX_ALIAS_AGE)
        return session

    def _leave_queue(self, session: Session) -> None:
        """Continue alone, so that trouble with one database does not hold up the whole queue."""
        if self._group is not None and not are_disjoint(self._known, session.members):
            self._apparent_leader = session.address
            if not self._view.leader:
                self._view.prefer(session.address)
            self._ticket.leave()

    def _require_trusted(self, session: Session) -> None:
        """Raise `NotLeader` for another cluster at an address that the program has not named."""
        if session.is_stale and are_disjoint(self._known, session.members):
            reason = "the host name does not resolve, and its last address is another cluster's"
            raise NotLeader(reason, address=session.address) from None
        if not self._trusted.accept(session.address, session.members):
            raise NotLeader(OTHER_CLUSTER, address=session.address, hint=REACH_HINT) from None

    def _record_list(self, members: tuple[ListedMember, ...]) -> None:
        """Add the members that a follower lists to the search, unless there is a better list."""
        if members and not self._has_answer:
            self._latest_list = members
            self._has_answer = not are_disjoint(self._known, members)

    def _is_other_cluster(self, session: Session) -> bool:
        """Whether the leader belongs to another cluster, while the known one may still have one."""
        if not are_disjoint(self._known, session.members):
            return False
        grace = ELECTION_GRACE if self._has_answer else ANSWER_GRACE
        return self._clock() < self._race_began + grace


def refusal_among(errors: Iterable[Error]) -> Error | None:
    """Return the error that says best why members refuse this client, or None if none does."""
    refusals = [error for error in tuple(errors) if isinstance(error, (*_REFUSALS, NoPassword))]
    best = min(refusals, key=lambda error: error.code == LOGIN_LATER, default=None)
    return _as_no_leader(best) if isinstance(best, CertificateError) else best


def _as_no_leader(refusal: Error) -> NoLeader:
    """Return the class that programs know for a refused certificate; a retry cannot help."""
    error = NoLeader(refusal.message, code=refusal.code, address=refusal.address, hint=refusal.hint)
    error.is_retryable = False
    return error


def _is_final(error: Error) -> bool:
    return error.code in _FINAL or isinstance(error, NoPassword)


def _is_about_database(error: Error) -> bool:
    """Whether a member that has answered the greeting may well open another database."""
    is_refusal = error.code is not None and not isinstance(error, ConnectionLost)
    return is_refusal or isinstance(error, Timeout)


def _address_of(error: Error) -> tuple[str, ...]:
    return (error.address,) if error.address else ()
