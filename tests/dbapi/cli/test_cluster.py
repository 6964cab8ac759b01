"""`dqlite-py cluster`: status for people and monitoring, and changes of membership."""

from __future__ import annotations

import json
import time
from contextlib import ExitStack, closing
from dataclasses import replace

import pytest

import dqlite_dbapi
from dqlite_dbapi import Client
from dqlite_dbapi.cli import exit_status
from dqlite_dbapi.cli.status import DEGRADED, DOWN, HEALTHY, UNKNOWN, StatusDisplay
from dqlite_node import LocalCluster, Node
from dqlite_node.local_cluster import reserve_port
from tests.support.leaders import STEADY
from tests.support.netns import Network
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

WATCH = ("--watch", "--count", 3, "--interval", 0.05, "--timeout", 10)


@pytest.fixture
def url(dqlite_url):
    return dqlite_url


@pytest.fixture
def work(run):
    """Run a command that must succeed, `within` some seconds."""

    def succeed(*words, within=0.0):
        deadline = time.monotonic() + within
        while (done := run(*words)).exit_code != exit_status.DONE and time.monotonic() < deadline:
            time.sleep(0.1)
        assert done.exit_code == exit_status.DONE, done.stderr

    return succeed


def states(done):
    return [json.loads(line) for line in done.stdout.splitlines()]


def test_json_status_reports_a_healthy_cluster(run, books, dqlite_cluster):
    done = run("cluster", "status", books, "--json", "--read", "--timeout", 10)
    (state,) = states(done)
    assert done.exit_code == HEALTHY
    assert (state["state"], state["voters"], state["quorum"]) == ("healthy", 3, 2)
    assert state["survives"] == 1
    assert {member["address"] for member in state["members"]} == set(dqlite_cluster.addresses)
    assert sum(member["leader"] for member in state["members"]) == 1
    assert all(member["round_trip_ms"] > 0 for member in state["members"])


def test_status_table_lists_all_members(run, url, dqlite_cluster):
    done = run("cluster", "status", url, "--timeout", 10)
    assert done.exit_code == HEALTHY
    for address in dqlite_cluster.addresses:
        assert address in done.stdout
    assert "round trip" in done.stdout


def test_status_in_a_narrow_terminal_has_whole_addresses(run, url, dqlite_cluster, monkeypatch):
    monkeypatch.setenv("FORCE_COLOR", "1")  # as in a terminal
    monkeypatch.setenv("COLUMNS", "80")
    done = run("cluster", "status", url, "--timeout", 10)
    assert all(address in done.stdout for address in dqlite_cluster.addresses)


def test_address_arguments_ignore_white_space_but_must_match_a_member(run, single):
    (address,) = single.addresses
    port = address.rpartition(":")[2]
    done = run("cluster", "ready", f"localhost:{port}", "--timeout", 10)
    assert done.exit_code == exit_status.FAILED
    assert f"which are {address}" in done.stdout
    done = run("cluster", "transfer", address, f" {address}\n")
    assert done.stdout == f"{address} is the leader\n", done.stderr


def test_status_exit_code_follows_member_failures_and_recovery(run, work, url, dqlite_cluster):
    leader = dqlite_cluster.leader_index()
    first, second = (number for number in range(3) if number != leader)
    dqlite_cluster.kill(first)
    assert run("cluster", "status", url, "--timeout", 3).exit_code == DEGRADED
    killed = dqlite_cluster.addresses[first]
    assert f"{killed} is not ready: cannot connect" in run("cluster", "ready", url).stdout
    dqlite_cluster.kill(second)
    assert run("cluster", "status", url, "--timeout", 3).exit_code == DOWN
    dqlite_cluster.heal(60)
    work("cluster", "status", url, "--timeout", 10, within=30)  # they have to catch up


def test_through_a_port_forward_the_state_is_unknown(run, tmp_path):
    with reserve_port() as own, reserve_port() as other:
        inside, forwarded = ("{}:{}".format(*each.getsockname()) for each in (own, other))
        with Node(inside, tmp_path, 1, bind_address=forwarded):
            dqlite_dbapi.connect(forwarded).close()
            status, doctor = run("cluster", "status", forwarded), run("doctor", forwarded)
    assert status.exit_code == UNKNOWN
    assert f"{forwarded} answers and reports {inside} as the leader" in status.stdout
    for said in (status.stdout, doctor.stdout):
        assert f"{inside} cannot be reached from here" in said
        assert [
            words for words in ("no quorum", "no leader", "leader: none") if words in said
        ] == []


@pytest.mark.release
@pytest.mark.root
def test_partitioned_voter_is_reachable_but_reported_unavailable(run, work, tmp_path):
    with ExitStack() as stack:
        network = stack.enter_context(Network(3))
        stack.enter_context(network.inside())
        addresses = [f"{network.host(number)}:9001" for number in (1, 2, 3)]
        for number, address in enumerate(addresses, start=1):
            options = {"cluster": addresses, "launcher": network.launcher(number), "insecure": True}
            node = Node(address, tmp_path / str(number), network_latency_ms=60, **options)
            stack.enter_context(node)
        with Client(addresses) as client:
            wait_until(lambda: client.health().survives == 1, pause=0.1)
            lost = next(each.address for each in client.cluster() if not each.is_leader)
        work("cluster", "ready", lost, within=30)
        network.cut(addresses.index(lost) + 1)
        # It follows the leader for one election timeout.
        wait_until(lambda: run("cluster", "ready", lost).exit_code == exit_status.FAILED, pause=0.2)
        done = run("cluster", "status", ",".join(addresses), "--json", "--timeout", 3)
        (state,) = states(done)
        assert done.exit_code == DEGRADED
        assert (state["voters_reachable"], state["survives"]) == (2, 0)
        (found,) = (member for member in state["members"] if member["address"] == lost)
        assert (found["reachable"], found["takes_part"]) == (True, False)
        assert any(lost in warning for warning in state["warnings"])
        assert "not following" in run("doctor", ",".join(addresses)).stdout


@pytest.mark.parametrize("flags", [(), ("--json",)])
def test_watch_repeats_the_status_and_exits_with_the_last_state(run, url, flags):
    done = run("cluster", "status", url, *WATCH, *flags)
    assert done.exit_code == HEALTHY
    assert done.stdout.count('"voters":' if flags else "round trip") == 3


def test_watch_reports_changes(run, url, dqlite_cluster, monkeypatch):
    show, followers = StatusDisplay.show, [(dqlite_cluster.leader_index() + 1) % 3]

    def show_and_kill(display, health):
        show(display, health)
        while followers:
            dqlite_cluster.kill(followers.pop())

    monkeypatch.setattr(StatusDisplay, "show", show_and_kill)
    done = run("cluster", "status", url, *WATCH)
    assert done.exit_code == DEGRADED
    assert "unreachable" in done.stdout


def test_commands_change_weight_leader_and_role(work, url, dqlite_cluster):
    follower = dqlite_cluster.members[(dqlite_cluster.leader_index() + 1) % 3]
    work("cluster", "weight", url, follower.address, 7)
    patience = 10  # members that the test before has started together take over half a second later
    work("cluster", "transfer", url, follower.id, within=patience)
    with Client(dqlite_cluster.addresses) as client:
        assert client.describe(follower.address).weight == 7
        work("cluster", "weight", url, follower.address, 0)  # the members outlive this test
        assert client.leader() == follower.address
        work("cluster", "assign", url, follower.address, "spare", within=patience)
        assert {each.id: each.role for each in client.cluster()}[follower.id] == 2
        assert client.leader() != follower.address


def test_member_can_be_removed_and_added_again(work, url, dqlite_cluster):
    follower = dqlite_cluster.members[(dqlite_cluster.leader_index() + 1) % 3]
    work("cluster", "remove", url, follower.id)
    with Client(dqlite_cluster.addresses) as client:
        assert follower.id not in [each.id for each in client.cluster()]
        words = ("cluster", "add", url, follower.id, follower.address, "--role", "standby")
        work(*words)
        assert {each.id: each.role for each in client.cluster()}[follower.id] == 1


def test_a_vote_that_the_quorum_needs_is_not_taken(run, work, monkeypatch):
    with LocalCluster(3, **STEADY) as cluster:
        at = cluster.leader_index()
        leader, alive, dead = (cluster.addresses[(at + each) % 3] for each in range(3))
        cluster.kill((at + 2) % 3)
        slips = [
            ("remove", leader, alive),
            ("remove", leader, leader),
            ("assign", leader, alive, "spare"),
        ]
        with Client(leader) as client:
            alive_id = next(each.id for each in client.cluster() if each.address == alive)
        for words in [*slips, ("add", leader, str(alive_id), alive, "--role", "spare")]:
            done = run("cluster", *words)
            assert done.exit_code == exit_status.FAILED
            assert f"{dead} is not available" in done.stderr

        with monkeypatch.context() as patch:  # these changes would stop the cluster
            changes, health = [], Client.health
            for name in ("remove", "assign"):
                patch.setattr(Client, name, lambda *change: changes.append(change))
            for words in slips:
                work("cluster", *words, "--force")
            patch.setattr(
                Client, "health", lambda own, *_: replace(health(own), is_out_of_reach=True)
            )
            work("cluster", *slips[0])
            assert len(changes) == len(slips) + 1

        work("cluster", "assign", leader, alive, "voter")
        work("cluster", "remove", leader, dead)
        work("cluster", "remove", leader, leader, within=30)
        with closing(dqlite_dbapi.connect(alive, autocommit=True)) as db:
            db.execute("CREATE TABLE written (a)")
        doctor = run("doctor", alive)
        assert doctor.exit_code == exit_status.FAILED
        assert "use three voters" in doctor.stdout


@pytest.mark.parametrize(
    ("at_first", "with_more_time", "is_removed"),
    [
        ("behind", "behind", True),
        ("cut off", "cut off", False),
        ("silent", "up", True),
        ("out of reach", "silent", False),
    ],
)
def test_which_voters_count_for_the_quorum(
    run, url, monkeypatch, at_first, with_more_time, is_removed
):
    with Client(url) as client:
        wait_until(lambda: client.health().voters_reachable == 3)
        healthy = client.health(10)
    leaving, other, leader = sorted(healthy.members, key=lambda each: each.is_leader)

    def with_other(**state):
        changed = replace(other, takes_part=False, **state)
        return replace(healthy, members=(leaving, changed, leader))

    states = {
        "up": healthy,
        "behind": with_other(is_behind=True),
        "cut off": with_other(is_behind=True, follows=None),
        "silent": with_other(reachable=False, follows=None),
        "out of reach": replace(healthy, is_out_of_reach=True),
    }
    removed = []
    monkeypatch.setattr(Client, "remove", lambda _, member_id: removed.append(member_id))
    monkeypatch.setattr(
        Client, "health", lambda _, timeout=1: states[with_more_time if timeout > 1 else at_first]
    )
    done = run("cluster", "remove", url, leaving.address)
    assert removed == ([leaving.id] if is_removed else [])
    assert (f"{other.address} is not available" in done.stderr) != is_removed


@pytest.mark.parametrize(
    ("words", "status"),
    [
        (("remove", "99"), exit_status.FAILED),
        (("assign", "1", "boss"), exit_status.USAGE),
        (("weight", "1", "heavy"), exit_status.USAGE),
        (("add", "1", "127.0.0.1:1"), exit_status.UNAVAILABLE),
    ],
)
def test_invalid_cluster_commands_fail_with_one_line(run, url, words, status):
    command, *rest = words
    started = time.monotonic()
    done = run("cluster", command, url, *rest)
    assert done.exit_code == status
    assert len(done.stderr.splitlines()) == 1
    assert time.monotonic() - started < 30
