"""Clusters of nodes that all have the same list of addresses."""

from __future__ import annotations

import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from dqlite_node import Client, Node, NodeInfo
from dqlite_node.exceptions import (
    ClientClosedError,
    ClientConnectionError,
    ClientError,
    ClusterError,
    ClusterJoinError,
    ClusterQuorumLostError,
    DqliteError,
    NodeAlreadyRunningError,
    NodeCrashed,
    NodeError,
    NodeNotRunningError,
    NodeStartError,
    NodeStopError,
    NoLeaderError,
)
from tests.support.leaders import STEADY
from tests.support.machines import Machines

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def three(tmp_path_factory):
    """Three nodes with the same list, for tests that leave them as they are."""
    with ExitStack() as stack:
        yield Machines(3, tmp_path_factory.mktemp("three"), stack).up(network_latency_ms=300)


# --- Node -----------------------------------------------------------------------------------------


def test_node_takes_positional_arguments_and_does_not_start_by_itself(machines):
    one = machines(1)
    node = Node(one.addresses[0], one.folders[0])
    assert not node.is_running
    assert not one.folders[0].exists()
    assert node.address == node.bind_address == one.addresses[0]
    assert node.data_dir == Path(one.folders[0])
    assert node.id > 0


def test_single_node_writes_reads_and_keeps_its_id(machines, database):
    one = machines(1)
    with one.node(0, None) as node:
        assert node.is_running
        assert node.bind_address == one.addresses[0]
        node.open_db(database)
        node.exec("CREATE TABLE t (a INTEGER PRIMARY KEY, b TEXT)")
        assert node.exec("INSERT INTO t (b) VALUES (?)", ["x"]) == (1, 1)
        assert node.query("SELECT * FROM t") == [{"a": 1, "b": "x"}]
    assert not node.is_running
    assert one.node(0).id == node.id


def test_wildcard_address_cannot_be_advertised():
    with pytest.raises(NodeError) as caught:
        Node("0.0.0.0:9001", "/nowhere")
    assert caught.value.hint
    with pytest.raises(NodeError):
        Node("10.0.0.1:9001", "/nowhere", cluster=["10.0.0.1:9001", "0.0.0.0:9001"])


@pytest.mark.release
@pytest.mark.parametrize("order", [[2, 1, 0], [1, 0, 2]])
def test_nodes_form_one_cluster_in_any_start_order(machines, order):
    here = machines(3)
    for number in order:
        node = here.node(number)
        node.start()
        assert node.is_running
        time.sleep(0.2)
    for node in here.nodes:
        node.wait_ready(60)
    members = here.members()
    assert [member.role for member in members] == [0, 0, 0]
    assert {member.address for member in members} == set(here.addresses)
    assert {member.id for member in members} == {node.id for node in here.nodes}


def test_first_node_waits_for_the_others_unless_bootstrap_is_set(machines, database, eventually):
    here = machines(3)
    node = here.node(0)
    node.start()
    eventually(lambda: node.trouble)
    with pytest.raises(ClusterJoinError) as caught:
        node.wait_ready(0.5)
    assert all(address in str(caught.value) for address in here.addresses[1:])
    node.close()
    node = here.node(0, bootstrap=True)
    node.start()
    node.wait_ready()
    node.open_db(database)
    assert node.exec("CREATE TABLE t (a INTEGER)") == (0, 0)


def test_wiped_node_does_not_bootstrap_a_second_cluster(machines, database):
    """The first of the list has lost its directory; it joins the cluster of the others.

    If they have no leader, and the only one left is frozen, it waits.
    """
    here = machines(3, **STEADY)
    nodes = here.up()
    nodes[0].open_db(database)
    nodes[0].exec("CREATE TABLE t (a INTEGER)")
    old = nodes[0].id
    nodes[0].kill()
    here.folders[0].rename(here.folders[0].with_suffix(".lost"))
    again = here.node(0)
    again.start()
    again.wait_ready(60)
    assert again.id != old
    again.open_db(database)
    assert again.query("SELECT * FROM t") == []
    members = here.members()
    assert {member.id for member in members} == {again.id, nodes[1].id, nodes[2].id}
    assert [member.role for member in members] == [0, 0, 0]

    again.kill()
    nodes[1].kill()
    nodes[2].pause()
    here.folders[0].rename(here.folders[0].with_suffix(".lost-again"))
    waiting = here.node(0)
    waiting.start()
    with pytest.raises(ClusterJoinError):
        waiting.wait_ready(1)
    assert waiting.status == "joining"
    waiting.stop()


# --- SQL ------------------------------------------------------------------------------------------


def test_every_node_takes_writes(three, database):
    for number, node in enumerate(three):
        node.open_db(database)
        node.exec("CREATE TABLE IF NOT EXISTS t (a INTEGER PRIMARY KEY, b BLOB)")
        assert node.exec("INSERT INTO t (b) VALUES (?)", [b"\0"]) == (number + 1, 1)
    assert three[0].exec("UPDATE t SET b = :b WHERE a > :a", {"a": 1, "b": None})[1] == 2
    for node in three:
        assert node.query("SELECT count(*) AS n FROM t WHERE b IS NULL") == [{"n": 2}]


def test_transaction_spans_calls_and_is_isolated_until_commit(three, database):
    node, other = three[1], three[2]
    for each in (node, other):
        each.open_db(database)
    node.exec("CREATE TABLE t (a INTEGER)")
    for end, count in ((node.rollback, 0), (node.commit, 1)):
        node.begin()
        node.exec("INSERT INTO t VALUES (1)")
        assert node.query("SELECT count(*) AS n FROM t") == [{"n": 1}]
        assert other.query("SELECT count(*) AS n FROM t") == [{"n": 0}]
        with pytest.raises(NodeError):
            node.open_db(f"{database}x")
        end()
        assert other.query("SELECT count(*) AS n FROM t") == [{"n": count}]


def test_open_db_switches_between_separate_databases(three, database):
    node = three[0]
    for name in ("one", "two"):
        node.open_db(f"{name}_{database}")
        node.exec("CREATE TABLE t (a TEXT)")
        node.exec("INSERT INTO t VALUES (?)", (name,))
    node.open_db(f"one_{database}")
    assert node.query("SELECT a FROM t") == [{"a": "one"}]


@pytest.mark.parametrize("consistency", ["leader", "strong", "linearizable", "stale"])
def test_every_node_answers_queries_at_each_consistency_level(
    three, database, consistency, eventually
):
    for node in three:
        node.open_db(database)
    three[0].exec("CREATE TABLE t (a INTEGER)")
    three[0].exec("INSERT INTO t VALUES (7)")
    for node in three:
        if consistency == "stale":
            eventually(lambda node=node: has_copy(node))
        rows = node.query("SELECT a AS found FROM t", consistency=consistency, staleness=0)
        assert rows == [{"found": 7}]


def has_copy(node):
    """Whether the member itself, leader or not, has what was written last."""
    try:
        return node.query("SELECT a FROM t WHERE a = ?", [7], consistency="stale", staleness=0)
    except Exception:
        return False


def test_misuse_of_the_sql_methods_raises(three, machines, database):
    with pytest.raises(NodeError):
        three[0].query("SELECT 1", consistency="none")
    with pytest.raises(DqliteError):
        three[0].open_db(":memory:")
    stopped = machines(1).node(0)
    for call in (lambda: stopped.open_db(database), lambda: stopped.exec("SELECT 1")):
        with pytest.raises(NodeNotRunningError):
            call()
    stopped.start()
    with pytest.raises(NodeError):
        stopped.exec("SELECT 1")


# --- Client ---------------------------------------------------------------------------------------


def test_client_lists_members_reports_health_and_transfers_leadership(three):
    addresses = [node.address for node in three]
    with Client([addresses[2]]) as client:
        assert client.leader() in addresses
        members = client.cluster()
        assert all(isinstance(member, NodeInfo) for member in members)
        assert [member.role_name for member in members] == ["voter"] * 3
        assert sum(member.is_leader for member in members) == 1
        client.add(three[1].id, three[1].address)
        health = client.health(10)
        assert (health.voters, health.quorum, health.has_quorum) == (3, 2, True)
        for node in three:
            client.transfer(node.id)
            assert client.leader() == node.address
            assert client.describe(node.address).failure_domain == 0


def test_client_adds_and_removes_members_manually(machines):
    """Without a list: number the nodes, and add them to the first one's cluster."""
    here = machines(3, **STEADY)
    nodes = [here.node(number, number + 1) for number in range(3)]
    for node in nodes:
        node.start()
    with Client([nodes[0].address]) as client:
        for node in nodes[1:]:
            client.add(node.id, node.address)
        assert [(member.id, member.role) for member in client.cluster()] == [(1, 0), (2, 0), (3, 0)]
        client.remove(1)
        assert {member.id for member in client.cluster()} == {2, 3}
        client.remove(3)
        with pytest.raises(DqliteError):
            client.remove(2)


def test_client_raises_no_leader_within_its_timeout(machines):
    addresses = machines(2).addresses
    started = time.monotonic()
    with Client(addresses, timeout=0.5) as client, pytest.raises(NoLeaderError):
        client.leader()
    assert time.monotonic() - started < 10  # which the default timeout would take


# --- errors ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("parent", "children"),
    [
        (DqliteError, [NodeError, ClientError, ClusterError]),
        (
            NodeError,
            [
                NodeStartError,
                NodeStopError,
                NodeAlreadyRunningError,
                NodeNotRunningError,
                NodeCrashed,
            ],
        ),
        (ClientError, [NoLeaderError, ClientConnectionError, ClientClosedError]),
        (ClusterError, [ClusterJoinError, ClusterQuorumLostError]),
    ],
)
def test_exception_classes_have_the_expected_hierarchy(parent, children):
    assert all(issubclass(child, parent) for child in children)
    assert issubclass(ClusterQuorumLostError, NoLeaderError)


def test_unreachable_member_and_closed_client_raise_distinct_errors():
    client = Client(["127.0.0.1:1"])
    with pytest.raises(ClientConnectionError):
        client.describe("127.0.0.1:1")
    client.close()
    with pytest.raises(ClientClosedError):
        client.leader()
