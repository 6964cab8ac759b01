"""How a member gives leadership and its role to others before it stops."""

from __future__ import annotations

import time

from dqlite_dbapi import Client, Error, Role
from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.cluster import roles
from dqlite_node.cluster.role_keeper import FailureDetector
from dqlite_node.cluster.roles import Assignment, MemberState

HEALTH_TIMEOUT = 1.0  #: seconds to answer: a member that takes longer is no good successor
PATIENCE = 3.0  #: seconds to wait for a voter that has just been started
TICK = 0.05

_log = get_logger("dqlite_node")


def hand_over(client: Client, member_id: int, *, with_role: bool = True) -> None:
    """Give leadership, and `with_role` the member's role as well, to others that can take them.

    Raises the cluster client's errors.

    Leadership is offered to one voter only, which has heard from the present leader. A voter that
    has just restarted accepts the offer too late. With an offer to another voter as well there
    would be two candidates in one term, which has crashed members.
    """
    states = _look(client)
    leads = any(state.is_leader and state.id == member_id for state in states)
    successors = roles.successors(states, member_id) if with_role else []
    has_successor = False
    # The role changes after leadership, unless nobody else could lead: then the vote comes first.
    if leads and not any(_is_other_voter(state, member_id) for state in states):
        has_successor = any(_try_assign(client, step) for step in successors)
    if leads:
        new_leader = _find_new_leader(client, member_id)
        leads = new_leader is None or not _try_transfer(client, new_leader)
    if not leads and (has_successor or any(_try_assign(client, step) for step in successors)):
        client.assign(member_id, Role.SPARE)


def _look(client: Client) -> list[MemberState]:
    return FailureDetector(0).states(client.health(HEALTH_TIMEOUT))


def _is_other_voter(state: MemberState, member_id: int) -> bool:
    return state.id != member_id and state.role == Role.VOTER and state.online


def _find_new_leader(client: Client, member_id: int) -> int | None:
    """Return a voter that can lead; waits a little for one that has just been started."""
    deadline = time.monotonic() + PATIENCE
    while True:
        states = _look(client)
        found = roles.possible_leaders(states, member_id)
        has_other_voter = any(_is_other_voter(state, member_id) for state in states)
        if found or not has_other_voter or time.monotonic() > deadline:
            return found[0] if found else None
        time.sleep(TICK)


def _try_assign(client: Client, step: Assignment) -> bool:
    try:
        client.assign(step.id, step.role)
    except Error as error:
        _log.info("member %d did not take over the role: %s", step.id, error.details)
        return False
    return True


def _try_transfer(client: Client, member_id: int) -> bool:
    try:
        client.transfer(member_id)
        _log.info("leadership passed to %s", client.leader())
    except Error as error:
        _log.warning("member %d did not take over leadership: %s", member_id, error.details)
        return False
    return True
