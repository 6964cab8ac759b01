"""A tiebreaker passes leadership on: with real members, and with a played cluster and clock."""

from __future__ import annotations

from contextlib import closing, suppress
from types import SimpleNamespace

import pytest

from dqlite_dbapi import (
    Health,
    MemberHealth,
    NodeInfo,
    NotSupportedError,
    OperationalError,
    Profile,
    Role,
)
from dqlite_dbapi.backup import source_member
from dqlite_dbapi.protocol.profile import Trust
from dqlite_dbapi.snapshot import dump
from dqlite_node import App, Node, NodeError
from dqlite_node.cluster.membership import join, tiebreaker
from dqlite_node.embedded_member import SharedMember
from dqlite_node.errors import ClusterJoinError
from dqlite_node.process.option_conflicts import options_of, read_settings
from dqlite_node.settings import Settings
from tests.support.hosts import read, write
from tests.support.leaders import STEADY

SECRET = "5f" * 32
INTERVAL = 10.0
ADDRESSES = ["a:9001", "b:9001", "c:9001"]


def new_member(address, **options):
    """The settings of a member that waits for the others of `ADDRESSES`."""
    shared = {"data_dir": "data", "bind_address": "127.0.0.1:9001", "cluster": ADDRESSES}
    return Settings.from_json({**shared, "roles": {}, "address": address, **options})


@pytest.fixture
def three(hosts, eventually):
    """Two servers, and a tiebreaker with the number 2."""
    three = hosts(3, secret=SECRET, **STEADY)
    third = three.make(2, tiebreaker=True)
    third.start()
    three.start([0, 1])
    third.ready()
    eventually(lambda: three.roles() == [Role.VOTER] * 3, 60)
    return three


@pytest.mark.slow
def test_commits_that_only_the_tiebreaker_has_reach_the_next_leader(three, eventually):
    three.apps[1].close()
    write(three.apps[0], "missed")
    three.apps[0].close(0)

    (returned,) = three.start([1])  # only the tiebreaker can win this election
    eventually(lambda: three.leader(1) == 1, 60)
    write(returned, "later")
    assert read(returned) == ["later", "missed"]


@pytest.mark.slow
def test_dump_reads_the_tiebreaker_only_if_no_server_is_sound(
    three, eventually, monkeypatch, tmp_path
):
    def source(unconfirmed):
        def trust(copy):
            return Trust.UNCONFIRMED if copy.id in ids else Trust.CONFIRMED

        ids = [three.apps[each].id for each in unconfirmed]
        monkeypatch.setattr(source_member, "trust", trust)
        return three.addresses.index(dump(db, tmp_path / "copy.db").address)

    monkeypatch.setattr(source_member, "_SMALL", 0)
    monkeypatch.setattr(  # a busy machine needs more time to answer
        "dqlite_dbapi.backup.dump.Sources", lambda *given: source_member.Sources(*given[:3], 30)
    )
    eventually(lambda: three.leader() != 2, 60)
    leader = three.leader()
    follower = 1 - leader
    with closing(three.apps[0].connect("app", autocommit=True)) as db:
        db.execute("CREATE TABLE dumped (a)")
        assert source(unconfirmed=[follower]) == leader
        assert source(unconfirmed=[leader]) == follower
        assert source(unconfirmed=[leader, follower]) == 2


@pytest.mark.parametrize(
    ("tiebreakers", "first"), [("", "a"), ("a", "b"), ("ab", "c"), ("abc", "a")]
)
def test_a_tiebreaker_bootstraps_only_if_no_other_member_may(tiebreakers, first):
    members = [new_member(address, tiebreaker=address[0] in tiebreakers) for address in ADDRESSES]

    bootstrapping = []
    for member in members:
        answers = [
            join.waiting_weight(other, other.others) for other in members if other is not member
        ]
        with suppress(ClusterJoinError):
            assert join._is_first(member, member.others, answers)
            bootstrapping.append(member.address[0])
    assert bootstrapping == [first]


def test_a_tiebreaker_names_the_option_that_keeps_the_servers_from_bootstrapping():
    servers = [new_member(address, bootstrap=False) for address in ADDRESSES[:2]]
    answers = [join.waiting_weight(server, server.others) for server in servers]
    with pytest.raises(ClusterJoinError, match=r"waiting for a:9001 .* bootstrap=False"):
        join._is_first(new_member("c:9001", tiebreaker=True), ADDRESSES[:2], answers)


@pytest.mark.slow
def test_weight_changed_at_run_time_decides_whether_the_tiebreaker_hands_over(
    three, eventually, caplog
):
    third = three.apps[2]
    with third.client() as client:
        eventually(lambda: client.describe(third.address).weight == 1000, 60)
        client.weight(third.address, 0)

        def stays_the_leader():
            with suppress(OperationalError):  # a handover may have been under way
                client.transfer(third.id)
            return f"tiebreaker {third.address} stays the leader" in caplog.text

        eventually(stays_the_leader, 60)
        write(third, "served")
        assert three.leader() == 2

        client.weight(three.addresses[0], 5)
        client.weight(third.address, 5)
        eventually(lambda: three.leader() == 1, 60)


@pytest.mark.parametrize(
    ("given", "weight"),
    [
        ({"tiebreaker": False}, 0),
        ({"tiebreaker": True}, 1000),
        ({"tiebreaker": True, "weight": None}, 1000),
        ({"tiebreaker": True, "weight": 7}, 7),
    ],
)
def test_only_a_tiebreaker_without_a_weight_gets_a_high_one(given, weight):
    for member in (App("unused", **given).node, SharedMember("unused", **given)):
        roles = options_of(read_settings(member._wanted_options()))["roles"]
        # Earlier releases that share the directory refuse any other name here.
        assert roles == {"voters": 3, "standbys": 3, "interval": 10, "weight": weight}


def test_a_tiebreaker_that_could_never_hand_over_is_refused():
    with pytest.raises(NodeError, match="leave weight out"):
        App("unused", tiebreaker=True, weight=0)
    with pytest.raises(NodeError, match="use App instead of Node"):
        Node("127.0.0.1:9001", "unused", tiebreaker=True)


class PlayedCluster:
    """Three voters, led by the tiebreaker "3"; plays the cluster client and the clock, too."""

    def __init__(self):
        self.weights = {"1": 0, "2": 1, "3": 1000}  # None: the member is down
        self.entries = dict.fromkeys(self.weights, 50)  # None: another program hosts it
        self.profiles = {}
        self.failing = set()
        self.offers = []
        self.now = 0.0
        self._tiebreaker = tiebreaker.Tiebreaker(3, "3", INTERVAL)

    def tick(self):
        """Return the ids of the members that are offered leadership in one tick."""
        self.offers = []
        self._tiebreaker.tick(self)
        return self.offers

    def health(self, _timeout):
        members = tuple(
            MemberHealth(
                int(address),
                address,
                Role.VOTER,
                is_leader=address == "3",
                reachable=weight is not None,
                takes_part=weight is not None,
                weight=weight,
                follows="3",
            )
            for address, weight in self.weights.items()
        )
        return Health("3", members, 2, 3, 3, ())

    def profile(self, address):
        return self.profiles.get(address, Profile())

    def inspect(self, address):
        if self.entries[address] is None:
            raise NotSupportedError("another program hosts it")
        return SimpleNamespace(entries=self.entries[address])

    def transfer(self, member_id):
        self.offers.append(member_id)
        if member_id in self.failing:
            raise OperationalError("leadership transfer failed")

    def leader(self):
        return str(self.offers[-1])

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now += seconds


@pytest.fixture
def played(monkeypatch):
    played = PlayedCluster()
    monkeypatch.setattr(tiebreaker, "time", played)
    return played


def test_failed_handover_is_retried_later_with_the_other_voter(played):
    played.failing = {1}
    assert played.tick() == [1]
    played.now = INTERVAL - 0.1
    assert played.tick() == []
    played.now = INTERVAL
    assert played.tick() == [2]


def test_tiebreaker_leads_until_a_voter_has_caught_up(played):
    played.weights["1"] = None
    played.entries["2"] = 49
    assert played.tick() == []
    played.entries["2"] = 50
    assert played.tick() == [2]


@pytest.mark.parametrize("state", ["is_suspect", "is_withheld", "is_replacing", "refuses_clients"])
def test_handover_skips_a_voter_with_an_unverified_replica(played, state):
    played.profiles["1"] = Profile(**{state: True})
    assert played.tick() == [2]


def test_a_voter_of_another_program_can_take_over(played):
    played.entries["1"] = None
    assert played.tick() == [1]


@pytest.mark.parametrize(("first", "warnings"), [(None, 0), (2000, 1)])
def test_tiebreaker_does_not_hand_over_to_a_voter_of_the_same_weight(
    played, caplog, first, warnings
):
    played.weights |= {"1": first, "2": 1000}
    assert played.tick() + played.tick() == []
    assert caplog.text.count("tiebreaker 3 stays the leader") == warnings


@pytest.mark.parametrize(("other_weight", "offer"), [(0, 2), (None, 1)])
def test_leadership_goes_back_to_the_previous_leader_only_if_it_must(played, other_weight, offer):
    played.weights["2"] = other_weight
    for leader in (1, 3):
        played._tiebreaker.note_leader([NodeInfo(leader, str(leader), Role.VOTER, True)])
    assert played.tick() == [offer]
