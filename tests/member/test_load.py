"""The leader counts commits, statements and the time of the write lock (replication/load.c)."""

from __future__ import annotations

import json
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from dqlite_dbapi import Busy, Client, IntegrityError, connect
from dqlite_dbapi.wire.constants import Request
from dqlite_node import LocalCluster
from tests.member.test_replay_turns import NEW, start_turns
from tests.support.parking import ADD, COUNT, Writers, rows_of
from tests.support.waiting import wait_until

pytestmark = pytest.mark.sanitizer

EVENTS = ("commits", "reads", "writes", "busy_errors")
TIMES = ("lock_held", "lock_idle", "lock_avoidable", "lock_wait", "turn_wait")
ENDLESS = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT max(i) FROM n"


@pytest.fixture(scope="module")
def member():
    """No other test uses it, and it has too few databases to leave one out."""
    with LocalCluster(1) as cluster:
        yield cluster.addresses[0]


@pytest.fixture
def writers(member, database):
    with Writers(member, database) as found:
        yield found


def report(writers):
    return json.loads(writers.ask_member("SELECT dqlite_workload()"))


def entry(writers):
    (found,) = (each for each in report(writers) if each.get("name") == writers.database)
    return found


def total(writers):
    return report(writers)[0]


def events_since(before, writers):
    after = entry(writers)["counters"]
    return [after[name] - before["counters"][name] for name in EVENTS]


def running_times(writers, of=entry):
    """Return the times that change between two reports."""
    before, after = (of(writers)["counters"] for _ in range(2))
    return {name for name in TIMES if after[name] != before[name]}


@pytest.mark.slow
def test_the_counters_agree_with_those_of_16_clients(writers):
    def work(number):
        client = writers.open()
        for value in range(number * 10, number * 10 + 5):
            client.execute("BEGIN")
            client.execute(ADD, value)
            client.execute(COUNT)
            client.query("SELECT n FROM counter")
            client.execute("COMMIT" if value % 10 else "ROLLBACK")

    before = entry(writers)
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(work, range(16)))
    assert events_since(before, writers) == [16 * 4, 16 * 5, 16 * 10, 0]
    assert running_times(writers) == set()


def test_each_row_of_a_request_counts_and_a_failed_statement_does_not(writers):
    with closing(connect(writers.address, writers.database)) as db:
        before = entry(writers)
        db.executemany(ADD, [(1,), (2,), (3,)])
        db.execute_batch([(ADD, (4,)), (COUNT, ())])
        with pytest.raises(IntegrityError):
            db.execute(ADD, [1])
        db.commit()
    assert events_since(before, writers) == [1, 0, 5, 0]


def test_a_statement_that_waits_or_is_replayed_counts_once(writers):
    before = entry(writers)
    first, second = writers.begin(), writers.begin()
    first.execute(COUNT)
    writers.park()
    writers.send_to_wait(second, COUNT)
    assert running_times(writers) == {"lock_wait"}  # for the row
    first.execute("COMMIT")
    rows_of(second)
    second.execute("COMMIT")
    assert events_since(before, writers) == [3, 0, 3, 0]


def test_a_writer_that_gives_up_counts_as_busy_and_waits_no_more(writers):
    writers.plain.execute("BEGIN IMMEDIATE")
    before = entry(writers)
    writers.assert_locked()
    assert events_since(before, writers) == [0, 0, 0, 1]
    assert entry(writers)["counters"]["lock_wait"] > before["counters"]["lock_wait"]
    assert running_times(writers) == {"lock_held", "lock_idle", "lock_avoidable"}


@pytest.mark.slow
def test_a_writer_waits_only_once_for_its_busy_timeout(writers):
    writers.plain.execute("BEGIN IMMEDIATE")
    with closing(connect(writers.address, writers.database, busy_timeout=0.01)) as db:
        before = entry(writers)
        for _ in range(50):
            with pytest.raises(Busy):
                db.execute(COUNT)
        assert entry(writers)["counters"]["busy_errors"] - before["counters"]["busy_errors"] == 50


@pytest.mark.slow
def test_the_times_lie_between_those_that_the_client_sees(writers):
    before = entry(writers)["counters"]
    asked = time.monotonic()
    writers.plain.execute("BEGIN IMMEDIATE")
    answered = time.monotonic()
    time.sleep(0.05)
    least = time.monotonic() - answered
    writers.plain.execute("ROLLBACK")
    most = time.monotonic() - asked
    after = entry(writers)["counters"]
    held, idle = (after[name] - before[name] for name in ("lock_held", "lock_idle"))
    assert least * 0.99 <= idle <= held <= most * 1.01


def test_the_times_stop_when_holder_and_waiter_disconnect(writers):
    with writers.open() as holder, writers.open() as waiter:
        holder.send(Request.EXEC_SQL, 0, f"INSERT INTO other {ENDLESS}", ())
        wait_until(lambda: running_times(writers) == {"lock_held"})
        waiter.send(Request.EXEC_SQL, 0, COUNT, ())
        wait_until(lambda: running_times(writers) == {"lock_held", "lock_wait"})
    wait_until(lambda: not running_times(writers))
    wait_until(lambda: not running_times(writers, total))  # the waiter's write may run meanwhile


@pytest.mark.parametrize("sql", ["BEGIN /*concurrent*/ DEFERRED", "BEGIN; CREATE TABLE u (a)"])
def test_idling_is_not_avoidable_in_a_concurrent_transaction_or_with_ddl(writers, sql):
    writers.plain.execute(sql)
    writers.plain.execute(COUNT)
    assert running_times(writers) == {"lock_held", "lock_idle"}


def test_a_wait_for_the_turn_is_counted_and_names_the_table(writers):
    start_turns(writers)
    holder, waiter = writers.begin(), writers.begin()
    holder.query(NEW)
    writers.send_to_wait(waiter, NEW)
    assert entry(writers)["turns"] == ["t"]
    assert running_times(writers) == {"lock_wait", "turn_wait"}
    holder.execute("ROLLBACK")
    rows_of(waiter)
    assert "turn_wait" not in running_times(writers)


@pytest.mark.slow
def test_a_busy_database_is_among_the_twenty_and_the_sum_has_all():
    names = [f"tenant{number}" for number in range(25)]
    with LocalCluster(1) as cluster, Client(cluster.addresses) as client:
        for name in names:
            with closing(connect(cluster.addresses, name)) as db:
                db.executescript("CREATE TABLE t (a)")
        client.drop_database(names.pop(0))
        with closing(connect(cluster.addresses, names[-1])) as db:

            def is_first():
                db.rollback()
                db.execute("INSERT INTO t VALUES (1)")
                return client.health(30).load.databases[0].name == names[-1]

            wait_until(is_first, 60)
        load = client.health(30).load
        assert len({each.name for each in load.databases}) == len(load.databases) == 20
        assert load.size == sum(client.databases().values())
        assert load.counters.commits == 26
