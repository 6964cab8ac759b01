from __future__ import annotations

import socket
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

import dqlite_dbapi
from dqlite_node import Client, LocalCluster, NodeError, NodeNotRunningError, NodeStartError

pytestmark = pytest.mark.slow


def roles(cluster):
    with Client(cluster.addresses, timeout=30) as client:
        return {member.address: member.role_name for member in client.cluster()}


def count(cluster, database):
    with closing(dqlite_dbapi.connect(cluster.addresses, database=database)) as connection:
        cursor = connection.cursor()
        cursor.execute("SELECT count(*) FROM t")
        return cursor.fetchone()[0]


@pytest.mark.parametrize("dialer", ["own", "engine"])
def test_all_members_are_voters_and_take_writes(dialer, database):
    with (
        LocalCluster(3, dialer=dialer, network_latency_ms=200) as cluster,
        Client(cluster.addresses, timeout=30) as client,
    ):
        assert {member.knows_voters for member in client.health(10).members} == {3}
        assert roles(cluster) == dict.fromkeys(cluster.addresses, "voter")
        assert [member.id for member in cluster.members] == [1, 2, 3]
        assert cluster.wait_leader() == cluster.addresses[cluster.leader_index()]
        with closing(dqlite_dbapi.connect(cluster.addresses, database=database)) as connection:
            cursor = connection.cursor()
            cursor.execute("CREATE TABLE t (a INTEGER)")
            for number in range(20):
                cursor.execute("INSERT INTO t VALUES (?)", (number,))
            connection.commit()
        assert count(cluster, database) == 20
        client.transfer(cluster.members[(cluster.leader_index() + 1) % 3].id)
        assert roles(cluster) == dict.fromkeys(cluster.addresses, "voter")


@pytest.mark.release
@pytest.mark.parametrize("action", ["kill", "stop", "pause"])
def test_a_lost_leader_is_replaced_and_comes_back(victims, action, eventually):
    lost = victims.leader_index()
    getattr(victims, action)(lost)
    others = [a for a in victims.addresses if a != victims.addresses[lost]]
    with Client(others, timeout=20) as client:
        eventually(lambda: client.leader() in others)
    if action == "pause":
        victims.resume(lost)
    victims.restart(lost)
    assert all(member.is_running for member in victims.members)
    assert roles(victims) == dict.fromkeys(victims.addresses, "voter")


def test_a_directory_is_kept_and_a_temporary_one_is_not(tmp_path):
    with LocalCluster(1) as cluster:
        temporary = cluster.members[0].data_dir
        assert temporary.exists()
    assert not temporary.exists()
    with LocalCluster(2, directory=tmp_path) as cluster:
        ports = [int(address.rpartition(":")[2]) for address in cluster.addresses]
    with LocalCluster(2, directory=tmp_path, ports=ports) as again:
        assert again.addresses == cluster.addresses
        assert roles(again) == dict.fromkeys(again.addresses, "voter")


def test_nothing_is_left_of_a_cluster_that_does_not_start(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        cluster = LocalCluster(2, ports=[taken.getsockname()[1], 1])
        with pytest.raises(NodeStartError):
            cluster.start()
    assert not any(member.is_running for member in cluster.members)
    assert not Path(cluster.members[0].data_dir).parent.exists()
    cluster.close()


@pytest.mark.slow
def test_an_exit_handler_can_close_a_cluster():
    code = (
        "import atexit, dqlite_node; cluster = dqlite_node.LocalCluster(1); cluster.start();"
        " atexit.register(lambda: print(cluster.members[0].is_running));"
        " atexit.register(cluster.close)"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert (done.stdout, done.stderr) == ("False\n", "")


def test_the_number_of_ports_is_checked():
    with pytest.raises(NodeError):
        LocalCluster(2, ports=[9001, 9002, 9003])


def test_a_dead_member_cannot_be_killed_again():
    with LocalCluster(1) as cluster:
        cluster.kill(0)
        with pytest.raises(NodeNotRunningError):
            cluster.kill(0)
        cluster.restart(0)
        assert cluster.leader_index() == 0


def test_a_cluster_starts_where_a_login_takes_seconds(monkeypatch):
    health = Client.health

    def slow_health(client, timeout=1.0):
        return health(client, max(timeout - 2, 1e-6))

    monkeypatch.setattr(Client, "health", slow_health)
    with LocalCluster(1, secret="hush" * 8) as cluster:
        assert cluster.leader_index() == 0


def test_start_outside_linux_fails_with_a_docker_hint(monkeypatch):
    cluster = LocalCluster(1)
    monkeypatch.setattr(sys, "platform", "darwin")
    with pytest.raises(NodeStartError, match=r"only on Linux.*docker compose"):
        cluster.start()
