"""Compares the members' copies by their checksums at one entry of the log (protocol.md, 2.5)."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple, TypeVar

from dqlite_dbapi.errors import (
    Error,
    Interrupted,
    NotSupportedError,
    PermissionDenied,
    ProtocolViolation,
)
from dqlite_dbapi.protocol import membership, profile
from dqlite_dbapi.protocol.effects import Flow, Open, Sleep, timed_out
from dqlite_dbapi.protocol.health import are_strangers
from dqlite_dbapi.protocol.session import Session
from dqlite_dbapi.wire.constants import Role
from dqlite_dbapi.wire.responses import ListedMember

T = TypeVar("T")
#: The checksum of each database by its name, for each member by its address.
Checksums = Mapping[str, Mapping[str, str]]

_REQUEST = "SELECT dqlite_verify(?, ?, ?)"
_STATE = "SELECT dqlite_checksum(?)"
_LIST = "SELECT dqlite_checksums(?, ?)"
_ANSWER_TIMEOUT = 2.0  #: seconds
#: Seconds without a new entry after which the writers have paused, or a member is behind.
_IDLE_TIMEOUT, _LAG_TIMEOUT = 0.2, 3.0
_PAUSE = 0.02  #: seconds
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
    """

    entry: int
    compared: tuple[str, ...]
    skipped: Mapping[str, str] = field(default_factory=dict, hash=False)
    differing: Mapping[str, tuple[str, ...]] = field(default_factory=dict, hash=False)
    undecided: Mapping[str, tuple[tuple[str, ...], ...]] = field(default_factory=dict, hash=False)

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
        remedy = (
            f"bring back or upgrade {', '.join(self.skipped)}"
            if self.skipped
            else "choose the copy to keep, usually the leader's; stop a member that differs from"
            " it, move its directory away and start it again"
        )
        return (
            f"the copies differ in {name_databases(self.undecided)} ({holders}), and no majority of"
            f" two or more voters agrees, so nothing is replaced: {remedy} (docs/how-to/verify.md)"
        )


def name_databases(names: Iterable[str]) -> str:
    """Return for example `database 'app'`, or `databases 'a', 'b'`."""
    found = list(names)
    more = f" and {len(found) - _MAX_NAMED:,} more" if len(found) > _MAX_NAMED else ""
    return f"database{'s' * (len(found) > 1)} {', '.join(map(repr, found[:_MAX_NAMED]))}{more}"


def judge(
    entry: int,
    checksums: Checksums,
    voters: Sequence[str],
    skipped: Mapping[str, str],
    abstaining: Iterable[str] = (),
) -> Verification:
    """Find out, database by database, who differs from a majority of all `voters`.

    A member that lacks a database differs from those that have it. The `abstaining` members
    are compared, but do not count towards a majority.
    """
    counted = {*voters} - {*abstaining}
    majority = max(len(voters) // 2 + 1, 2)
    differing: dict[str, list[str]] = {}
    undecided = {}
    for name in sorted({name for each in checksums.values() for name in each}):
        groups: dict[str | None, list[str]] = {}
        for address, each in checksums.items():
            groups.setdefault(each.get(name), []).append(address)
        if len(groups) == 1:
            continue
        agreed = [each for each in groups.values() if len({*each} & counted) >= majority]
        if not agreed:
            undecided[name] = tuple(map(tuple, groups.values()))
        for address in checksums:
            if agreed and address not in agreed[0]:
                differing.setdefault(address, []).append(name)
    named = {address: tuple(names) for address, names in differing.items()}
    return Verification(entry, tuple(checksums), skipped, named, undecided)


class _State(NamedTuple):
    """How far a member is with the checksums at `entry`: passed, waiting, working or done."""

    state: str
    entry: int
    applied: int
    checksum: str


class _Missed(Exception):
    """A member does not have the checksums at the entry that it was asked for."""

    def __init__(self, *, is_passed: bool) -> None:
        self.is_passed = is_passed  #: else the writers have paused before that entry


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
    ) -> None:
        """`token`: a random number. `timeout`: seconds. `quick`: see `Client.verify`."""
        self._members = members
        self._addresses = [each.address for each in members if each.role != Role.SPARE]
        self._skipped: dict[str, str] = {}
        self._token = token
        self._clock = clock
        self._timeout = timeout
        self._deadline = clock() + timeout
        self._quick = quick

    def run(self) -> Flow[Verification]:
        """Compare the copies; `Timeout` if that takes too long."""
        entry, checksums = yield from self._at_one_entry(lists_all=False)
        return (yield from self._judge(entry, checksums))

    def checksums(self) -> Flow[tuple[int, Checksums]]:
        """Return an entry, and the checksums of all databases at it; `Error` if none answers."""
        entry, checksums = yield from self._at_one_entry(lists_all=True)
        if not checksums:
            address, reason = next(iter(self._skipped.items()))
            raise Error(reason, address=address)
        return entry, checksums

    def _at_one_entry(self, *, lists_all: bool) -> Flow[tuple[int, Checksums]]:
        margin = 0
        applied = yield from self._ask_each(self._addresses, partial(self._request, entry=0))
        while True:
            entry = max(applied.values(), default=0) + margin
            applied = yield from self._ask_each(applied, partial(self._request, entry=entry))
            try:
                return entry, (yield from self._collect(entry, applied, lists_all=lists_all))
            except _Missed as missed:
                before = entry - margin
                applied = yield from self._ask_each(applied, partial(self._request, entry=0))
                margin = 2 * (max([before, *applied.values()]) - before) if missed.is_passed else 0
                self._check_time()

    def _judge(self, entry: int, checksums: Checksums) -> Flow[Verification]:
        abstaining: list[str] = []
        if any(checksums.values()):  # they differ
            profiles = yield from self._ask_each(checksums, profile.read)
            abstaining = [address for address, each in profiles.items() if each.abstains]
        compared = {each: checksums[each] for each in sorted(checksums.keys() - self._skipped)}
        voters = [each.address for each in self._members if each.role == Role.VOTER]
        return judge(entry, compared, voters, self._skipped, abstaining)

    def _collect(
        self, entry: int, applied: Mapping[str, int], *, lists_all: bool
    ) -> Flow[Checksums]:
        """Return the databases' checksums at `entry`, if `lists_all` or if the totals differ."""
        if any(each > entry for each in applied.values()):
            raise _Missed(is_passed=True)
        totals: dict[str, str] = {}
        for address in sorted(applied, key=applied.__getitem__, reverse=True):
            is_reached = bool(totals) or applied[address] == entry
            total = partial(self._total, entry=entry, is_reached=is_reached)
            totals |= yield from self._ask_each([address], total)
        if not lists_all and len(set(totals.values())) <= 1:
            return {address: {} for address in totals}
        return (yield from self._ask_each(totals, self._databases))

    def _ask_each(
        self, addresses: Iterable[str], job: Callable[[Session], Flow[T]]
    ) -> Flow[dict[str, T]]:
        """Run `job` at each member in turn. One at which it fails is skipped from now on."""
        found = {}
        for address in [each for each in addresses if each not in self._skipped]:
            try:
                found[address] = yield from self._ask(address, job)
            except (Interrupted, PermissionDenied):
                raise
            except NotSupportedError:
                self._skipped[address] = "it runs an older version, or another program hosts it"
            except Error as error:
                self._check_time()
                self._skipped[address] = error.message
        return found

    def _ask(self, address: str, job: Callable[[Session], Flow[T]]) -> Flow[T]:
        session = Session(address, self._clock, _ANSWER_TIMEOUT)
        yield Open(address, _ANSWER_TIMEOUT)
        yield from session.open(None)
        if are_strangers(self._members, session.members):
            raise Error("it belongs to another cluster", address=address)
        try:
            return (yield from job(session))
        except (ValueError, TypeError, KeyError, OverflowError, RecursionError):
            reason = "the member sent checksums that cannot be read"
            raise ProtocolViolation(reason, address=address) from None

    def _request(self, session: Session, entry: int) -> Flow[int]:
        """Ask for the checksums at `entry`, or for none with 0; return the last applied entry."""
        values = (self._token, entry, int(not self._quick))
        return int((yield from membership.read_recent(session, _REQUEST, *values)))

    def _total(self, session: Session, entry: int, *, is_reached: bool) -> Flow[str]:
        """Wait for the checksum of all databases. `is_reached`: some member has applied `entry`."""
        applied, since = -1, self._clock()
        while True:
            text = yield from membership.read_recent(session, _STATE, self._token)
            found = _State(**json.loads(text))
            if found.state == "passed" or found.entry != entry:
                raise _Missed(is_passed=True)
            if found.state == "done":
                return str(found.checksum)
            self._check_time()
            if found.state == "waiting":
                since = since if is_reached or found.applied == applied else self._clock()
                applied = found.applied
                if is_reached and self._clock() > since + _LAG_TIMEOUT:
                    raise Error("it is behind the other members", address=session.address)
                if not is_reached and self._clock() > since + _IDLE_TIMEOUT:
                    raise _Missed(is_passed=False)
                yield Sleep(_PAUSE)

    def _databases(self, session: Session) -> Flow[dict[str, str]]:
        found: list[tuple[str, str]] = []
        while text := (yield from membership.read_recent(session, _LIST, self._token, len(found))):
            if not (some := json.loads(text)):
                return dict(found)
            found += [(str(name), str(checksum)) for name, checksum in some]
            self._check_time()
        raise _Missed(is_passed=True)

    def _check_time(self) -> None:
        if self._clock() > self._deadline:
            raise timed_out(f"the copies were not compared within {self._timeout:g} s", None)
