"""What counts as a second cluster among a client's addresses, without a network."""

from __future__ import annotations

import pytest

from dqlite_dbapi import ClusterConflict
from dqlite_dbapi.nodestore import MemoryNodeStore
from dqlite_dbapi.protocol import member_queries, membership
from dqlite_dbapi.protocol.leader.same_cluster_check import GRACE
from dqlite_dbapi.protocol.leader.search import LeaderSearch
from dqlite_dbapi.wire.responses import ListedMember
from tests.support.flows import ScriptedCluster, failure, listing, server

OURS = {1: "a:1", 2: "b:1", 3: "c:1"}
THEIRS = {7: "x:1", 8: "y:1", 9: "z:1"}


class Clusters(ScriptedCluster):
    """`others` maps an address to the leader that is named there, and to its list of voters."""

    def __init__(self, others):
        known = {**dict.fromkeys(OURS.values(), ("a:1", OURS)), **others}
        super().__init__({address: named for address, (named, _) in known.items()})
        self._lists = {address: listed for address, (_, listed) in known.items()}

    def answers(self, address, messages=b""):
        if b"dqlite_id" in messages:
            return failure(member_queries.UNKNOWN_REQUEST, "unknown request")
        return server(self.members[address]) + listing(self._lists[address])

    def leader(self, store):
        search = LeaderSearch(store, membership.greet, self.clock, lambda: 0.5)
        return self.run(search.find(self.now + 5, 30)).address


@pytest.mark.parametrize(
    "others",
    [
        {"x:1": ("x:1", THEIRS)},
        {"x:1": ("y:1", THEIRS), "y:1": ("y:1", THEIRS)},
        {"x:1": ("", THEIRS), "z:1": ("z:1", THEIRS)},
        {"x:1": ("", THEIRS), "y:1": ("", THEIRS)},
        {"b:1": ("b:1", {7: "b:1"})},
    ],
    ids=["leader", "follower", "standby", "election", "at a member's address"],
)
def test_a_second_cluster_is_refused_each_time(others):
    clusters, store = Clusters(others), MemoryNodeStore(("a:1", "b:1", "x:1"))
    for _ in range(2):
        with pytest.raises(ClusterConflict, match=r"a:1, b:1, c:1 .* the other (x|b):1"):
            clusters.leader(store)


@pytest.mark.parametrize(
    "others",
    [
        {"x:1": ("refused", {})},
        {"x:1": ("silent", {})},
        {"x:1": ("", {})},
        {"x:1": ("", {**OURS, 7: "x:1"})},
        {"x:1": ("", THEIRS)},
        {"x:1": ("y:1", THEIRS)},
        {"x:1": ("", THEIRS), "y:1": ("", {8: "y:1", 9: "z:1", 10: "w:1"})},
        {"b:1": ("a:1", {7: "b:1"})},
        {"x:1": ("a:1", OURS)},
    ],
    ids=[
        *("dead", "silent", "waiting", "removed", "removed long ago", "names a lost leader"),
        *("replaced one by one", "new, with the founder's list", "another name"),
    ],
)
def test_dead_or_stale_members_are_not_taken_for_a_second_cluster(others):
    clusters = Clusters(others)
    assert clusters.leader(MemoryNodeStore(("a:1", "b:1", "x:1", "y:1"))) == "a:1"
    assert clusters.now <= 2 * GRACE


def test_a_member_that_was_removed_long_ago_does_not_delay_a_new_client():
    clusters = Clusters({"x:1": ("", THEIRS)})
    assert clusters.leader(MemoryNodeStore(("x:1", "a:1"))) == "a:1"
    assert clusters.now <= GRACE


def test_only_the_first_connection_asks_the_other_addresses():
    clusters, store = Clusters({}), MemoryNodeStore(("a:1", "b:1", "c:1"))
    clusters.leader(store)
    clusters.leader(store)
    assert clusters.opened == ["a:1", "b:1", "c:1", "a:1"]


def test_a_client_stays_with_the_cluster_that_it_knows():
    clusters = Clusters({"x:1": ("y:1", THEIRS), "y:1": ("y:1", THEIRS)})
    store = MemoryNodeStore(("x:1", "a:1"))
    store.expect([ListedMember(number, address, 0) for number, address in OURS.items()])
    clusters.members["y:1"] = "refused"  # flows run one after the other here
    assert clusters.leader(store) == "a:1"


def test_a_client_follows_to_another_cluster_only_if_its_own_is_gone(caplog):
    clusters, store = Clusters({"x:1": ("refused", THEIRS)}), MemoryNodeStore(("x:1", "a:1"))
    assert clusters.leader(store) == "a:1"
    clusters.members.update({"x:1": "x:1", "a:1": "refused", "b:1": "", "c:1": ""})
    with pytest.raises(ClusterConflict):
        clusters.leader(store)
    clusters.members["b:1"] = "refused"
    assert clusters.leader(store) == "x:1"
    assert "continuing with another cluster, led by x:1" in caplog.text


def test_members_that_were_replaced_one_by_one_are_followed():
    store, voters = MemoryNodeStore(("a:1",)), list({**OURS, **THEIRS}.items())
    for first in range(4):
        listed = dict(voters[first : first + 3])
        *_, newest = listed.values()
        gone = dict.fromkeys(OURS.values(), ("refused", {}))
        assert (
            Clusters(gone | dict.fromkeys(listed.values(), (newest, listed))).leader(store)
            == newest
        )


def test_a_third_cluster_at_learned_addresses_does_not_hide_a_restored_one():
    store = MemoryNodeStore(("a:1",))
    Clusters({}).leader(store)
    clusters = Clusters({"a:1": ("a:1", {4: "a:1"}), "b:1": ("b:1", {5: "b:1"}), "c:1": ("", {})})
    assert clusters.leader(store) == "a:1"
