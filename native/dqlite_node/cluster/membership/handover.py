"""Transfers a member's leadership and role to others before it stops."""

from __future__ import annotations

import threading
import time
from contextlib import suppress

from dqlite_dbapi import Client, Error, Health, MemberHealth, Profile, Role
from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.cluster import roles
from dqlite_node.cluster.membership.role_manager import FailureDetector, must_postpone
from dqlite_node.cluster.replica.trust_rules import may_lead
from dqlite_node.cluster.roles import Assignment, MemberState

HEALTH_TIMEOUT = 1.0  #: seconds to answer: a member that takes longer is no good successor
VOTER_TIMEOUT = 3.0  #: seconds to wait for a voter that has just been started
COMPARISON_TIMEOUT = 6.0  #: seconds to wait for the first comparison of a sole voter's successor
TICK = 0.05

_log = get_logger("dqlite_node")


def try_hand_over(
    client: Client, member_id: int, address: str, timeout: float, *, with_role: bool, is_app: bool
) -> None:
    """Run `hand_over` in a thread, since one call can exceed `timeout`; a failure is logged."""

    def attempt() -> None:
        try:
            hand_over(client, member_id, with_role=with_role, is_app=is_app)
        except Error as error:
            _log.info("member %s did not hand over: %s", address, error.details)

    thread = threading.Thread(target=attempt, daemon=True)
    thread.start()
    thread.join(min(timeout, threading.TIMEOUT_MAX))
    if thread.is_alive():
        _log.warning("member %s did not hand over in time", address)


def hand_over(client: Client, member_id: int, *, with_role: bool, is_app: bool) -> None:
    """Give leadership, and `with_role` the member's role as well, to others that can take them.

    `is_app`: roles are assigned automatically, so the member needs no successor for a vote that it
    can get back. Raises the cluster client's errors.

    Leadership is offered to one voter only, which has heard from the present leader. A voter that
    has just restarted accepts the offer too late. With an offer to another voter as well there
    would be two candidates in one term, which has crashed members.
    """
    health = client.health(HEALTH_TIMEOUT)
    states = _states(health)
    members = {each.id: each for each in health.members}
    leads = any(state.is_leader and state.id == member_id for state in states)
    successors = roles.successors(states, member_id) if with_role else []
    has_successor = False

    # The role changes after leadership, unless nobody else could lead: then the vote comes first.
    if leads and not any(_is_other_voter(state, member_id) for state in states):
        compared = (s for s in successors if _passes_comparison(client, s.id, members[s.id]))
        has_successor = any(_try_assign(client, change) for change in compared)

    if leads:
        new_leader = _find_new_leader(client, member_id)
        leads = new_leader is None or not try_transfer(client, new_leader)

    if not leads and (has_successor or any(_try_assign(client, each) for each in successors)):
        client.assign(member_id, Role.SPARE)
    elif not leads and with_role and is_app and _is_one_of_two_voters(states, member_id):
        change = Assignment(member_id, Role.STANDBY)  # the leader may not have got round to it
        if not must_postpone(client, client.health(HEALTH_TIMEOUT), change):
            _try_assign(client, change)


def _states(health: Health) -> list[MemberState]:
    return FailureDetector(0).states(health)


def _profile(client: Client, address: str) -> Profile:
    """Return a member's profile; one that does not answer counts as unfit to lead."""
    with suppress(Error):
        return client.profile(address)
    return Profile(is_withheld=True)


def _passes_comparison(client: Client, member_id: int, member: MemberHealth) -> bool:
    """Let a sole voter's successor compare its copy now, since later it has the only one."""
    if member.role == Role.SPARE and not _try_assign(client, Assignment(member_id, Role.STANDBY)):
        return False

    deadline = time.monotonic() + COMPARISON_TIMEOUT
    peer = _profile(client, member.address)
    while peer.is_unchecked and time.monotonic() < deadline:
        time.sleep(TICK)
        peer = _profile(client, member.address)
    return may_lead(peer)


def _is_other_voter(state: MemberState, member_id: int) -> bool:
    return state.id != member_id and state.role == Role.VOTER and state.online


def _is_one_of_two_voters(states: list[MemberState], member_id: int) -> bool:
    """Whether the quorum would be lost with this member, but not if it had no vote."""
    voters = {state.id for state in states if state.role == Role.VOTER}
    has_leader = any(state.is_leader for state in states)
    return has_leader and member_id in voters and len(voters - {member_id}) == 1


def _find_new_leader(client: Client, member_id: int) -> int | None:
    """Return a voter that can lead; waits a little for one that has just been started."""
    deadline = time.monotonic() + VOTER_TIMEOUT
    while True:
        health = client.health(HEALTH_TIMEOUT)
        states = _states(health)
        addresses = {each.id: each.address for each in health.members}
        for candidate in roles.possible_leaders(states, member_id):
            if may_lead(_profile(client, addresses[candidate])):
                return candidate

        has_other_voter = any(_is_other_voter(state, member_id) for state in states)
        if not has_other_voter or time.monotonic() > deadline:
            return None
        time.sleep(TICK)


def _try_assign(client: Client, change: Assignment) -> bool:
    try:
        client.assign(change.id, change.role)
    except Error as error:
        _log.info("member %d did not take over the role: %s", change.id, error.details)
        return False
    return True


def try_transfer(client: Client, member_id: int) -> bool:
    """Offer leadership to a voter, log the outcome, and return whether it has taken over."""
    try:
        client.transfer(member_id)
        _log.info("leadership passed to %s", client.leader())
    except Error as error:
        _log.warning("member %d did not take over leadership: %s", member_id, error.details)
        return False
    return True
