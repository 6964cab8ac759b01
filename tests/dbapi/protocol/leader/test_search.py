"""The search for the leader, without a network."""

from __future__ import annotations

from contextlib import nullcontext

import pytest

from dqlite_dbapi.errors import ConnectionLost, NoLeader, OperationalError
from dqlite_dbapi.nodestore import MemoryNodeStore
from dqlite_dbapi.protocol.leader.failover_detection import SuccessorSearch
from dqlite_dbapi.protocol.leader.search import LeaderSearch
from dqlite_dbapi.protocol.session import Session, SessionState
from dqlite_dbapi.wire.responses import ListedMember
from tests.support.flows import ScriptedCluster


def search(members, addresses, *, deadline=5.0, step=None):
    cluster = ScriptedCluster(members, step)
    store = MemoryNodeStore(tuple(addresses))
    found = LeaderSearch(store, lambda session: session.open("db"), cluster.clock, lambda: 0.5)
    return cluster, store, lambda: cluster.run(found.find(deadline, 30.0))


def test_the_leader_itself_is_asked_once():
    cluster, _, find = search({"a:1": "a:1"}, ["a:1"])
    session = find()
    assert isinstance(session, Session)
    assert (session.address, session.state) == ("a:1", SessionState.READY)
    assert cluster.opened == ["a:1"]


def test_redirect_is_followed_to_the_leader():
    cluster, _, find = search({"a:1": "b:1", "b:1": "b:1"}, ["a:1"])
    assert find().address == "b:1"
    assert cluster.opened == ["a:1", "b:1"]


def test_the_last_leader_is_asked_first_and_members_are_learned():
    cluster, store, find = search({"a:1": "b:1", "b:1": "b:1"}, ["a:1"])
    find()
    assert store.candidates() == ("b:1", "a:1")
    cluster.opened.clear()
    find()
    assert cluster.opened == ["b:1"]


def test_a_lost_leader_is_forgotten():
    cluster, store, find = search({"a:1": "b:1", "b:1": "b:1"}, ["a:1"])
    find()
    cluster.members.update({"a:1": "a:1", "b:1": "refused"})
    assert find().address == "a:1"
    assert store.candidates()[0] == "a:1"


@pytest.mark.parametrize("other", ["refused", "silent", "", "c:1"])
def test_search_skips_dead_silent_and_misinformed_members(other):
    _, _, find = search({"a:1": other, "b:1": "b:1"}, ["a:1", "b:1"])
    assert find().address == "b:1"


def test_members_are_polled_until_an_election_ends():
    members = {"a:1": "", "b:1": ""}

    def elect():
        if cluster.now > 1.0:
            members["a:1"] = "a:1"

    cluster, _, find = search(members, ["a:1", "b:1"], step=elect)
    assert find().address == "a:1"
    assert cluster.now < 1.2


@pytest.mark.parametrize(
    ("others", "itself", "is_lost"),
    [
        ("a:1", "silent", False),
        ("", "silent", False),
        ("b:1", "silent", True),
        ("b:1", "refused", True),
        ("b:1", "b:1", False),  # it is busy with a long statement, which it will end
    ],
)
def test_a_silent_leader_is_given_up_once_another_one_leads(others, itself, is_lost):
    cluster = ScriptedCluster({"b:1": others, "c:1": others, "alias:1": itself})
    store = MemoryNodeStore((), [ListedMember(n, f"{'abc'[n]}:1", 0) for n in range(3)])
    silent = Session("alias:1", cluster.clock, 1.0)
    silent.leader = "a:1"
    expected = (
        pytest.raises(ConnectionLost, match="b:1 is the leader") if is_lost else nullcontext()
    )
    with expected:
        cluster.run(SuccessorSearch(silent, store, cluster.clock).check())


@pytest.mark.parametrize(
    "members",
    [
        {"a:1": "refused", "b:1": "refused"},
        {"a:1": "b:1", "b:1": "a:1"},
        {"a:1": "c:1", "b:1": "c:1", "c:1": "a:1"},
        {"a:1": "silent", "b:1": ""},
    ],
    ids=["down", "loop", "long loop", "no quorum"],
)
def test_without_a_leader_the_error_names_each_member(members):
    cluster, _, find = search(members, ["a:1", "b:1"], deadline=2.0)
    with pytest.raises(NoLeader) as caught:
        find()
    assert all(address in str(caught.value) for address in ("a:1", "b:1"))
    assert cluster.now <= 5.0


def test_timeout_of_the_last_attempt_does_not_hide_the_earlier_error():
    members = {"a:1": ""}

    def freeze():
        if cluster.now >= 2.0:
            members["a:1"] = "silent"

    cluster, _, find = search(members, ["a:1"], deadline=2.0, step=freeze)
    with pytest.raises(NoLeader) as caught:
        find()
    assert "silent" not in str(caught.value)


def test_no_leader_error_keeps_the_hint_of_its_cause():
    def refuse(session):
        yield b""
        raise OperationalError("untrusted", address=session.address, hint="trust it")

    cluster = ScriptedCluster({"a:1": "a:1"})
    found = LeaderSearch(MemoryNodeStore(("a:1",)), refuse, cluster.clock, lambda: 0.5)
    with pytest.raises(NoLeader) as caught:
        cluster.run(found.find(1.0, 1.0))
    assert caught.value.hint == "trust it"


def test_answers_that_a_busy_program_reads_late_still_count(monkeypatch):
    cluster, _, find = search({"a:1": "a:1"}, ["a:1"])
    answers = cluster.answers

    def late(*arguments):
        cluster.now += 2
        return answers(*arguments)

    monkeypatch.setattr(cluster, "answers", late)
    find()
    assert cluster.opened == ["a:1"]
