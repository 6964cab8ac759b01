"""Decides in which stage a member starts, from its directory and from what its peers report."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from enum import Enum, auto
from pathlib import Path
from typing import NamedTuple

from dqlite_dbapi import Role
from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.binding import libdqlite
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.cluster.membership.join import choose_identity
from dqlite_node.cluster.replica.base_copy import lacks_log
from dqlite_node.cluster.replica.catch_up import CatchUp
from dqlite_node.cluster.replica.page_repair import PageRepairer
from dqlite_node.cluster.replica.resync import Resync
from dqlite_node.data.directory.contents import Identity, quarantine
from dqlite_node.data.resync_request import ResyncRequest
from dqlite_node.gate.accounts import Accounts
from dqlite_node.process.peer_profiles import PeerProfiles
from dqlite_node.settings import Settings

_log = get_logger("dqlite_node")


class Stage(Enum):
    """A member's progress since its start. A full disk suspends it in any stage.

    It starts in any stage but LISTED, and moves forward, unless it has to replace its data:

        NEW --bootstraps or joins---+
        BEHIND --tries to copy------+--> RUNNING --is in the leader's list--> LISTED
        PENDING --finds no leader---+
        DAMAGED --gets good pages---+ (or NEW, if it was joining)

        RUNNING or LISTED --has fetched a new copy--> DAMAGED
        any other stage --meets the successor of its cluster--> REPLACED
    """

    #: It has yet to bootstrap or join its cluster. While it has no data, the stub server answers.
    NEW = auto()
    #: The leader has compacted entries that it lacks. The stub server answers while it copies.
    BEHIND = auto()
    #: It was recovered or restored, and has never served. The stub server answers.
    PENDING = auto()
    #: Its files are damaged, or differ. The stub server answers until it has those of the others.
    DAMAGED = auto()
    #: libdqlite runs; the role in the directory may be out of date.
    RUNNING = auto()
    #: Its cluster has listed it at some time since its start.
    LISTED = auto()
    #: Another cluster has replaced its own. The stub server answers, permanently.
    REPLACED = auto()


class StartState(NamedTuple):
    """A member's first stage, and those of its components that depend on its identity or data."""

    stage: Stage
    identity: Identity
    catch_up: CatchUp
    peers: PeerProfiles
    repairer: PageRepairer
    resync: Resync
    is_unconfirmed: bool = False  #: no leader has confirmed that it is still a member


def inspect_start(
    settings: Settings,
    members: MemberList,
    stopping: threading.Event,
    accounts: Accounts | None,
    *,
    abstain: Callable[[], None],
    replace_data: Callable[[ResyncRequest], None],
) -> StartState:
    """Choose the identity and the stage. Moves the data aside if the member has to rejoin."""

    def load(identity: Identity, is_new: bool) -> StartState:
        return StartState(
            Stage.NEW if is_new else Stage.RUNNING,
            identity,
            CatchUp(settings, members, identity.id, libdqlite.lag),
            PeerProfiles(settings, members, identity.id, stopping, accounts),
            PageRepairer(settings, members, abstain),
            Resync(settings, members, replace_data),
        )

    identity, is_new = choose_identity(settings, members.others)
    if is_new and settings.node_id not in (None, identity.id):
        text = "node_id=%d is replaced by the random id %d, so that clusters can be distinguished"
        _log.warning("member %s: %s", settings.address, text % (settings.node_id, identity.id))

    state = load(identity, is_new)
    if state.peers.fencing.is_pending:
        state.repairer.examine(is_alone=True)
        return state._replace(stage=Stage.PENDING)

    reason = "" if is_new or state.peers.fencing.is_replaced else _poll_peers(state)
    if state.peers.fencing.is_replaced:
        return state._replace(stage=Stage.REPLACED)

    reason = reason or _damage_without_source(state)
    if reason:
        folder = quarantine(Path(settings.data_dir))  # the others have more than this directory
        text = "member %s joins as a new member: %s; its old data is now in %s"
        _log.warning(text, settings.address, reason, folder)
        identity, is_new = choose_identity(settings, members.others)
        state = load(identity, is_new)

    stage = state.stage
    leader = state.catch_up.leader
    is_spare = identity.role == Role.SPARE
    if state.repairer.damage or state.resync.pending:
        stage = Stage.DAMAGED
    elif not is_new and leader and not is_spare and lacks_log(settings, members, leader):
        stage = Stage.BEHIND
    return state._replace(stage=stage, is_unconfirmed=not is_new and not leader)


def _poll_peers(state: StartState) -> str:
    """Learn whether the cluster was replaced; return why the member must rejoin, if it must."""
    with ThreadPoolExecutor(1) as pool:  # in parallel, so that a silent peer costs one timeout
        poll = pool.submit(state.peers.poll)
        reason = state.catch_up.rejoin_reason()
        poll.result()
    return reason


def _damage_without_source(state: StartState) -> str:
    """Check the base; return its damage if there is a leader, but no peer can serve files.

    A member that another program hosts sends its data only to a member that has none.
    """
    state.repairer.examine()
    damage = state.repairer.damage
    is_certain = damage and not damage.is_unreadable
    is_lost = is_certain and state.catch_up.leader and state.repairer.has_only_other_programs()
    return str(damage) if is_lost else ""
