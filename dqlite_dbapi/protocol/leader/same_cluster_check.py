"""Checks that the addresses of a client lead to one cluster only.

A second cluster is certain if it has a leader, or a majority of its voters, with no member in
common with the first. A single member with such a list may have been removed long ago, or be new.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from dqlite_dbapi.errors import ClusterConflict, Error
from dqlite_dbapi.protocol.effects import Flow, Open, Race, SideFlow, Sleep
from dqlite_dbapi.protocol.identity import TrustedMembers, are_disjoint
from dqlite_dbapi.protocol.membership import is_leader
from dqlite_dbapi.protocol.nodestore_interface import MemberView
from dqlite_dbapi.protocol.session import Session
from dqlite_dbapi.wire.constants import Role
from dqlite_dbapi.wire.responses import ListedMember

#: Seconds for which the other addresses may take longer than the leader did, and the overall limit.
GRACE = 0.1
MAX_WAIT = 0.5
_MAX_ASKED = 32  # addresses that are asked at a time


def require_one_cluster(
    leader: Session, view: MemberView, elapsed: float, clock: Callable[[], float]
) -> Flow[None]:
    """Raise `ClusterConflict` if `view` also leads to another cluster than that of `leader`.

    `elapsed`: seconds that it took to open the session with the leader.
    """
    timeout = min(elapsed + GRACE, MAX_WAIT)
    asked = {leader.address}
    addresses = view.candidates()
    trusted = TrustedMembers(view.seeds, view.members)
    listed = {member.address for member in leader.members}
    foreign: dict[Session, bool] = {}  # whether each one leads

    # The second round is for the members that the foreign ones list: their leader is among them.
    for _ in range(2):
        fresh = [each for each in dict.fromkeys(addresses) if each not in asked][:_MAX_ASKED]
        if not fresh:
            return

        asked.update(fresh)
        answers = yield SideFlow(_greet_all(fresh, timeout, clock))
        for each in sorted(answers, key=lambda s: s.address not in view.seeds):  # seeds first
            is_trusted = trusted.accept(each.address, each.members)
            if is_trusted and are_disjoint(leader.members, each.members):
                foreign[each] = answers[each]

        outside = [each for each in foreign if each.address not in listed]  # no new members
        for each, leads in foreign.items():
            if leads or _has_majority(each.members, outside):
                raise _conflict(leader, each)
        addresses = tuple(member.address for each in foreign for member in each.members)


def _greet_all(
    addresses: Sequence[str], timeout: float, clock: Callable[[], float]
) -> Flow[dict[Session, bool]]:
    """Return the sessions that open within `timeout` seconds, and whether each member leads."""
    answers: dict[Session, bool] = {}
    waiting = set(addresses)

    def greet(address: str) -> Flow[bool]:
        session = Session(address, clock, MAX_WAIT)
        with suppress(Error):
            yield Open(address, MAX_WAIT)
            yield from session.open(None)
            answers[session] = yield from is_leader(session)
        waiting.discard(address)
        if waiting:
            raise Error  # the race is over when one flow returns, so only the last one does
        return True

    def time_out() -> Flow[bool]:
        yield Sleep(timeout)
        return True

    greetings = [partial(greet, each) for each in addresses]
    yield Race((*greetings, time_out), len(greetings) + 1)
    return answers.copy()


def _has_majority(members: tuple[ListedMember, ...], answers: Sequence[Session]) -> bool:
    """Whether most voters of this list have answered with the same one, as during an election."""
    voters = {member.address for member in members if member.role == Role.VOTER}
    agree = {each.address for each in answers if each.members == members}
    return 2 * len(voters & agree) > len(voters)


def _describe_cluster(session: Session) -> str:
    members = ", ".join(member.address for member in session.members)
    leader = f"leader {session.leader}" if session.leader else "no leader"
    return f"{members} ({leader})"


def _conflict(first: Session, second: Session) -> ClusterConflict:
    one = _describe_cluster(first)
    other = _describe_cluster(second)
    return ClusterConflict(
        f"the addresses belong to two clusters: one has the members {one}, the other {other}",
        hint="give the addresses of one cluster only, or stop the members of the other one",
    )
