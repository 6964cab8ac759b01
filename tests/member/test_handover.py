"""A leader that is asked to give its leadership away lets open work end first."""

from __future__ import annotations

import select
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from dqlite_dbapi import Client, Role, connect
from dqlite_dbapi.wire.constants import LockOperation, Request
from dqlite_dbapi.wire.requests import encode, encode_transfer, with_begin
from dqlite_node import LocalCluster
from tests.support.leaders import PATIENT, wait_for_tokens
from tests.support.parking import ADD, BUSY, ENDED, Writers, code_of
from tests.support.raw import RawClient, Refused
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

NOT_LEADER = 10 | 40 << 8


class Scene(Writers):
    """Clients of the leader, and an `operator` who asks it to step down."""

    def __init__(self, cluster, database):
        self.cluster = cluster
        self.leader = cluster.members[cluster.leader_index()]
        super().__init__(self.leader.address, database)
        self.operator = self.enter_context(RawClient(self.address))

    def holder(self):
        client = self.open()
        client.execute(f"BEGIN; {ADD.replace('?', '1')}")
        return client

    def lock_queue(self):
        """Return the holder of the named lock `job`, and a client that waits for it."""
        holder, waiter = self.open(), self.open()
        holder.ask(Request.LOCK, LockOperation.ACQUIRE, 0, "job", "")
        waiter.send(Request.LOCK, LockOperation.ACQUIRE, 10_000, "job", "")
        self.settle()
        return holder, waiter

    def settle(self):
        """Return when the leader has handled all that was sent before."""
        for _ in range(2):
            self.plain.ask(Request.LEADER, 0)

    def send(self, client, sql, *params):
        client.send(Request.EXEC_SQL, 0, sql, params)
        self.settle()

    def transfer(self, member_id=0):
        self.operator.send(Request.TRANSFER, member_id)
        self.assert_waits(self.operator)

    def assert_waits(self, client):
        self.settle()
        assert not select.select([client.socket], [], [], 0.05)[0]

    def connect(self, **options):
        connection = connect(self.cluster.addresses, self.database, **options)
        return self.enter_context(closing(connection))

    def rows_at_next_leader(self):
        self.operator.read()
        assert self.cluster.wait_leader(60) != self.address
        return [v for (v,) in self.connect().execute("SELECT v FROM t ORDER BY v")]


def failure(client):
    with pytest.raises(Refused) as caught:
        client.read()
    return caught.value.code


@pytest.fixture(scope="module")
def members():
    """Members that wait for minutes, so that no test has to be quick."""
    launcher = ("env", "DQLITE_HANDOVER_WAIT_MS=300000")
    with LocalCluster(3, launcher=launcher, handover_timeout=600, **PATIENT) as cluster:
        wait_for_tokens(cluster.addresses)
        yield cluster


@pytest.fixture
def db(members, database):
    members.heal(60)
    with Scene(members, database) as scene:
        yield scene


def test_open_transactions_commit_and_new_ones_are_sent_to_the_next_leader(db):
    other = db.enter_context(Scene(db.cluster, f"{db.database}-2"))
    holders = [db.holder(), other.holder()]
    firsts = ("BEGIN", "BEGIN IMMEDIATE", "SAVEPOINT a", "INSERT INTO t (v) VALUES (2)")
    late = {sql: db.open(patience=1) for sql in firsts}
    db.transfer()
    for sql, client in late.items():
        db.send(client, sql)
    assert db.plain.query("SELECT count(*) FROM t") == [(0,)]
    for holder in reversed(holders):
        db.assert_waits(db.operator)
        holder.execute("COMMIT")
    for client in late.values():
        assert failure(client) == NOT_LEADER
    assert db.rows_at_next_leader() == [1]


@pytest.mark.parametrize("start", ["BEGIN", "BEGIN; SELECT * FROM t"])
def test_open_transaction_can_make_its_first_write_during_a_handover(db, start):
    client = db.open()
    client.execute(start)
    db.transfer()
    client.execute(ADD, 1)
    client.execute("COMMIT")
    assert db.rows_at_next_leader() == [1]


def test_parked_transaction_can_commit_during_a_handover(db):
    client = db.begin()
    client.execute(ADD, 1)
    db.park()
    db.transfer()
    client.execute("COMMIT")
    assert db.rows_at_next_leader() == [1]


def test_handover_waits_for_the_holder_of_a_named_lock(db):
    connection = db.connect(autocommit=True)
    with connection.lock("job"):
        db.transfer()
        connection.execute(ADD, (1,))
    assert db.rows_at_next_leader() == [1]


@pytest.mark.sanitizer
def test_handover_also_waits_for_the_next_waiter_of_a_named_lock(db):
    holder, waiter = db.lock_queue()
    db.transfer()
    holder.ask(Request.LOCK, LockOperation.RELEASE, 0, "job", "")
    waiter.read()
    db.assert_waits(db.operator)
    waiter.execute(ADD, 1)
    waiter.ask(Request.LOCK, LockOperation.RELEASE, 0, "job", "")
    assert db.rows_at_next_leader() == [1]


@pytest.mark.release
def test_late_in_a_handover_lock_waiters_are_sent_to_the_next_leader(db):
    holder, waiter = db.lock_queue()
    db.operator.socket.sendall(encode_transfer(0, 16))
    db.settle()
    time.sleep(4.1)  # the first half of the wait
    holder.ask(Request.LOCK, LockOperation.RELEASE, 0, "job", "")
    assert failure(waiter) == NOT_LEADER
    db.operator.read()


def test_handover_waits_until_an_open_result_is_fully_read(db):
    reader, rows = db.open(), []
    reader.send(Request.QUERY_SQL, 0, "SELECT zeroblob(1e6) FROM json_each(?)", (str([0] * 12),))
    reader.read_part(rows)
    db.transfer()
    while reader.read_part(rows):
        pass
    assert len(rows) == 12
    db.operator.read()


@pytest.mark.sanitizer
def test_handover_allows_writes_to_a_second_database_while_it_waits(db):
    other = db.enter_context(Writers(db.address, f"{db.database}-2"))
    holder = db.holder()
    db.transfer()
    other.plain.execute(ADD, 1)
    holder.execute("COMMIT")
    assert db.rows_at_next_leader() == [1]


@pytest.mark.release
def test_late_in_a_handover_only_idle_databases_accept_new_work(db):
    other = db.enter_context(Writers(db.address, f"{db.database}-2"))
    reader, late = db.open(), db.open()
    reader.execute("BEGIN; SELECT * FROM t")
    db.operator.socket.sendall(encode_transfer(0, 40))
    db.settle()
    time.sleep(5.1)  # the first quarter of the wait
    db.send(late, "BEGIN")
    other.plain.execute(ADD, 1)
    reader.execute("COMMIT")
    assert failure(late) == NOT_LEADER
    assert db.rows_at_next_leader() == []


@pytest.mark.sanitizer
def test_writers_blocked_by_an_abandoned_transaction_finish_on_the_next_leader(db):
    def write(connection, *statements):
        for sql in statements:
            connection.execute(sql)
        connection.commit()

    add = "INSERT INTO t (v) VALUES ({})".format
    queued = [[add(2)], ["BEGIN IMMEDIATE", add(3)], ["BEGIN", "SAVEPOINT a", add(8), "RELEASE a"]]
    forgotten = db.holder()
    many, script = (db.connect(autocommit=True, busy_timeout=30) for _ in range(2))
    with ThreadPoolExecutor(8) as pool, Client(db.cluster.addresses, timeout=60) as client:
        calls = [pool.submit(write, db.connect(busy_timeout=30), *each) for each in queued]
        calls.append(pool.submit(many.executemany, ADD, [(4,), (5,)]))
        wait_until(lambda: f'"waiting":{len(calls)}' in db.ask_member("SELECT dqlite_writers()"))
        db.operator.socket.sendall(encode_transfer(0, 1))  # waits for half a second
        db.settle()
        calls.append(pool.submit(script.executescript, f"{add(6)}; {add(7)}"))
        client.transfer()  # a second one at the same time
        for call in calls:
            call.result()
    assert db.connect().execute("SELECT sum(v) FROM t").fetchone() == (sum(range(2, 9)),)
    with pytest.raises(Refused):
        forgotten.execute("COMMIT")


@pytest.mark.sanitizer
def test_held_writers_resume_when_the_client_that_asked_for_a_handover_leaves(db):
    holder, writer, gone = db.holder(), db.open(), db.open()
    db.transfer()
    db.send(gone, ADD, 3)
    db.send(writer, "BEGIN")
    db.assert_waits(writer)
    gone.close()
    db.operator.close()
    writer.read()
    holder.execute("COMMIT")
    writer.execute(ADD, 2)
    assert writer.query("SELECT v FROM t") == [(1,), (2,)]


def test_handover_to_an_invalid_target_fails_without_holding_back_writers(db):
    db.holder()
    for target in (999, db.leader.id):
        db.operator.send(Request.TRANSFER, target)
        assert failure(db.operator) == 1
        assert code_of(db.open(patience=1), ADD, 2) == BUSY


@pytest.mark.sanitizer
def test_statement_held_back_by_a_handover_can_be_cancelled(db):
    holder, writer = db.holder(), db.open()
    ((session,),) = writer.query("SELECT dqlite_session()")
    db.transfer()
    db.send(writer, ADD, 2)
    db.ask_member("SELECT dqlite_cancel(?)", session)
    assert failure(writer) == ENDED
    holder.execute("COMMIT")
    assert db.rows_at_next_leader() == [1]


def test_cancelling_a_held_request_with_begin_flag_leaves_its_transaction_open(db):
    holder = db.holder()
    writer = db.open()
    ((session,),) = writer.query("SELECT dqlite_session()")
    db.transfer()
    writer.socket.sendall(with_begin(encode(Request.QUERY_SQL, 0, "SELECT 1", ())))
    db.assert_waits(writer)

    db.ask_member("SELECT dqlite_cancel(?)", session)
    assert failure(writer) == ENDED
    holder.execute("COMMIT")
    writer.execute(ADD, 2)
    writer.execute("ROLLBACK")
    assert db.rows_at_next_leader() == [1]


@pytest.mark.sanitizer
def test_held_writes_fail_as_not_leader_when_the_member_stops(db):
    _, writer = db.holder(), db.open()
    db.transfer()
    db.send(writer, ADD, 2)
    db.leader.stop(handover=False)
    assert failure(writer) == NOT_LEADER


@pytest.mark.release
def test_demoting_the_leader_also_waits_for_open_transactions(db):
    holder = db.holder()
    db.operator.send(Request.ASSIGN, db.leader.id, int(Role.SPARE))
    db.assert_waits(db.operator)
    holder.execute("COMMIT")
    assert db.rows_at_next_leader() == [1]


@pytest.mark.release
def test_failed_handover_releases_writers_and_its_retry_does_not_wait_again(db):
    dead, other = (each for each in db.cluster.members if each is not db.leader)
    _, writer = db.holder(), db.open()
    dead.kill()
    db.operator.socket.sendall(encode_transfer(dead.id, 0.1))
    db.settle()
    writer.execute("BEGIN")
    writer.execute("COMMIT")
    assert failure(db.operator) == 1
    reader = db.enter_context(RawClient(db.address, f"{db.database}-2"))
    db.operator.send(Request.TRANSFER, other.id)
    db.settle()
    assert code_of(reader, "BEGIN") == NOT_LEADER  # during a wait, this would be let through
    assert db.rows_at_next_leader() == []
