"""Identifies the cluster and the member that answer at an address.

An address is not an identity. A member's own address, such as `db1:9001`, may lead to another
cluster from the client's network, and a forwarded port leads to a member that has another address.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from typing import Protocol

from dqlite_dbapi.errors import OperationalError
from dqlite_dbapi.options.names import has_host_name
from dqlite_dbapi.protocol import member_queries
from dqlite_dbapi.protocol.effects import Flow, Open, Race
from dqlite_dbapi.protocol.nodestore_interface import MemberView
from dqlite_dbapi.protocol.session import Session
from dqlite_dbapi.wire.responses import ListedMember

_SEED_TIMEOUT = 2.0  # seconds for a seed to list the members
OTHER_CLUSTER = "it belongs to another cluster"
REACH_HINT = (
    "connect from a machine that reaches the members' own addresses, or put an address for each"
    " member into the URL"
)


class _Member(Protocol):
    @property
    def id(self) -> int: ...

    @property
    def address(self) -> str: ...


def are_disjoint(some: Iterable[_Member], others: Iterable[_Member]) -> bool:
    """Whether two member lists belong to different clusters: they have no member in common.

    A member keeps its id and its address. Both count, since members that were numbered by hand have
    the same ids in every cluster. An empty list says nothing.
    """
    one = {(each.id, each.address) for each in some}
    other = {(each.id, each.address) for each in others}
    return bool(one and other) and one.isdisjoint(other)


def wrong_member(address: str, number: int | None, members: Sequence[_Member]) -> str:
    """Return a message if the id that answers at a member's address is another member's; else "".

    That member has got the old IP address of this one, whose name is still cached.
    """
    listed_at = {each.id: each.address for each in members if each.id}
    found = listed_at.get(number or 0, address)
    is_wrong = found != address and address in listed_at.values()
    return f"its address leads to another member, {found}" if is_wrong else ""


class TrustedMembers:
    """The members to which a client's seeds have led it; threads may share it.

    The program has chosen whichever cluster answers at a seed, even a restored one. At any other
    address, the cluster that named this address has to answer.
    """

    def __init__(self, seeds: Collection[str], known: Iterable[ListedMember]) -> None:
        """`seeds`: the addresses that the program has named. `known`: members from earlier."""
        self._seeds = seeds
        self._members = set(known)

    def accept(self, address: str, members: Sequence[ListedMember]) -> bool:
        """Return whether to believe an answer that lists `members`; if so, trust these too."""
        if address not in self._seeds and are_disjoint(self._members.copy(), members):
            return False
        self._members.update(members)
        return True


def greet(address: str, clock: Callable[[], float], timeout: float) -> Flow[Session]:
    """Connect to one member, leader or not, and ask it for the leader and the members."""
    session = Session(address, clock, timeout)
    yield Open(address, timeout, session)
    yield from session.open(None)
    return session


def check_name(session: Session) -> Flow[None]:
    """Raise `OperationalError` if a member's host name has led to another member of its cluster."""
    if not session.members or not has_host_name(session.address):
        return
    number = yield from member_queries.member_id(session)
    if reason := wrong_member(session.address, number, session.members):
        session.drop()  # so that it is not kept for the next call
        hint = "start that member if it is down; else check what its host name resolves to"
        raise OperationalError(reason, address=session.address, hint=hint)


def greet_at(
    address: str, view: MemberView, clock: Callable[[], float], timeout: float
) -> Flow[Session]:
    """Connect to `address`; if the seeds' cluster lists it, check that this member answers."""

    def attempt(members: Sequence[ListedMember]) -> Flow[Session]:
        if any(each.address == address for each in members):
            return greet_member(address, members, view.seeds, clock, timeout)
        return greet(address, clock, timeout)

    def ask(seed: str) -> Flow[Sequence[ListedMember]]:
        session = yield from greet(seed, clock, min(timeout, _SEED_TIMEOUT))
        if session.members:
            return session.members
        raise OperationalError("it lists no members", address=seed)

    if address in view.seeds:
        return (yield from greet(address, clock, timeout))

    if known := view.members:
        try:
            return (yield from attempt(known))
        except OperationalError as error:
            if error.message != OTHER_CLUSTER:  # else the cluster may have been restored since
                raise

    outcome = yield Race(tuple(partial(ask, seed) for seed in view.seeds), len(view.seeds))
    return (yield from attempt(outcome.value or known))


def greet_member(
    address: str,
    members: Sequence[ListedMember],
    seeds: Iterable[str],
    clock: Callable[[], float],
    timeout: float,
) -> Flow[Session]:
    """Connect to the member whose own address is `address`: directly, or through a seed.

    Raises the error of `address`, which is an `OperationalError` if another cluster or another
    member answers there.
    """
    ids = [each.id for each in members if each.address == address]

    def attempt(target: str) -> Flow[Session]:
        session = yield from greet(target, clock, timeout)
        if target == address and not are_disjoint(members, session.members):
            yield from check_name(session)
            return session

        # A new member may have an outdated list, which does not contain it yet.
        number = yield from member_queries.member_id(session)
        listed_at = [each.address for each in session.members if each.id == number]
        if number in ids and listed_at in ([], [address]):
            return session
        session.drop()  # so that it is not kept for the next call
        raise OperationalError(OTHER_CLUSTER, address=target, hint=REACH_HINT)

    aliases = [seed for seed in seeds if all(seed != each.address for each in members)]
    if not aliases:
        return (yield from attempt(address))

    attempts = tuple(partial(attempt, each) for each in (address, *aliases))
    outcome = yield Race(attempts, len(attempts))
    if not isinstance(outcome.value, Session):
        raise outcome.errors[0]
    return outcome.value
