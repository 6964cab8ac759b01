"""Short statements run in the thread of the event loop; long ones must not hold it up."""

from __future__ import annotations

import time
from collections import Counter
from contextlib import suppress
from functools import partial
from pathlib import Path
from statistics import median

import pytest

from dqlite_dbapi.wire.constants import Request
from tests.support.processes import answers_during, wait_until_idle
from tests.support.raw import RawClient

pytestmark = pytest.mark.slow

ROWS = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x <= ?)"
FEW = 8


def test_statement_returns_correct_rows_whether_it_runs_briefly_or_long(raw):
    """It may begin in one thread and go on in another; the result is the same."""
    for rows in (3, 3, 3, 30_000, 3, 30_000):
        found = raw.query(f"{ROWS} SELECT x, hex(x) FROM c", rows)
        assert found == [(n, str(n).encode().hex().upper()) for n in range(1, rows + 2)]
        assert raw.query(f"{ROWS} SELECT count(*) FROM c", rows) == [(rows + 1,)]


@pytest.mark.release
@pytest.mark.parametrize(
    "sql",
    [
        f"{ROWS} SELECT count(*) FROM c",
        f"INSERT INTO t(a) {ROWS} SELECT x FROM c",
        "UPDATE t SET a = a + 1 WHERE id > ?",
        "SELECT length(hex(zeroblob(? * 100)))",
    ],
)
def test_long_statement_runs_and_other_clients_are_served_meanwhile(raw, connect, sql):
    raw.execute(f"INSERT INTO t(a) {ROWS} SELECT x FROM c", 300_000)
    for _ in range(3):
        raw.query(sql, 1)
    rows = 300_000 if "UPDATE" not in sql else 5
    for _ in range(3):
        assert (
            answers_during(lambda: raw.query(sql, rows), partial(connect().query, "SELECT 1")) > FEW
        )


SLOW = f"SELECT max(x) FROM ({ROWS.replace('?', '500000')} SELECT x FROM c)"
TRIGGER = f"TRIGGER slow AFTER INSERT ON main.t BEGIN INSERT INTO log {SLOW}; END"


def prepare_and_execute(client, sql):
    """The statement is never given back."""
    client.ask(Request.EXEC, 0, client.ask(Request.PREPARE, 0, sql).id, ())


def in_a_transaction(client, sql):
    client.execute("BEGIN")
    client.execute(sql)


@pytest.mark.release
@pytest.mark.parametrize(
    ("change", "sql"),
    [
        (RawClient.execute, f"CREATE TEMP {TRIGGER}"),
        (prepare_and_execute, f"CREATE {TRIGGER}"),
        (in_a_transaction, f"CREATE {TRIGGER}"),
    ],
    ids=["temporary", "prepared", "in a transaction"],
)
def test_statement_slowed_by_a_schema_change_does_not_block_other_clients(
    raw, connect, change, sql
):
    raw.execute("CREATE TABLE log (a)")
    insert = "INSERT INTO t(a) VALUES (1)"
    for _ in range(8):
        raw.execute(insert)
    change(raw, sql)
    assert answers_during(lambda: raw.execute(insert), partial(connect().query, "SELECT 1")) > FEW


@pytest.mark.release
def test_trigger_that_is_slow_for_some_rows_does_not_block_other_clients(raw, connect):
    insert = "INSERT INTO t(a) VALUES (?)"
    trigger = f"CREATE TRIGGER slow AFTER INSERT ON t WHEN new.a BEGIN {SLOW}; END"
    for change in "SELECT 1", trigger:
        raw.execute(change)
        for _ in range(8):
            raw.execute(insert, 0)
    ask = partial(connect().query, "SELECT 1")
    assert answers_during(lambda: raw.execute(insert, 1), ask) > FEW


@pytest.mark.release
def test_slow_vacuum_after_fast_ones_does_not_block_other_clients(raw, connect):
    for _ in range(8):
        raw.execute("VACUUM")
    raw.execute(f"INSERT INTO t(a) {ROWS} SELECT randomblob(3000) FROM c", 20_000)
    assert answers_during(lambda: raw.execute("VACUUM"), partial(connect().query, "SELECT 1")) > FEW


def make_tables(client):
    """Make 1000."""
    client.execute("BEGIN")
    text = ";".join(
        f"CREATE TABLE t{n} (a INTEGER PRIMARY KEY, b, UNIQUE (b))" for n in range(1000)
    )
    assert client.execute_many(0, text).done > 1
    client.execute("COMMIT")


def worked_in_all(pid):
    """Seconds of processor time of a process, by its own clock, which is finer than /proc."""
    return time.clock_gettime(~pid << 3 | 2)


def test_a_large_schema_is_read_in_another_thread(raw, connect, victim, database):
    make_tables(raw)
    pid = victim.cluster.members[0].pid

    def worked():
        """Seconds of processor time: of each thread that is there, and of all that ever were."""
        each = Counter()
        for one in Path(f"/proc/{pid}/task").iterdir():
            with suppress(FileNotFoundError, ProcessLookupError):
                each[one.name] = int((one / "schedstat").read_text().split()[0]) / 1e9
        each["all"] = worked_in_all(pid)
        return each

    def spent(work):
        before = worked()
        work()
        return worked() - before

    wait_until_idle([pid])  # other threads follow the log, and write a base
    # No statement, which the loop may leave to the pool.
    by_calls = spent(lambda: [raw.ask(Request.LEADER, 0) for _ in range(4000)])
    loop = max(by_calls.keys() - {"all"}, key=by_calls.__getitem__)
    clients = []

    def usual(work):
        """The sum of ten calls without the loop's longest: one stall can outweigh all the rest."""
        each = [spent(partial(work, number)) for number in range(10)]
        return sum(sorted(each, key=lambda one: one[loop])[:-1], Counter())

    by_opening = usual(lambda _: clients.append(connect()))
    by_reading = usual(lambda number: clients[number].query("SELECT b FROM t1"))
    raw.execute("CREATE TABLE another (a)")
    by_change = usual(lambda number: clients[number].query("SELECT a FROM another"))
    by_copies = usual(lambda _: raw.read_copy(database, "SELECT b FROM t1", kind=Request.LONG_READ))
    assert by_copies[loop] < by_reading["all"] / 2  # they open the database as a follower does
    assert by_opening[loop] < by_reading["all"] / 2
    for found in by_reading, by_change:
        assert found[loop] < found["all"] / 2


@pytest.mark.release
def test_member_stays_responsive_while_many_clients_read_a_large_schema(raw, connect):
    make_tables(raw)
    clients = [connect() for _ in range(60)]
    raw.query("SELECT 1")  # now it has the schema

    def read_or_leave():
        for client in clients:
            client.send(Request.QUERY_SQL, 0, "SELECT b FROM t1", ())
        for client in clients[::2]:
            client.close()
        for client in clients[1::2]:
            client.read()

    assert answers_during(read_or_leave, partial(raw.query, "SELECT 1")) > len(clients)


def test_after_a_change_the_schema_is_read_once(raw, connect, victim):
    """And not for each statement that a connection keeps."""
    make_tables(raw)
    pid = victim.cluster.members[0].pid
    statements = [f"SELECT b FROM t{n % 10} WHERE a = {n}" for n in range(40)]

    def work_for(client, texts=statements):
        before = worked_in_all(pid)
        for sql in texts:
            client.query(sql)
        return worked_in_all(pid) - before

    def after_a_change(number):
        usual = [work_for(raw) for _ in range(8)][-1]
        reading = work_for(connect(), statements[:1])
        raw.execute(f"CREATE TABLE another{number} (a)")
        return work_for(raw) / (reading + usual)

    assert median(map(after_a_change, range(3))) < 10  # the member does other work at times
