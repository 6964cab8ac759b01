"""A transaction that the cluster cannot take is refused early, and only such a one."""

from __future__ import annotations

from contextlib import ExitStack, closing

import pytest

from dqlite_dbapi import Client, OperationalError, Role, connect
from dqlite_dbapi.wire.constants import Request
from dqlite_dbapi.wire.requests import encode
from dqlite_node import LocalCluster, Node
from dqlite_node.cluster.chunk_support import ChunkSupport
from dqlite_node.data.directory.contents import MIB
from dqlite_node.local_cluster import HOST, reserve_port
from tests.support.disks import Disks
from tests.support.leaders import PATIENT
from tests.support.plain import plain
from tests.support.raw import RawClient, Refused
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

FILL = "INSERT INTO t SELECT zeroblob(1000000) FROM json_each(?)"
ENDLESS = (
    "INSERT INTO t WITH n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT zeroblob(9999) FROM n"
)


@pytest.fixture
def stack():
    with ExitStack() as made:
        yield made


@pytest.fixture
def small_parts(monkeypatch):
    monkeypatch.setenv("DQLITE_PART_PAGES", "4")


def open_table(stack, cluster):
    connection = stack.enter_context(closing(connect(cluster.addresses, "app", autocommit=True)))
    connection.execute("CREATE TABLE IF NOT EXISTS t (b)")
    return connection


def fill(connection, megabytes):
    connection.execute(FILL, (str(list(range(megabytes))),))


def count(connection):
    return connection.execute("SELECT count(*) FROM t").fetchone()[0]


def refusal(connection):
    """Return the text with which a write without an end is refused."""
    leader, rows = connection.server.address, count(connection)
    with pytest.raises(OperationalError, match="the transaction is too large") as caught:
        connection.execute(ENDLESS)
    assert not caught.value.is_ambiguous
    assert not caught.value.is_retryable
    assert (count(connection), connection.server.address) == (rows, leader)
    return caught.value.message


def newcomer(stack, folder, member_id, **options):
    port = stack.enter_context(reserve_port()).getsockname()[1]
    node = Node(f"{HOST}:{port}", folder, member_id, restart=0, **PATIENT, **options)
    stack.callback(node.close, handover=False)
    node.start()
    return node


def sends_parts(cluster):
    """Whether a transaction of many small parts takes many entries."""
    with (
        Client(cluster.addresses) as client,
        closing(connect(cluster.addresses, "app", autocommit=True)) as connection,
    ):
        connection.execute("CREATE TABLE IF NOT EXISTS t (b)")
        before = client.inspect().entries
        fill(connection, 1)
        return client.inspect().entries > before + 50


@pytest.fixture(scope="module")
def limited():
    with LocalCluster(1, max_transaction_size=3 * MIB) as cluster:
        yield cluster


def test_transaction_above_max_transaction_size_is_refused_with_both_sizes(limited, stack):
    connection = open_table(stack, limited)
    numbers = f"{3 * MIB + 4096} bytes so far, and max_transaction_size is {3 * MIB}"
    assert numbers in refusal(connection)
    fill(connection, 2)


def test_a_transaction_that_is_refused_leaves_no_table(limited, database):
    """Its client took the next table of another one for it, and wrote into that."""
    (address,) = limited.addresses
    with RawClient(address, database) as client, RawClient(address, database) as other:
        client.execute("BEGIN")
        client.execute("CREATE TABLE t (b)")
        with pytest.raises(Refused, match="too large"):
            client.execute(ENDLESS)
        with pytest.raises(Refused, match="no transaction is active"):
            client.execute("COMMIT")
        other.execute("CREATE TABLE u (a)")
        with pytest.raises(Refused, match="no such table"):
            client.execute("INSERT INTO t VALUES (1)")
        assert client.query("SELECT * FROM u") == []


def test_autocommit_executemany_splits_if_too_much_for_one_transaction(limited, database):
    """Outside of a transaction they are committed in several, as by a loop of execute."""
    sql, rows = "INSERT INTO t VALUES (zeroblob(?))", [(2_000_000 + n,) for n in range(5)]
    with closing(connect(limited.addresses, database, autocommit=True)) as connection:
        connection.execute("CREATE TABLE t (b)")
        assert connection.executemany(sql, rows).rowcount == len(rows)
        assert connection.execute("SELECT length(b) FROM t").fetchall() == rows


@pytest.mark.root
def test_transaction_is_refused_if_one_members_disk_has_no_space_for_it(tmp_path, stack):
    disks = Disks([tmp_path / f"member{number}" for number in (1, 2)], stack)
    cluster = LocalCluster(2, directory=tmp_path, min_free=32 * MIB, **PATIENT)
    connection = open_table(stack, stack.enter_context(cluster))
    for number, address in enumerate(cluster.addresses):  # the leader, and the other one
        disks.fill(number, 100 * MIB)
        for _ in range(20):  # members measure their disks from time to time
            text = refusal(connection)
            needed, free = (float(each.split()[-1]) for each in text.split(" MiB")[1:3])
            if f"the disk of member {address}:" in text and free < 150:
                break
        assert f"the disk of member {address}:" in text
        assert "free up space" in text
        assert 40 < free < 150  # the history counts as free
        assert needed >= free
        fill(connection, 10)
        disks.free(number)


@pytest.mark.root
def test_freed_disk_space_is_usable_at_once(tmp_path, stack):
    disks = Disks([tmp_path / "member1"], stack)
    cluster = stack.enter_context(LocalCluster(1, directory=tmp_path, min_free=32 * MIB))
    connection = open_table(stack, cluster)

    def is_refused():
        connection.execute("BEGIN")
        try:
            fill(connection, 30)
        except OperationalError as error:
            return "too large for the disk" in str(error)
        connection.execute("ROLLBACK")
        return False

    for _ in range(3):
        disks.fill(0, 80 * MIB)
        wait_until(is_refused, pause=0.1)
        disks.free(0)
        assert not is_refused()


@pytest.mark.release
def test_spare_without_chunk_support_limits_transactions_to_64_mb(tmp_path, stack):
    cluster = stack.enter_context(LocalCluster(1))
    spare = newcomer(stack, tmp_path, 2, launcher=plain())
    client = stack.enter_context(Client(cluster.addresses))
    client.add(spare.id, spare.address, Role.SPARE)
    connection = open_table(stack, cluster)
    wait_until(lambda: ChunkSupport(cluster.members[0].data_dir).known.get(2) is False)
    spare.stop()
    cluster.restart(0)
    assert f"64 MB, which applies because member {spare.address} does not" in refusal(
        open_table(stack, cluster)
    )
    client.remove(spare.id)
    fill(connection, 70)


@pytest.mark.release
@pytest.mark.usefixtures("small_parts")
def test_offline_members_with_chunk_support_do_not_disable_chunking(tmp_path, stack):
    cluster = stack.enter_context(LocalCluster(3, **PATIENT))
    client = stack.enter_context(Client(cluster.addresses, timeout=60))
    spare = newcomer(stack, tmp_path, 4)
    client.add(spare.id, spare.address, Role.SPARE)
    wait_until(lambda: len(ChunkSupport(cluster.members[0].data_dir).known) == 4)
    spare.kill()
    cluster.kill(2)
    assert sends_parts(cluster)
    wait_until(lambda: len(ChunkSupport(cluster.members[1].data_dir).known) == 4)
    cluster.kill(0)
    cluster.kill(1)
    cluster.restart(1)
    cluster.restart(0)
    client.transfer(2)
    assert sends_parts(cluster)


@pytest.mark.release
@pytest.mark.usefixtures("small_parts")
@pytest.mark.parametrize("when", ["during", "after"])
def test_member_without_chunk_support_can_join_during_or_after_a_chunked_commit(
    tmp_path, stack, when
):
    cluster = stack.enter_context(LocalCluster(1, **PATIENT))
    client = stack.enter_context(Client(cluster.addresses))
    late, connection = newcomer(stack, tmp_path, 2, launcher=plain()), open_table(stack, cluster)
    writer = stack.enter_context(RawClient(cluster.addresses[0], "app", 60))
    writer.socket.sendall(encode(Request.EXEC_SQL, 0, FILL, (str(list(range(8))),)))
    wait_until(lambda: (when == "during" and client.commits()) or count(connection) == 8)
    client.add(late.id, late.address)
    wait_until(lambda: count(connection) == 8)
    assert not sends_parts(cluster)
    client.transfer(late.id)
    whole = "SELECT count(*) FROM t WHERE b = zeroblob(1000000)"
    assert open_table(stack, cluster).execute(whole).fetchall() == [(9,)]


@pytest.mark.usefixtures("small_parts")
def test_client_disconnect_aborts_its_unfinished_chunked_commit(stack):
    cluster = stack.enter_context(LocalCluster(2, network_latency_ms=1000))
    client, connection = stack.enter_context(Client(cluster.addresses)), open_table(stack, cluster)
    follower = 1 - cluster.leader_index()
    with RawClient(connection.server.address, "app") as writer:
        cluster.pause(follower)
        writer.socket.sendall(encode(Request.EXEC_SQL, 0, FILL, ("[1]",)))
        wait_until(client.commits)
        (commit,) = client.commits()
        assert commit.database == "app"
        assert commit.sent < commit.size
    cluster.resume(follower)
    fill(connection, 2)
    assert (count(connection), client.commits()) == (2, [])
