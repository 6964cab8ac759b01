"""Compares the members' copies by their checksums at one entry of the log (protocol.md, 2.5)."""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import NamedTuple

from dqlite_dbapi.errors import (
    Error,
    NotSupportedError,
    PermissionDenied,
    ProtocolViolation,
)
from dqlite_dbapi.protocol import member_queries, membership, profile
from dqlite_dbapi.protocol.effects import Flow, timed_out
from dqlite_dbapi.protocol.fan_out import FanOut, Job, poll_pause
from dqlite_dbapi.protocol.identity import greet_member
from dqlite_dbapi.protocol.session import Session
from dqlite_dbapi.wire.constants import Role
from dqlite_dbapi.wire.responses import ListedMember

#: The checksum of each database by its name, for each member by its address.
Checksums = Mapping[str, Mapping[str, str]]

_REQUEST = "SELECT dqlite_verify(?, ?, ?)"
_STATE = "SELECT dqlite_checksum(?)"
_LIST = "SELECT dqlite_checksums(?, ?)"
_SCRUB = "SELECT dqlite_scrub(?)"
UNSUPPORTED = "it is a plain libdqlite member"
_DAMAGED = "it has damaged pages that it could not repair yet (see dqlite-py cluster status)"
_ANSWER_TIMEOUT = 2.0  #: seconds
_ENTRY_TIMEOUT = 0.2  #: seconds for the writers to reach the chosen entry, at first
#: Seconds after which a member is behind: without a new entry, and in any case.
_LAG_TIMEOUT = 3.0
_MAX_LAG = 30.0
_MAX_NAMED = 5  #: databases in a sentence


@dataclass(frozen=True)
class Verification:
    """What a comparison of the members' copies has found. Members are given by their addresses.

    `entry`: the entry of the log at which the copies were compared. `compared`: the members whose
    copies were compared. `skipped`: the other voters and standbys, each with the reason; spares
    have no copy.

    `differing`: the members whose copy differs from a majority of the voters, each with the names
    of these databases. `undecided`: the databases whose copies differ without a majority of the
    voters that agrees, each with the groups of members that have the same copy.

    `damaged`: those of the skipped members that have pages which fail their own checksums.
    `unchecked`: the members that were asked to check all their pages, but did not finish in time;
    only their stored checksums were compared.
    """

    entry: int
    compared: tuple[str, ...]
    skipped: Mapping[str, str] = field(default_factory=dict, hash=False)
    differing: Mapping[str, tuple[str, ...]] = field(default_factory=dict, hash=False)
    undecided: Mapping[str, tuple[tuple[str, ...], ...]] = field(default_factory=dict, hash=False)
    damaged: tuple[str, ...] = ()
    unchecked: tuple[str, ...] = ()

    @property
    def has_differences(self) -> bool:
        """True if some of the compared copies differ."""
        return bool(self.differing or self.undecided)

    @property
    def is_verified(self) -> bool:
        """True if all voters and standbys were compared, and have the same databases."""
        return not self.has_differences and not self.skipped

    def describe_undecided(self) -> str:
        """Return a sentence about the `undecided` databases that says what to do."""
        groups = next(iter(self.undecided.values()))
        holders = "; ".join(", ".join(group) for group in groups)
        hint = f"bring back or upgrade {', '.join(self.skipped)}, or " if self.skipped else ""
        hint += (
            "compare their rows and choose the copy to keep. For the leader's, take a member that"
            " differs from it. If the others have no quorum without it, use `dqlite-py cluster"
            " remove` on any lost members and then on it. Then stop it, move its directory away and"
            " start it again. For another copy, recover the cluster from it. Until then, writes can"
            " overwrite the right copy"
        )
        return (
            f"the copies differ in {name_databases(self.undecided)} ({holders}), and no majority of"
            f" two or more voters agrees, so nothing is replaced: {hint}"
        )


def name_databases(names: Iterable[str]) -> str:
    """Return for example `database 'app'`, or `databases 'a', 'b'`."""
    listed = list(names)
    more = f" and {len(listed) - _MAX_NAMED:,} more" if len(listed) > _MAX_NAMED else ""
    noun = "databases" if len(listed) > 1 else "database"
    return f"{noun} {', '.join(map(repr, listed[:_MAX_NAMED]))}{more}"


def is_majority(addresses: Iterable[str], voters: Collection[str]) -> bool:
    """Whether these members decide which copy is right: most of the `voters`, and at least two."""
    return len({*addresses} & {*voters}) >= max(len(voters) // 2 + 1, 2)


def judge(
    entry: int,
    checksums: Checksums,
    voters: Sequence[str],
    skipped: Mapping[str, str],
    has_vote: Callable[[str, str], bool] = lambda address, database: True,
) -> Verification:
    """Find out, database by database, who differs from a majority of all `voters`.

    A member that lacks a database differs from those that have it. A voter counts towards a
    majority only where it `has_vote`.
    """
    differing: dict[str, list[str]] = {}
    undecided = {}
    for name in sorted({name for each in checksums.values() for name in each}):
        groups: dict[str | None, list[str]] = {}
        for address, own in checksums.items():
            groups.setdefault(own.get(name), []).append(address)
        if len(groups) == 1:
            continue

        agreed = [
            group
            for group in groups.values()
            if is_majority((each for each in group if has_vote(each, name)), voters)
        ]
        if not agreed:
            undecided[name] = tuple(map(tuple, groups.values()))
        for address in checksums:
            if agreed and address not in agreed[0]:
                differing.setdefault(address, []).append(name)

    named = {address: tuple(names) for address, names in differing.items()}
    return Verification(entry, tuple(checksums), skipped, named, undecided)


class _State(NamedTuple):
    """A member's progress with the checksums at `entry`: passed, waiting, working or done."""

    state: str
    entry: int
    applied: int
    checksum: str


class Scrub(NamedTuple):
    """Which members check all their pages before a comparison, and the seconds to wait for that."""

    addresses: Collection[str] = ()
    timeout: float = 0.0


NO_SCRUB = Scrub()


class Comparison:
    """One comparison of the voters and standbys among `members`; `run` is its flow.

    All members have to hear of the entry before they pass it. On an idle cluster that is the last
    one; under writers it lies ahead, by a margin that grows with each miss.
    """

    def __init__(
        self,
        members: Sequence[ListedMember],
        token: int,
        clock: Callable[[], float],
        timeout: float,
        *,
        quick: bool,
        majority_with: str = "",
        seeds: Sequence[str] = (),
    ) -> None:
        """`token`: a random number. `timeout`: seconds. `quick`: use cached checksums.

        `majority_with`: skip slow members once the one at this address and a majority answer.
        `seeds`: as for `greet_member`.
        """
        self._members = members
        self._seeds = seeds
        self._voters = [each.address for each in members if each.role == Role.VOTER]
        addresses = [each.address for each in members if each.role != Role.SPARE]
        self._fan_out = FanOut(addresses, self._connect, partial(_checked, self._state), clock)
        self._majority_with = majority_with
        self._is_reached = False  # whether some member has applied the chosen entry
        self._token = token
        self._clock = clock
        self._timeout = timeout
        self._deadline = clock() + timeout
        self._quick = quick

    def run(self, scrub: Scrub = NO_SCRUB) -> Flow[Verification]:
        """Compare the copies. Raises `Timeout` if that takes too long."""
        return (yield from self._fan_out.run(self._verify(scrub)))

    def checksums(self) -> Flow[tuple[int, Checksums]]:
        """Return an entry, and the checksums of all databases at it.

        Raises `Error` if no member answers.
        """
        entry, checksums = yield from self._fan_out.run(self._at_one_entry(lists_all=True))
        if not checksums:
            address, reason = next(iter(self._skipped().items()))
            raise Error(reason, address=address)
        return entry, checksums

    def _verify(self, scrub: Scrub) -> Flow[Verification]:
        is_checked = yield from self._ask(partial(self._scrub, scrub=scrub))
        entry, checksums = yield from self._at_one_entry(lists_all=False)
        profiles = (yield from self._ask(profile.read)) if any(checksums.values()) else {}

        skipped = self._skipped()
        compared = {each: checksums[each] for each in sorted(checksums.keys() - skipped)}
        return replace(
            judge(entry, compared, self._voters, skipped, lambda at, db: profiles[at].has_say(db)),
            damaged=tuple(each for each, reason in skipped.items() if reason == _DAMAGED),
            unchecked=tuple(each for each in compared if not is_checked[each]),
        )

    def _at_one_entry(self, *, lists_all: bool) -> Flow[tuple[int, Checksums]]:
        margin = 0
        wait = _ENTRY_TIMEOUT
        yield from self._ask(self._state)  # so that a silent member does not age the next answers
        while True:
            last = yield from self._announce(0)
            entry = last + margin
            applied = yield from self._announce(entry)
            self._is_reached = applied == entry

            if applied > entry:
                margin = 2 * (applied - last)
            else:
                checksums = yield from self._collect(entry, wait, lists_all)
                if checksums is not None:
                    return entry, checksums
                if not self._is_reached:  # the writers have paused, or slowed down
                    margin = 0
                    wait *= 2
            self._check_time()

    def _announce(self, entry: int) -> Flow[int]:
        """Send `_request` to all members; return the last entry that any has applied."""
        applied = yield from self._ask(partial(self._request, entry=entry))
        return max(applied.values(), default=0)

    def _collect(self, entry: int, wait: float, lists_all: bool) -> Flow[Checksums | None]:
        """Return the databases' checksums at `entry`, if `lists_all` or if the totals differ.

        Returns None if a member has none, or if the entry is not reached within `wait` seconds.
        """
        totals = yield from self._ask(partial(self._total, entry=entry, wait=wait))
        if None in totals.values():
            return None
        if not lists_all and len(set(totals.values())) <= 1:
            return {address: {} for address in totals}

        lists = yield from self._ask(self._databases)
        checksums = {address: each for address, each in lists.items() if each is not None}
        return checksums if len(checksums) == len(lists) else None

    def _ask[T](self, job: Job[T]) -> Flow[dict[str, T]]:
        """Run `job` at all members. One at which it fails is skipped from now on."""
        results = yield from self._fan_out.ask(partial(_checked, job), self._is_enough)
        for error in self._fan_out.errors.values():
            if isinstance(error, PermissionDenied):
                raise error
            self._check_time()
        return results

    def _is_enough(self, answered: set[str]) -> bool:
        return self._majority_with in answered and is_majority(answered, self._voters)

    def _skipped(self) -> dict[str, str]:
        return {
            address: UNSUPPORTED if isinstance(error, NotSupportedError) else error.message
            for address, error in sorted(self._fan_out.errors.items())
        }

    # -- at one member

    def _connect(self, address: str) -> Flow[Session]:
        return greet_member(address, self._members, self._seeds, self._clock, _ANSWER_TIMEOUT)

    def _scrub(self, session: Session, scrub: Scrub) -> Flow[bool]:
        """Return whether the member has done what `scrub` asks of it.

        Raises `Error` if it has damaged pages.
        """
        began = self._clock()
        is_asked = (yield from membership.own_address(session)) in scrub.addresses
        try:
            text = yield from member_queries.read_value(session, _SCRUB, int(is_asked))
        except NotSupportedError:
            return not is_asked

        wanted, done, is_damaged = json.loads(text)
        while is_asked and done < wanted and self._clock() < began + scrub.timeout:
            yield poll_pause(self._clock() - began)
            text = yield from member_queries.read_value(session, _SCRUB, 0)
            _, done, is_damaged = json.loads(text)

        if is_damaged:
            raise Error(_DAMAGED, address=session.address)
        return not is_asked or bool(done >= wanted)

    def _request(self, session: Session, entry: int) -> Flow[int]:
        """Ask for the checksums at `entry`, or for none with 0; return the last applied entry."""
        values = (self._token, entry, int(not self._quick))
        return int((yield from member_queries.read_value(session, _REQUEST, *values)))

    def _state(self, session: Session) -> Flow[_State]:
        """Poll the member's progress. Without polls it would drop the request."""
        text = yield from member_queries.read_value(session, _STATE, self._token)
        return _State(**json.loads(text))

    def _total(self, session: Session, entry: int, wait: float) -> Flow[str | None]:
        """Wait for the checksum of all databases. Returns None in the same cases as `_collect`."""
        applied = -1
        began = moved_at = self._clock()
        deadline = began + wait + min(_MAX_LAG, (self._deadline - began) / 2)

        while True:
            progress = yield from self._state(session)
            if progress.state == "passed" or progress.entry != entry:
                return None
            if progress.state != "waiting":
                self._is_reached = True
            if progress.state == "done":
                return str(progress.checksum)

            self._check_time()
            if progress.state == "waiting":
                now = self._clock()
                if progress.applied != applied or not self._is_reached:
                    applied = progress.applied
                    moved_at = now
                if not self._is_reached and now > began + wait:
                    return None
                if now > min(moved_at + _LAG_TIMEOUT, deadline):
                    raise Error("it is behind the other members", address=session.address)
                yield poll_pause(now - began)

    def _databases(self, session: Session) -> Flow[dict[str, str] | None]:
        pairs: list[tuple[str, str]] = []
        while text := (
            yield from member_queries.read_value(session, _LIST, self._token, len(pairs))
        ):
            if not (batch := json.loads(text)):
                return dict(pairs)
            pairs += [(str(name), str(checksum)) for name, checksum in batch]
            self._check_time()
        return None

    def _check_time(self) -> None:
        if self._clock() > self._deadline:
            raise timed_out(f"the copies were not compared within {self._timeout:g} s", None)


def _checked[T](job: Job[T], session: Session) -> Flow[T]:
    try:
        return (yield from job(session))
    except ValueError, TypeError, KeyError, OverflowError, RecursionError:
        reason = "the member sent checksums that cannot be read"
        raise ProtocolViolation(reason, address=session.address) from None
