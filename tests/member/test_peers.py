"""Limits for connections and databases, and the reserve of file descriptors."""

from __future__ import annotations

import resource
import socket
from contextlib import ExitStack, closing

import pytest

from dqlite_dbapi import Client, OperationalError, connect
from dqlite_dbapi.errors import COPY_TOO_OLD, TOO_MANY_CONNECTIONS, TOO_MANY_DATABASES
from dqlite_dbapi.options import split_address
from dqlite_dbapi.wire.constants import Request
from dqlite_node import LocalCluster
from tests.support.leaders import PATIENT
from tests.support.raw import RawClient, Refused
from tests.support.waiting import wait_until

pytestmark = pytest.mark.release

FEW = ["prlimit", "--nofile=256"]
#: As in limits.md for 256 descriptors, without and with TLS.
CONNECTIONS = 136
DATABASES = 10


def fill(stack, addresses, **options):
    """Connect until the leader refuses; return the connections and the error."""
    held = []
    while len(held) < 300:
        try:
            held.append(stack.enter_context(closing(connect(addresses, "app", **options))))
        except OperationalError as error:
            return held, error
    raise AssertionError("there is no limit")


def create(addresses, name):
    with closing(connect(addresses, name, autocommit=True)) as connection:
        connection.execute("CREATE TABLE IF NOT EXISTS t (a)")


@pytest.mark.parametrize("has_tls", [False, True])
def test_cluster_keeps_working_and_warns_when_clients_reach_the_connection_limit(
    has_tls, certificates
):
    """Those that were there go on, members find each other, and operators see what is wrong."""
    options = certificates.options("client") if has_tls else {}
    tls = {"tls": certificates.member()} if has_tls else {}
    with LocalCluster(3, launcher=FEW, **PATIENT, **tls) as cluster, ExitStack() as stack:
        client = stack.enter_context(Client(cluster.addresses, **options))
        wait_until(lambda: client.health().is_healthy, 30)
        held, error = fill(stack, cluster.addresses, autocommit=True, **options)
        assert error.code == TOO_MANY_CONNECTIONS
        assert len(held) == CONNECTIONS
        assert f"allows {len(held)} with its limit of 256 file descriptors" in str(error)
        assert "LimitNOFILE" in str(error)
        leader = client.leader()
        for _ in range(300):  # such as a health check that never closes
            stack.enter_context(socket.create_connection(split_address(leader)))
        held[0].execute("CREATE TABLE t (a)")
        follower = next(each for each in cluster.members if each.address != leader)
        follower.stop()
        for _ in range(20):  # several files of the log
            held[0].execute("INSERT INTO t VALUES (zeroblob(1000000))")
        follower.start()
        wait_until(lambda: client.health(database="app").is_complete, 30)
        assert all(each.execute("SELECT count(*) FROM t").fetchone() == (20,) for each in held)
        with ExitStack() as more:  # a busy machine may have changed the leader
            fill(more, cluster.addresses, **options)
            health = client.health(5, database="app")
            assert health.confirmed
            assert health.usage.connections == health.usage.max_connections
            assert any(f"has {len(held)} connections" in each for each in health.warnings)
            wait_until(lambda: "nearly all connections" in str(client.health(5).warnings))
            assert not client.health(5).is_healthy
            held.pop().close()
            wait_until(lambda: client.health(5).usage.connections == len(held))
            connect(cluster.addresses, "app", **options).close()


def test_tls_connections_are_limited_per_client_address(certificates):
    options = certificates.options("client")
    with LocalCluster(1, tls=certificates.member(connections=3)) as cluster, ExitStack() as stack:
        held, error = fill(stack, cluster.addresses, **options)
        assert len(held) == 3
        assert "too many connections from 127.0.0.1: the member allows 3" in str(error)
        assert "--tls-connections" in str(error)
        connect(cluster.addresses, "app", **certificates.options("member")).close()
        with Client(cluster.addresses, **options) as client:
            assert client.health(5).is_healthy


def test_replica_readers_count_towards_the_connection_limit():
    with LocalCluster(1, launcher=FEW) as cluster, ExitStack() as stack:
        create(cluster.addresses, "app")
        held, _ = fill(stack, cluster.addresses)
        reader = stack.enter_context(RawClient(cluster.addresses[0]))
        with pytest.raises(Refused, match="too many connections") as caught:
            reader.read_copy("app", "SELECT 1")
        assert caught.value.code == COPY_TOO_OLD
        held.pop().close()
        wait_until(lambda: reader.read_copy("", "SELECT dqlite_usage() ->> 0") == [(len(held),)])
        assert reader.read_copy("app", "SELECT 1") == [(1,)]
        assert fill(stack, cluster.addresses)[0] == []


def test_temporary_files_cannot_use_up_the_reserved_file_descriptors():
    with LocalCluster(1, launcher=FEW) as cluster, ExitStack() as stack:
        held, _ = fill(stack, cluster.addresses, autocommit=True)
        refusals = []
        for each in held[1:]:
            try:
                each.execute("PRAGMA temp.cache_size = 2")
                each.execute("CREATE TEMP TABLE large AS SELECT zeroblob(100000)")
            except OperationalError as error:
                refusals.append(str(error))
        assert 0 < len(refusals) < len(held) - 1
        assert "no file descriptor left for a temporary file" in refusals[0]
        held[0].execute("CREATE TABLE t (a)")
        for _ in range(20):
            held[0].execute("INSERT INTO t VALUES (zeroblob(1000000))")
        with Client(cluster.addresses) as client:
            wait_until(lambda: client.health(5).members[0].trouble, 30)  # of the connections
            health = client.health(5)
            assert health.is_complete
            assert "nearly all" in health.members[0].trouble


def test_database_limit_refuses_new_databases_until_one_is_dropped(monkeypatch):
    monkeypatch.setenv("DQLITE_MOST_DATABASES", str(DATABASES))
    with LocalCluster(1) as cluster, Client(cluster.addresses) as client:
        for number in range(DATABASES - 1):
            create(cluster.addresses, f"d{number}")
        with closing(connect(cluster.addresses, "last", autocommit=True)) as last:
            with pytest.raises(OperationalError, match=f"databases: the member allows {DATABASES}"):
                connect(cluster.addresses, "one more")  # a name that is open counts
            last.execute("CREATE TABLE t (a)")
        with pytest.raises(OperationalError, match="remove a database") as caught:
            connect(cluster.addresses, "one more")
        assert caught.value.code == TOO_MANY_DATABASES
        assert not client.drop_database("one more", missing_ok=True)
        assert any(f"has {DATABASES} databases" in each for each in client.health(5).warnings)
        client.drop_database("d0")
        create(cluster.addresses, "one more")


def test_member_serves_more_databases_than_it_has_file_descriptors():
    """After the restart they are read from their files, while clients have all connections."""
    names = [f"d{number}" for number in range(150)]
    with LocalCluster(1, launcher=["prlimit", "--nofile=128"]) as cluster, ExitStack() as stack:
        for name in names:
            with closing(connect(cluster.addresses, name, autocommit=True)) as db:
                db.execute(f"CREATE TABLE t AS SELECT '{name}' AS a")
        cluster.restart(0)
        held, _ = fill(stack, cluster.addresses)
        reader = stack.enter_context(RawClient(cluster.addresses[0]))
        held.pop().close()
        wait_until(lambda: reader.read_copy("", "SELECT dqlite_usage() ->> 0") == [(len(held),)])
        for name in names:
            assert reader.read_copy(name, "SELECT a FROM t", kind=Request.LONG_READ) == [(name,)]


def test_existing_databases_stay_usable_when_they_exceed_the_limit(monkeypatch):
    with LocalCluster(1) as cluster, Client(cluster.addresses) as client:
        for number in range(3):
            create(cluster.addresses, f"d{number}")
        monkeypatch.setenv("DQLITE_MOST_DATABASES", "1")
        cluster.restart(0)
        create(cluster.addresses, "d2")
        assert client.drop_database("d0")
        assert len(client.databases()) == 2


@pytest.mark.crashes
@pytest.mark.parametrize("lacks", ["file descriptors", "memory"])
def test_member_out_of_resources_says_what_it_lacks_in_its_log(patient_cluster, lacks, caplog):
    """Here its limit is lowered while it runs, so that no reserve helps."""
    cluster = patient_cluster
    with closing(connect(cluster.addresses, autocommit=True)) as db:
        db.execute("CREATE TABLE IF NOT EXISTS t (a)")
        follower = next(each for each in cluster.members if each.address != db.server.address)
        kind = resource.RLIMIT_AS if lacks == "memory" else resource.RLIMIT_NOFILE
        pid = follower.pid
        resource.prlimit(pid, kind, (3, resource.prlimit(pid, kind)[1]))

        def has_ended():
            db.execute("INSERT INTO t VALUES (zeroblob(1000000))")
            return follower.pid != pid

        wait_until(has_ended, 60)
        wait_until(lambda: "crashed: Raft has ended: the process has" in caplog.text)
        assert lacks in caplog.text
        assert not [each for each in caplog.messages if follower.address in each and "disk" in each]
        cluster.heal(60)


def test_many_databases_with_long_names_are_listed(single, database):
    """The list comes in several parts."""
    names = [f"{database}{number}".ljust(255, "\x01") for number in range(60)]
    for name in names:
        create(single.addresses, name)
    with Client(single.addresses) as client:
        sizes = client.databases()
        assert [sizes[name] for name in names] == [8192] * len(names)
        for name in names:
            client.drop_database(name)


def test_a_long_write_lock_is_logged(raw, caplog):
    raw.execute("BEGIN IMMEDIATE")
    line = "{}:{} (session".format(*raw.socket.getsockname())
    wait_until(lambda: line in caplog.text, 30)
    assert caplog.text.count(line) == 1
    raw.execute("COMMIT")
