"""Prevents split brain between a cluster and one that was recovered or restored from its data.

Both sides decide by the members' profiles (`Profile`):

- The new cluster's first member polls the members that it lists before it first serves.
  If they have a leader it waits, and from then on their silence does not end the wait.
  It also waits while one of them refuses its login or certificate.
- Otherwise it serves, and its members publish its `Origin`: the ids of the predecessor's members,
  and the addresses at which there was no leader.
- A member that finds its own cluster in both, at an address that it lists, stops permanently.

So a copy for staging stops nothing: it has not asked the original, and the original does not list
it. Two clusters that were made from the same one do not stop each other; clients refuse to choose.
A private member asks nobody and stores no decision: that is left to its first start with a port.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

from dqlite_dbapi import Error, Role
from dqlite_dbapi.protocol.health import HALTED, WAITING, WEIGHT_BITS
from dqlite_dbapi.protocol.profile import Profile
from dqlite_dbapi.util.escaping import shell_words
from dqlite_node.addresses import PRIVATE, same
from dqlite_node.cluster.member_list import PEER_TIMEOUT, MemberList
from dqlite_node.data.lineage import Origin, Successor, read_origin, read_successor, write_lineage
from dqlite_node.settings import Settings

#: Seconds for which a pending member keeps polling if a peer is slow, or runs without a leader.
POLL_TIMEOUT = 5.0
#: Seconds after which it polls again in any case. Another pending member that has just decided to
#: serve looks absent until libdqlite has taken over its port.
TAKEOVER_DELAY = 1.0
_UNREADABLE = (KeyError, TypeError, ValueError, OverflowError)

Answers = Mapping[str, Profile | Error]


class Fencing:
    """Decides whether one member may serve its data. The methods are thread-safe."""

    def __init__(self, settings: Settings, members: MemberList, member_id: int) -> None:
        """Load the stored lineage. Raises NodeStartError if a file is damaged."""
        self._settings = settings
        self._directory = Path(settings.data_dir)
        self._members = members
        self._id = member_id
        self._is_private = settings.address.startswith(PRIVATE)

        self._lock = threading.Lock()
        self._origin = read_origin(self._directory, member_id)
        self._successor = read_successor(self._directory, member_id)
        self._is_stored = True  # what is known about the successor
        self._unopposed_since: float | None = None  # monotonic
        self._reason = "it is checking that the cluster that it replaces has no leader"

    @property
    def is_replaced(self) -> bool:
        """Whether another cluster has replaced the member's."""
        return self._successor is not None

    @property
    def is_pending(self) -> bool:
        """Whether the member was recovered or restored, and may not serve yet."""
        return self._origin is not None and self._origin.is_pending

    @property
    def addresses(self) -> list[str]:
        """The addresses of the members to ask."""
        if self._is_private:
            return []
        earlier = self._origin.addresses if self._origin and self.is_pending else ()
        addresses = dict.fromkeys((*self._members.addresses, *self._members.others, *earlier))
        return [each for each in addresses if not same(each, self._settings.address)]

    @property
    def origin(self) -> dict[str, Any]:
        """`Profile.origin` of the member."""
        return {} if self._origin is None or self.is_pending else asdict(self._origin)

    @property
    def halt(self) -> dict[str, Any]:
        """`Profile.halt` of the member."""
        if successor := self._successor:
            reason = (
                f"its cluster was replaced by the one at {', '.join(successor.addresses)}, which"
                f" was {successor.how} on {successor.at}"
            )
            return {"reason": reason, "successor": asdict(successor)}

        if self._origin and self.is_pending:
            reason = f"it was {self._origin.how}, and has to wait: {self._reason}"
            return {"reason": reason, "is_undecided": not self._origin.rivals}
        return {}

    @property
    def trouble(self) -> str:
        """Why the member does not serve, and what its operator can do; "" if it may."""
        reason = str(self.halt.get("reason", ""))
        directory = shell_words(self._directory)
        if self._successor:
            return (
                f"{reason}. It does not serve any more, and keeps its data. To get rows that only"
                f" the old cluster has: `dqlite-py restore {directory} old.db --at now --database"
                " NAME`. To join the new cluster: stop the member, move its data directory away,"
                f" and start it with {self._successor.addresses[0]} in --cluster"
            )
        if self._origin and self._origin.rivals:
            return (
                f"{reason}. To join that cluster, start this member with an empty data directory."
                " To replace that cluster, stop its members and start them with empty directories;"
                " if they are lost for good, stop this member and run `python -m dqlite_node"
                f" recover {directory}`. For a separate copy, use other addresses"
            )
        return reason

    # --- the old cluster, and later members of the new one ----------------------------------------

    def observe(self, address: str, peer: Profile) -> None:
        """Learn the cluster's successor or origin from the profile of a listed peer."""
        with self._lock:
            if self.is_replaced or self.is_pending:
                return

            with suppress(*_UNREADABLE):
                self._successor = self._successor_in(address, peer)
                self._is_stored = self._successor is None
                if self._origin is None and peer.origin and self._members.has(peer.id, address):
                    origin = Origin.of(peer.origin)
                    with suppress(OSError):  # a full disk: the peer is asked again
                        write_lineage(self._directory, self._id, origin)
                        self._origin = origin

    def store(self) -> None:
        """Keep a replaced member from serving after a restart, too.

        Raises OSError if the disk is full.
        """
        with self._lock:
            if self._successor is not None and not self._is_stored:
                write_lineage(self._directory, self._id, self._successor)
                self._is_stored = True

    def _successor_in(self, address: str, peer: Profile) -> Successor | None:
        """Return the cluster that has replaced this one, if the peer is in it or knows it."""
        new = None
        if self._members.has(peer.id, address):
            if "successor" in peer.halt:
                new = Successor.of(peer.halt["successor"])
        elif peer.origin and self._members.is_other_cluster(peer.members):
            origin = Origin.of(peer.origin)
            has_asked = any(
                same(each, member.address)
                for member in self._members.members
                for each in origin.addresses
            )
            if has_asked and not self._members.ids.isdisjoint(origin.ids):
                addresses = tuple(member.address for member in peer.members)
                new = Successor(origin.how, origin.at, origin.founder, addresses)

        # Members that are numbered by hand may have the same ids in both clusters.
        own = {*self._members.ids, self._origin.founder if self._origin else 0}
        return new if new and new.addresses and new.founder not in own else None

    # --- the first member of the new cluster ------------------------------------------------------

    def decide(self, answers: Answers, veto: Callable[[Origin], str]) -> bool:
        """End the wait of a pending member, if the answers of all `addresses` allow that.

        `veto` returns another reason to wait, or "".
        Returns True if the same answers after TAKEOVER_DELAY would end it. Raises OSError if the
        disk is full.
        """
        origin = self._origin
        if origin is None or not origin.is_pending:
            return False

        peers = {address: each for address, each in answers.items() if isinstance(each, Profile)}
        running = {a: each for a, each in peers.items() if self._competes(origin, a, each)}
        if rivals := self._rivals(running, peers):
            self._set_origin(replace(origin, rivals=rivals))
        if rivals or self._must_wait(origin, running, answers):
            self._unopposed_since = None
            return False
        if reason := veto(origin):
            self._reason = reason
            self._unopposed_since = None
            return False

        now = time.monotonic()
        if self._unopposed_since is None:
            self._unopposed_since = now
        is_clear = not running and all(map(_is_definite, answers.values()))
        delay = TAKEOVER_DELAY if is_clear else POLL_TIMEOUT
        if answers and now < self._unopposed_since + delay:
            return is_clear

        # If the predecessor works, and has no member at this address, this is only a copy.
        is_copy = any(each.leader and _descends(origin, each) for each in peers.values())
        asked = () if is_copy else tuple(answers)
        self._set_origin(replace(origin, addresses=asked, is_pending=False, rivals=()))
        return False

    def _competes(self, origin: Origin, address: str, peer: Profile) -> bool:
        """Whether the peer runs in a cluster that clients would take for this member's."""
        if any(same(address, each) for each in self._members.others):
            return bool(peer.members)
        is_listed = any(same(each.address, self._settings.address) for each in peer.members)
        return is_listed and _descends(origin, peer)

    def _rivals(
        self, running: Mapping[str, Profile], peers: Mapping[str, Profile]
    ) -> tuple[str, ...]:
        """Return the voters of a cluster that serves, or is about to, instead of this member."""
        for peer in running.values():
            if peer.leader:
                self._reason = f"the members that it lists have a leader, {peer.leader}"
                return _voters(peer)

        # Of several members that were restored at once, the one with the lowest address goes on.
        for address in _undecided(peers):
            if address.lower() < self._settings.address.lower():
                self._reason = f"{address} was recovered or restored, too"
                return (address,)
        return ()

    def _must_wait(self, origin: Origin, running: Mapping[str, Profile], answers: Answers) -> bool:
        """Whether the listed members, which name no leader now, may have one or get one."""
        refusals = {
            address: f"{address} is running, but cannot be asked ({answer.message})"
            for address, answer in answers.items()
            if isinstance(answer, Error) and self._members.is_refused(address, answer)
        }
        if refusals:
            words = shell_words(",".join(refusals), self._directory)
            self._reason = (
                f"{'; '.join(refusals.values())}. Give all members the same secret or certificate"
                " authority. If an unrelated cluster runs there now, stop this member, take that"
                " cluster's addresses out of --cluster, and run"
                f" `python -m dqlite_node recover --gone {words}`"
            )
            return True

        for peer in running.values():
            voters = _voters(peer)
            if 2 * len(running.keys() & voters) > len(voters):
                self._reason = (
                    f"{', '.join(running)} are running, and can elect a leader: stop them"
                )
                return True

        if not answers.keys().isdisjoint(origin.rivals):
            left = [each for each in origin.rivals if not self._is_vacated(each)]
            if running or 2 * len(left) > len(origin.rivals):
                names = ", ".join(dict.fromkeys((*left, *running)))
                self._reason = f"another cluster was running at {names}, and may come back"
                return True

        if undecided := _undecided(answers):
            self._reason = f"{undecided[0]} was recovered or restored, too"
            return True
        return False

    def _is_vacated(self, address: str) -> bool:
        """Whether it is certain that no member of another cluster is at the address any more."""
        if same(address, self._settings.address):
            return True
        try:
            client = self._members.client(PEER_TIMEOUT)
            weight = client.describe(address).weight
            if weight == HALTED:
                return "successor" in client.profile(address).halt
            return weight >> WEIGHT_BITS in WAITING
        except Error:
            return False

    def _set_origin(self, origin: Origin) -> None:
        with self._lock:
            if origin != self._origin:
                if not self._is_private:
                    write_lineage(self._directory, self._id, origin)
                self._origin = origin


def _descends(origin: Origin, peer: Profile) -> bool:
    """Whether the peer is in the cluster from whose data the one with this origin was made."""
    return any(member.id in origin.ids for member in peer.members)


def _voters(peer: Profile) -> tuple[str, ...]:
    return tuple(member.address for member in peer.members if member.role == Role.VOTER)


def _undecided(answers: Answers) -> list[str]:
    """Return the addresses of other pending members that may begin to serve at any moment."""
    return [
        address
        for address, each in answers.items()
        if isinstance(each, Profile) and each.halt.get("is_undecided")
    ]


def _is_definite(answer: Profile | Error) -> bool:
    """Whether a member has answered, or its machine has refused the connection."""
    return isinstance(answer, Profile) or "connection refused" in answer.message.lower()
