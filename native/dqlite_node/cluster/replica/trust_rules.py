"""The rules that decide which members' copies may lead, be copied, or have to be replaced.

`protocol.profile.trust` ranks a copy, and `protocol.verification.judge` counts the votes.
"""

from __future__ import annotations

from collections.abc import Callable

from dqlite_dbapi import Profile, Verification
from dqlite_dbapi.backup.source_member import can_replace_leader
from dqlite_dbapi.protocol.profile import Trust, trust
from dqlite_dbapi.protocol.verification import UNSUPPORTED, is_majority, name_databases
from dqlite_node.data.resync_request import ResyncRequest
from dqlite_node.data.verification_result import CopyStatus

MAX_OUTVOTED = 20  #: databases that a status names; with more, the copy abstains for all
_SPARE = (
    "its copy differed from others before it became a spare, and spares are not compared: make"
    " it a standby to have it compared again"
)
_WITHHELD = "its copy was found to differ, and is not served"


def conclude(
    result: Verification, address: str, voters: set[str], before: CopyStatus
) -> CopyStatus:
    """Return what a comparison means for the member at `address`; `before` if it shows nothing."""
    if address not in result.compared:
        return before
    if result.undecided or address in result.differing:
        return _conclude_difference(result, address, voters, before)

    has_all_voters = voters.isdisjoint(result.skipped)
    others = {*result.compared} - {address, *result.differing}
    if before.is_withheld and not (is_majority(others, voters) or (others and has_all_voters)):
        trouble = f"{_WITHHELD}; too few other members can be compared with it: start all voters"
        return before._replace(trouble=trouble, replacement=None)

    if not result.skipped:
        return CopyStatus()
    # The voter that differed may be the one that is away, and the one that agrees only a new copy.
    is_open = before.is_undecided and not has_all_voters
    is_confirmed = is_majority(result.compared, voters) and not is_open
    return CopyStatus(abstains=before.abstains) if is_confirmed else before


def _conclude_difference(
    result: Verification, address: str, voters: set[str], before: CopyStatus
) -> CopyStatus:
    own = result.differing.get(address, ())
    reason = f"its copy differs from a majority of the voters in {name_databases(own)}"
    sources = tuple(each for each in result.compared if each not in result.differing)
    groups = (group for each in result.undecided.values() for group in each if address in group)

    # Without a source all members would withhold their copies, and a backup would be impossible.
    is_withheld = before.is_withheld or bool(own and sources) or any(map(voters.isdisjoint, groups))
    outvoted = tuple(sorted({*own, *before.outvoted_in}))
    status = CopyStatus(
        is_withheld=is_withheld,
        abstains=before.abstains or len(outvoted) > MAX_OUTVOTED,
        outvoted_in=outvoted[:MAX_OUTVOTED],
        is_suspect=before.is_suspect,
    )

    if result.undecided:  # a new copy would be a second vote for whatever its source has there
        trouble = result.describe_undecided()
        if is_withheld:
            trouble = f"{_WITHHELD}; {trouble}"
    elif not sources:
        trouble = (
            f"{reason}, but every member's copy differs in some database, so nothing is replaced:"
            " compare their rows, stop all members, and run `python -m dqlite_node recover` on the"
            " directory to keep"
        )
    else:
        return status._replace(trouble=reason, replacement=ResyncRequest(reason, sources))
    return status._replace(trouble=trouble, is_undecided=True)


def conclude_as_spare(voters: set[str], before: CopyStatus) -> CopyStatus:
    """Return the status of a spare, which is not compared, and may have lost its role over it."""
    if before.replacement or not before.trouble:
        return before
    if before.outvoted_in and not before.is_undecided:
        return before._replace(replacement=ResyncRequest(before.trouble, tuple(sorted(voters))))
    return before._replace(trouble=_SPARE)


def was_compared(result: Verification, address: str, voters: set[str]) -> bool:
    """Whether the member's copy was compared with enough others to show a difference."""
    if address not in result.compared:
        return False
    has_all_voters = voters.isdisjoint(result.skipped) and len(result.compared) > 1
    return not result.skipped or has_all_voters or is_majority(result.compared, voters)


def ends_wait(result: Verification, address: str, voters: set[str]) -> bool:
    """Whether a member that has started would learn no more from the members that were skipped."""
    missing = {each for each, reason in result.skipped.items() if reason != UNSUPPORTED}
    if address not in result.compared:
        return False
    is_decided = is_majority(result.compared, voters) and not result.undecided
    return is_decided or voters.isdisjoint(missing)


def has_quorum_answered(result: Verification, voters: set[str]) -> bool:
    """Whether most voters were compared, or have said that they cannot be.

    A leader has a running quorum. So if this is false, members are slow, and a retry may succeed.
    """
    unable = {each for each, reason in result.skipped.items() if reason == UNSUPPORTED}
    return 2 * len(voters & {*result.compared, *result.damaged, *unable}) > len(voters)


def is_suspect(
    result: Verification, address: str, voters: set[str], profile: Callable[[str], Profile]
) -> bool:
    """Whether a member whose dispute began with its start should let another voter lead.

    Disks lose writes in power cuts. That is no proof, so it never makes a member replace its copy.
    """
    others = voters.intersection(result.compared) - {address}
    is_alone = any((address,) in groups for groups in result.undecided.values())
    return is_alone and any(may_lead(profile(each)) for each in others)


def may_lead(peer: Profile) -> bool:
    """Whether nothing is known against a member's copy that should keep it from leading."""
    return trust(peer) <= Trust.DISPUTED


def regains_vote(
    result: Verification, address: str, voters: set[str], profile: Callable[[str], Profile]
) -> bool:
    """Whether an abstaining copy agrees with a majority of confirmed ones, whoever is offline."""
    agreeing = {*result.compared} - {*result.differing}
    if result.undecided or address not in agreeing:
        return False
    others = (agreeing & voters) - {address}
    return is_majority((a for a in others if trust(profile(a)) is Trust.CONFIRMED), voters)


def is_source(peer: Profile, address: str, leader: Profile | None = None) -> bool:
    """Whether the data of the member at `address` may be taken without proof that it is right."""
    # Without a leader a disputed copy will do, since the member that copies may have to elect one.
    if peer.leader in ("", address):
        return trust(peer) is not Trust.DIFFERS
    return trust(peer) <= Trust.UNCONFIRMED or bool(leader and can_replace_leader(peer, leader))


def status_of_copy(source: Profile, *, is_verified: bool) -> CopyStatus:
    """Return the status of a new copy. `is_verified`: its source has just won a vote."""
    return CopyStatus(abstains=not is_verified or trust(source) is not Trust.CONFIRMED)
