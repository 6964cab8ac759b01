"""Gets a member into a cluster: it resumes its membership, bootstraps a cluster, or joins one.

A member whose directory has data resumes. Without data it waits under a new id, and libdqlite does
not run (`process.stub_server`). It joins as soon as a listed member has a leader. It bootstraps
only when the member of every listed address reports that it waits too, and with the same list:
silence never means that there is no cluster.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

from dqlite_dbapi import Error, NodeInfo, Role
from dqlite_dbapi.protocol.health import HALTED, WAITING, WEIGHT_BITS, JoinState
from dqlite_dbapi.protocol.identity import are_disjoint
from dqlite_dbapi.util.data_directory import member_folder
from dqlite_dbapi.util.escaping import get_logger, shell_words
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.data.directory.contents import (
    BOOTSTRAP_IDS,
    STAGING_HINT,
    Identity,
    check_has_identity,
    has_data,
    is_joining,
    read_cluster,
    read_identity,
)
from dqlite_node.data.directory.file_names import INFO_FILE
from dqlite_node.errors import ClusterJoinError, NodeStartError
from dqlite_node.settings import Settings

ANSWER_TIMEOUT = 1.0  #: seconds that another listed member has to answer
LEADER_TIMEOUT = 5.0  #: seconds to find the leader in one attempt to join

_log = get_logger("dqlite_node")


def choose_identity(settings: Settings, others: Sequence[str]) -> tuple[Identity, bool]:
    """Return the identity to start under, and whether the member has yet to join or bootstrap.

    `others`: see `MemberList`.
    Raises NodeStartError if the directory belongs to another member, or has data but no identity.
    """
    directory = member_folder(settings.data_dir)
    identity = read_identity(directory)
    if identity is not None:
        _check_identity(settings, identity, has_list=bool(settings.cluster or others))

    if has_data(directory):
        if identity is not None:
            return identity, is_joining(directory)
        if settings.node_id is None:
            check_has_identity(directory)

    wanted = settings.node_id
    if wanted is not None and not others:
        # Numbered by hand: libdqlite starts a cluster under a bootstrap id, and under any other it
        # waits until the member is added.
        role = Role.VOTER if wanted in BOOTSTRAP_IDS else Role.SPARE
        return Identity(wanted, settings.address, role), False
    if wanted is None or wanted in BOOTSTRAP_IDS:
        wanted = settings.fresh_id
    return Identity(wanted, settings.address, Role.SPARE), True


def _check_identity(settings: Settings, identity: Identity, *, has_list: bool) -> None:
    wanted = settings.node_id
    if wanted not in (None, identity.id) and not (has_list and wanted in BOOTSTRAP_IDS):
        raise NodeStartError(
            f"data directory {settings.data_dir} belongs to member {identity.id}, not {wanted}"
            f" (see its {INFO_FILE})",
            address=settings.address,
            hint="omit node_id (--node-id), or use another data directory",
        )

    if settings.address not in ("", identity.address):
        raise NodeStartError(
            f"data directory {settings.data_dir} belongs to member {identity.id} at"
            f" {identity.address}, not at {settings.address} (see its {INFO_FILE})",
            address=settings.address,
            hint=f"if the machine has a new address, {_how_to_move(settings, identity)}. If not,"
            f" start it at its old address. {STAGING_HINT}",
        )


def _how_to_move(settings: Settings, identity: Identity) -> str:
    directory = member_folder(settings.data_dir).resolve()
    if has_data(directory) and all(each.id in (0, identity.id) for each in read_cluster(directory)):
        words = shell_words("--address", settings.address, directory)
        return f"`python -m dqlite_node recover {words}` keeps the data of this only member"
    return (
        f"remove {identity.address} from the cluster (dqlite-py cluster remove), move the data"
        " directory away and start again; without a quorum, use `python -m dqlite_node recover`"
    )


def waiting_weight(settings: Settings, others: Sequence[str]) -> int:
    """Return a waiting member's weight: whether it may bootstrap, and its `_fingerprint`."""
    states = {None: JoinState.AUTO, False: JoinState.JOIN, True: JoinState.BOOTSTRAP}
    state = JoinState.JOIN if _defers_to_others(settings) else states[settings.bootstrap]
    return state << WEIGHT_BITS | _fingerprint(settings.address, (settings.address, *others))


def _fingerprint(address: str, cluster: Sequence[str]) -> int:
    """Return a hash of a member's address and list: a name may lead to another member."""
    listed = ",".join(sorted({each.lower() for each in cluster}))
    digest = hashlib.sha256(f"{address.lower()} {listed}".encode()).digest()
    return int.from_bytes(digest[: WEIGHT_BITS // 8], "big")


def _defers_to_others(settings: Settings) -> bool:
    """Whether it bootstraps only if nobody else may: its handover would end the first migration."""
    return settings.tiebreaker and settings.bootstrap is None


def may_bootstrap(settings: Settings, peers: MemberList) -> bool:
    """Poll the other listed members; return whether this one should bootstrap the cluster.

    Returns False if they have a cluster, which has to be joined. Raises ClusterJoinError if neither
    is certain, or if they have several clusters; its message says for whom the member waits.
    """
    others = peers.others
    if not others:
        return True

    with ThreadPoolExecutor(len(others)) as pool:
        answers = list(pool.map(lambda each: _probe(peers, each), others))
    lists = [answer for answer in answers if isinstance(answer, list)]
    if lists:
        _check_is_one_cluster(settings, lists)
        return False

    for address, answer in zip(others, answers, strict=True):
        _check_not_refused(settings, peers, address, answer)
    return bool(settings.bootstrap) or _is_first(settings, others, answers)


def _check_not_refused(settings: Settings, peers: MemberList, address: str, answer: object) -> None:
    """Raise ClusterJoinError if a member runs at `address` that this one may not ask."""
    if isinstance(answer, Error) and peers.is_refused(address, answer):
        raise ClusterJoinError(
            f"waiting for {address}, which is running, but cannot be asked ({answer.message})",
            address=settings.address,
            hint="check the address, and give all members the same secret or certificate authority",
        )


def _check_is_one_cluster(settings: Settings, lists: list[list[NodeInfo]]) -> None:
    """Raise ClusterJoinError if two clusters serve: the member could join the wrong one.

    A list without a leader may be that of a lost member, which must not keep others from joining.
    """
    serving = [members for members in lists if any(member.is_leader for member in members)]
    for members in serving[1:]:
        if are_disjoint(serving[0], members):
            first = ", ".join(member.address for member in serving[0])
            second = ", ".join(member.address for member in members)
            raise ClusterJoinError(
                f"the given addresses belong to two clusters: one has {first}, the other {second}",
                address=settings.address,
                hint="give the members of one cluster only (--cluster)",
            )


def _probe(peers: MemberList, address: str) -> list[NodeInfo] | int | Error:
    """Return the peer's member list if it has a cluster, else its weight, or the error."""
    try:
        client = peers.client(ANSWER_TIMEOUT)
        return client.cluster(address) or client.describe(address).weight
    except Error as error:
        return error


def _is_first(
    settings: Settings, others: Sequence[str], answers: list[list[NodeInfo] | int | Error]
) -> bool:
    """Whether this member's address is the smallest of those that may bootstrap the cluster."""
    cluster = (settings.address, *others)
    own = waiting_weight(settings, others)
    candidates = [] if own >> WEIGHT_BITS == JoinState.JOIN else [settings.address]
    missing = []

    for address, answer in zip(others, answers, strict=True):
        if isinstance(answer, Error):
            missing.append(f"{address} ({answer.message})")
        elif isinstance(answer, list):
            continue
        elif answer == HALTED:
            missing.append(f"{address} (it has data, and does not serve: its log says why)")
        elif answer >> WEIGHT_BITS not in WAITING:
            missing.append(f"{address} (it is running, but not in a cluster)")
        elif (found := answer % (1 << WEIGHT_BITS)) != _fingerprint(address, cluster):
            missing.append(f"{address} ({_mismatch(found, cluster)})")
        elif answer >> WEIGHT_BITS == JoinState.BOOTSTRAP:  # it does not wait for this member
            raise ClusterJoinError(
                f"waiting for {address} to bootstrap the cluster (bootstrap=True)",
                address=settings.address,
            )
        elif answer >> WEIGHT_BITS == JoinState.AUTO:
            candidates.append(address)

    # A tiebreaker cannot tell other tiebreakers from members with bootstrap=False.
    is_fallback = not candidates and _defers_to_others(settings)
    if is_fallback:
        candidates = list(cluster)

    if missing:
        problem = f"waiting for the other members of the new cluster: {'; '.join(missing)}"
        if settings.others and not settings.is_listed:
            problem += f"; {settings.address}, this member's address, is not in its own list"
    elif not candidates:
        problem = "no member may bootstrap the cluster: all have bootstrap=False (--no-bootstrap)"
    elif (first := min(candidates, key=str.lower)) != settings.address:
        problem = f"waiting for {first} to bootstrap the cluster"
        if is_fallback:
            problem += "; if it has bootstrap=False (--no-bootstrap), remove that option"
    else:
        return True
    raise ClusterJoinError(
        problem,
        address=settings.address,
        hint="to bootstrap a cluster without the others, use bootstrap=True (--bootstrap)",
    )


def _mismatch(fingerprint: int, cluster: Sequence[str]) -> str:
    """Say why a waiting member has another fingerprint than the one that was asked for."""
    for address in cluster:
        if fingerprint == _fingerprint(address, cluster):
            return f"that address leads to the member {address}"
    return "it was started with another list of members, or runs another release"


def join(
    settings: Settings,
    peers: MemberList,
    node_id: int,
    run: Callable[[list[NodeInfo]], None],
    *,
    is_blank: bool,
) -> None:
    """Add the member to the cluster; `run` starts libdqlite once that is safe.

    `run` gets the cluster's members.

    `is_blank`: the member's log is empty. If the cluster lists a member at this address, that one's
    directory was lost. It is removed before libdqlite runs: with an empty log and the vote of the
    lost member, this one could elect a leader that lacks acknowledged rows.

    Raises NoLeader, other errors of the client, ClusterJoinError if id or address are taken.
    """
    client = peers.client(LEADER_TIMEOUT, peers.others)
    members = client.cluster()
    _check_id_is_free(settings, node_id, members)

    for member in members:
        if member.address == settings.address and (is_blank or member.id != node_id):
            if is_blank:
                _check_address_is_free(settings, peers, member)
            _log.warning(
                "member %d at %s has lost its data: removing it, and joining as a new member",
                *member[:2],
            )
            client.remove(member.id)

    run(members)
    client.add(node_id, settings.address, settings.join_role)


def _check_id_is_free(settings: Settings, node_id: int, members: list[NodeInfo]) -> None:
    for member in members:
        if member.id == node_id and member.address != settings.address:
            raise ClusterJoinError(
                f"member id {node_id} is already used by {member.address}",
                address=settings.address,
                hint="omit node_id (--node-id)",
            )


def _check_address_is_free(settings: Settings, peers: MemberList, member: NodeInfo) -> None:
    """Raise ClusterJoinError if another process than this one answers at the member's address."""
    answer = _probe(peers, settings.address)
    _check_not_refused(settings, peers, settings.address, answer)
    if not isinstance(answer, Error) and answer != waiting_weight(settings, peers.others):
        raise ClusterJoinError(
            f"another process is running at {settings.address} as member {member.id}",
            address=settings.address,
            hint="give each member its own address",
        )
