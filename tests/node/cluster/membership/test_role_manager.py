"""When a member that does not answer loses its vote; the clock and the cluster are played."""

from __future__ import annotations

import pytest

from dqlite_dbapi import Health, MemberHealth, NodeInfo, Role
from dqlite_dbapi.protocol.profile import Profile
from dqlite_node.cluster.membership import role_manager
from dqlite_node.cluster.membership.handover import hand_over
from dqlite_node.cluster.membership.role_manager import RoleManager
from dqlite_node.cluster.roles import Targets

GRACE = 10.0
OWN = "1"


class PlayedCluster:
    """Four members, of which the last is the standby; plays the cluster client, too."""

    closed = False

    def __init__(self):
        self.leader, self.silent, self.behind = "2", set(), set()
        self.roles = {"1": Role.VOTER, "2": Role.VOTER, "3": Role.VOTER, "4": Role.STANDBY}
        self.profiles, self.release = {}, "0.3.0"

    def cluster(self, _address=None):
        return [
            NodeInfo(int(each), each, role, each == self.leader)
            for each, role in self.roles.items()
        ]

    def health(self, _timeout):
        members = tuple(
            MemberHealth(
                int(each),
                each,
                role,
                is_leader=each == self.leader,
                reachable=each not in self.silent,
                takes_part=each not in self.silent | self.behind,
                release=self.release,
            )
            for each, role in self.roles.items()
        )
        return Health(self.leader, members, 2, 3, 3, ())

    def profile(self, address=None):
        return self.profiles.get(address, Profile())

    def assign(self, member_id, role):
        self.roles[str(member_id)] = role


@pytest.fixture
def clock(monkeypatch):
    """Set the time with `clock.now = ...`."""

    class Clock:
        now = 0.0

        def monotonic(self):
            return self.now

    monkeypatch.setattr(role_manager, "time", Clock())
    return role_manager.time


@pytest.mark.parametrize("was_silent_before", [False, True])
def test_a_killed_leader_keeps_its_vote_for_a_while(clock, was_silent_before):
    """The member that leads now did not watch the others before, except when it started."""
    cluster = PlayedCluster()
    manager = RoleManager(1, OWN, [], Targets(), GRACE)
    cluster.silent = {"2"} if was_silent_before else set()
    manager.tick(cluster)
    cluster.leader, cluster.silent = OWN, {"2"}
    for clock.now in (100.0, 102.5, 105.0, 109.0):
        manager.tick(cluster)
        assert cluster.roles["2"] == Role.VOTER
    for clock.now in (111.0, 111.5):
        manager.tick(cluster)
    assert (cluster.roles["2"], cluster.roles["4"]) == (Role.SPARE, Role.VOTER)


def test_intermittently_silent_member_keeps_its_vote(clock):
    """Also if it is silent at each second check."""
    cluster = PlayedCluster()
    cluster.leader = OWN
    manager = RoleManager(1, OWN, [], Targets(), GRACE)
    for number in range(20):
        clock.now = 4.0 * number
        cluster.silent = {"3"} if number % 2 else set()
        manager.tick(cluster)
    assert cluster.roles["3"] == Role.VOTER


def test_reachable_member_that_stays_behind_loses_its_vote(clock):
    """But not while it catches up after a restart."""
    cluster = PlayedCluster()
    cluster.leader, cluster.behind = OWN, {"3"}
    manager = RoleManager(1, OWN, [], Targets(), 1.0)
    for clock.now in (0.0, 5.0, 9.0):
        manager.tick(cluster)
        assert cluster.roles["3"] == Role.VOTER
    for clock.now in (11.0, 11.5):
        manager.tick(cluster)
    assert (cluster.roles["3"], cluster.roles["4"]) == (Role.SPARE, Role.VOTER)


def two_voters(leader, **profile):
    """Three voters are two while a member that has lost its disk joins again."""
    cluster = PlayedCluster()
    cluster.leader, cluster.roles = leader, {"1": Role.VOTER, "2": Role.VOTER}
    cluster.profiles[leader] = Profile(**profile)
    return cluster


@pytest.mark.parametrize("doubt", ["is_unchecked", "is_undecided", "is_withheld"])
def test_an_unverified_leader_does_not_become_the_sole_voter(clock, doubt):
    cluster = two_voters(OWN, **{doubt: True})
    manager = RoleManager(1, OWN, [], Targets(), GRACE)
    manager.tick(cluster)
    assert cluster.roles["2"] == Role.VOTER
    assert not manager.is_idle
    cluster.profiles.clear()
    manager.tick(cluster)
    assert cluster.roles["2"] == Role.STANDBY


def test_a_leader_does_not_wait_for_a_comparison_with_a_member_of_another_program(clock):
    cluster = two_voters(OWN, is_unchecked=True)
    cluster.release = None
    RoleManager(1, OWN, [], Targets(), GRACE).tick(cluster)
    assert cluster.roles["2"] == Role.STANDBY


def test_unverified_leader_still_promotes_voters(clock):
    cluster = two_voters(OWN, is_undecided=True)
    cluster.roles["3"] = Role.SPARE
    RoleManager(1, OWN, [], Targets(), GRACE).tick(cluster)
    assert set(cluster.roles.values()) == {Role.VOTER}


@pytest.mark.parametrize(("is_disputed", "role"), [(False, Role.STANDBY), (True, Role.VOTER)])
def test_a_starting_member_gives_up_its_vote_unless_the_leader_is_unverified(
    clock, is_disputed, role
):
    cluster = two_voters("2", is_undecided=is_disputed)
    manager = RoleManager(1, OWN, [], Targets(), GRACE)
    manager.tick(cluster)
    assert not manager.is_settled
    for clock.now in (role_manager.ASSIGN_TIMEOUT + 1, role_manager.ASSIGN_TIMEOUT + 2):
        manager.tick(cluster)
    assert cluster.roles[OWN] == role
    assert manager.is_settled


@pytest.mark.parametrize(
    ("is_app", "is_disputed", "role"),
    [(True, False, Role.STANDBY), (True, True, Role.VOTER), (False, False, Role.VOTER)],
)
def test_one_of_two_voters_gives_up_its_vote_before_it_stops(is_app, is_disputed, role):
    cluster = two_voters("2", is_undecided=is_disputed)
    hand_over(cluster, 1, with_role=True, is_app=is_app)
    assert cluster.roles[OWN] == role


def test_a_spare_that_still_shows_as_behind_waits_for_its_role(clock):
    cluster = PlayedCluster()
    cluster.roles, cluster.behind = {"1": Role.SPARE, "2": Role.VOTER}, {OWN}
    manager = RoleManager(1, OWN, [], Targets(), GRACE)
    manager.tick(cluster)
    assert not manager.is_settled
    clock.now = role_manager.ASSIGN_TIMEOUT + 1
    manager.tick(cluster)
    assert (manager.is_settled, cluster.roles[OWN]) == (True, Role.SPARE)
