"""What happens to a cluster of nodes when members are lost, stopped or set up wrongly."""

from __future__ import annotations

from contextlib import suppress

import pytest

from dqlite_dbapi import CommitUnknown
from dqlite_node import Client, Node
from dqlite_node.exceptions import (
    ClientConnectionError,
    ClusterQuorumLostError,
    DqliteError,
    NoLeaderError,
)
from dqlite_node.settings import layout_warnings
from tests.support.leaders import STEADY
from tests.support.ports import reserve_port

pytestmark = pytest.mark.slow


@pytest.mark.release
@pytest.mark.parametrize(("count", "quorum"), [(2, 2), (3, 2), (5, 3)])
def test_write_without_a_quorum_raises_quorum_lost(machines, database, eventually, count, quorum):
    here = machines(count, **STEADY)
    here.node(0, sql_timeout=1.5).start()
    for number in range(1, count):
        here.node(number, sql_timeout=60).start()
    hasty, patient = here.nodes[:2]
    for node in here.nodes:
        node.wait_ready(60)
        node.open_db(database)
    for node in here.nodes[quorum:]:
        node.kill()
    patient.exec("CREATE TABLE t AS SELECT 1 AS a")

    def reads():
        with suppress(DqliteError):  # on a busy machine its time can be too short
            return {"a": 1} in hasty.query("SELECT a FROM t")

    def is_told():
        with pytest.raises(DqliteError) as caught:
            hasty.exec("INSERT INTO t VALUES (2)")
        return isinstance(caught.value, ClusterQuorumLostError)

    eventually(reads)
    patient.kill()
    with Client(here.addresses) as client:
        health = client.health(10)
    assert (health.voters, health.quorum, health.has_quorum) == (count, quorum, False)
    eventually(is_told, 40)
    patient.start()
    eventually(reads, 60)


@pytest.mark.release
def test_a_loop_that_catches_no_leader_survives_a_failover(machines, database, eventually):
    here = machines(3, **STEADY)
    nodes = here.up()
    with Client(here.addresses) as client:
        leader = here.addresses.index(client.leader())
    node = nodes[(leader + 1) % 3]
    node.open_db(database)
    node.exec("CREATE TABLE t (a INTEGER)")
    nodes[leader].kill()

    def writes():
        with suppress(NoLeaderError, ClientConnectionError, CommitUnknown):
            return node.exec("INSERT INTO t VALUES (1)")

    eventually(writes)
    nodes[leader].start()
    nodes[leader].wait_ready()
    assert {member.role for member in here.members()} == {0}


@pytest.mark.release
def test_stop_hands_over_leadership_and_close_also_the_vote(machines):
    here = machines(4, network_latency_ms=300)
    nodes = here.up()
    with Client(here.addresses, timeout=30) as client:

        def roles():
            found = {member.address: member.role for member in client.cluster()}
            return [found[address] for address in here.addresses]

        client.assign(nodes[3].id, 2)
        client.transfer(nodes[0].id)
        nodes[0].stop()
        assert client.health(10).leader in here.addresses[1:]  # at once, without an election
        nodes[0].start()
        nodes[0].wait_caught_up()
        assert roles() == [0, 0, 0, 2]

        leader = here.addresses.index(client.leader())
        nodes[leader].close()
        assert client.health(10).leader not in (None, here.addresses[leader])
        assert roles() == [2 if number == leader else 0 for number in range(4)]


@pytest.mark.parametrize(
    ("address", "cluster", "count"),
    [
        ("127.0.0.1:1", ["127.0.0.1:1", "127.0.0.1:2"], 1),
        ("127.0.0.1:1", ["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"], 0),
        ("localhost:1", ["localhost:1", "localhost:2", "localhost:3"], 1),
        ("localhost:1", ["localhost:1", "10.0.0.1:1"], 2),
        ("localhost:1", None, 0),
    ],
)
def test_risky_cluster_layouts_give_warnings(tmp_path, address, cluster, count):
    assert len(layout_warnings(Node(address, tmp_path, cluster=cluster)._settings)) == count


def test_a_start_logs_its_warnings(make_node, port, caplog, eventually):
    with reserve_port() as absent:
        cluster = [f"127.0.0.1:{each}" for each in (port, absent.getsockname()[1])]
        make_node(cluster=cluster).start()
        eventually(lambda: "two members are not enough" in caplog.text)
