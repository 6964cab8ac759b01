"""Keys and times follow the order of commits where transactions depend on each other."""

from __future__ import annotations

import pytest

from tests.support.parking import ADD, BEGIN, CONFLICT, COUNT, code_of, rows_of
from tests.support.waiting import wait_until

pytestmark = pytest.mark.sanitizer

PAY = "INSERT INTO t (v) VALUES (? + (SELECT v FROM t ORDER BY id DESC LIMIT 1))"
FIRST, SECOND = "INSERT INTO t (v) VALUES (1)", "INSERT INTO t (v) VALUES (2)"
SCAN, NOTHING = "SELECT count(*) FROM t WHERE v > 5", "SELECT 1"
STAMP = "UPDATE counter SET n = julianday()"


def test_running_balance_includes_all_concurrent_payments(writers):
    writers.plain.execute(ADD, 100)
    a, b = writers.begin(), writers.begin()
    a.execute(PAY, 10)
    writers.send_to_wait(b, PAY, 20)
    a.execute("COMMIT")
    rows_of(b)
    b.execute("COMMIT")
    assert a.query("SELECT * FROM t ORDER BY id") == [(1, 100), (2, 110), (3, 130)]


def test_rows_that_count_their_predecessors_get_distinct_numbers(writers):
    count = "SELECT count(*) FROM t WHERE id < ?"
    a, b = writers.begin(), writers.begin()
    first, second = a.execute(FIRST).last_insert_id, b.execute(SECOND).last_insert_id
    writers.send_to_wait(b, count, second)
    assert a.query(count, first) == [(0,)]
    a.execute("COMMIT")
    assert rows_of(b) == [(1,)]
    b.execute("COMMIT")


def test_transaction_with_the_lower_key_commits_first_when_both_update_a_row(writers):
    a, b = writers.begin(), writers.begin()
    for client, sql in ((a, FIRST), (b, SECOND), (b, COUNT), (a, COUNT)):
        client.execute(sql)
    writers.send_to_wait(b, "COMMIT")
    a.execute("COMMIT")
    rows_of(b)
    assert a.query("SELECT n FROM counter") == [(2,)]


@pytest.mark.parametrize("begin", ["BEGIN", "BEGIN IMMEDIATE", BEGIN])
@pytest.mark.parametrize(
    ("before", "other", "after"),
    [
        (COUNT, COUNT, NOTHING),
        (NOTHING, COUNT, COUNT),
        (NOTHING, COUNT, f"PRAGMA foreign_keys; {COUNT}"),
        (SCAN, NOTHING, NOTHING),
        (NOTHING, NOTHING, SCAN),
        (NOTHING, SCAN, NOTHING),
        (NOTHING, NOTHING, "SELECT v FROM t WHERE id = 2"),
        (NOTHING, "SELECT v FROM t WHERE id = 1", NOTHING),
        (NOTHING, "INSERT INTO other VALUES (1)", "SELECT * FROM other"),
    ],
)
def test_transaction_conflicts_if_a_dependent_one_commits_a_higher_key_first(
    writers, begin, before, other, after
):
    a = writers.begin()
    a.execute(f"{before}; {FIRST}")
    writers.plain.execute(f"{begin}; {other}; {SECOND}; COMMIT")
    if after != NOTHING:
        a.execute(after)
    assert code_of(a, "COMMIT") == CONFLICT
    assert writers.plain.query("SELECT v FROM t") == [(2,)]


@pytest.mark.parametrize(
    "value",
    [
        "CASE WHEN 'x' IN (SELECT who FROM u) THEN 1 END",
        "CASE WHEN 'x' NOT IN (SELECT who FROM u) THEN 1 END",
        "'x' IN (SELECT who FROM u)",
        "(SELECT count(*) FROM words)",
    ],
)
def test_read_that_does_not_scan_the_table_still_causes_an_order_conflict(writers, value):
    writers.plain.execute(
        "CREATE TABLE u (who TEXT NOT NULL, v); CREATE INDEX i ON u (who);"
        "CREATE VIRTUAL TABLE words USING fts5 (who);"
        "CREATE TRIGGER g AFTER INSERT ON u BEGIN INSERT INTO words VALUES (new.who); END"
    )
    a = writers.begin()
    for client in (a, writers.plain):
        client.execute(f"INSERT INTO u VALUES ('x', {value})")
    assert code_of(a, "COMMIT") == CONFLICT


@pytest.mark.parametrize("when", ["", "DEFERRABLE INITIALLY DEFERRED"])
def test_foreign_key_check_causes_no_order_conflict(writers, when):
    writers.plain.execute(f"CREATE TABLE child (v REFERENCES t (v) {when})")
    a = writers.begin()
    a.execute(f"{FIRST}; INSERT INTO child VALUES (1)")
    writers.plain.execute(f"BEGIN; {SECOND}; INSERT INTO child VALUES (2); COMMIT")
    a.execute("COMMIT")
    assert a.query("SELECT v FROM child") == [(1,), (2,)]


def test_an_ordinary_select_without_tables_begins_no_snapshot(writers):
    a = writers.begin()
    a.execute(FIRST)
    writers.plain.execute("BEGIN; SAVEPOINT s; SELECT datetime()")
    a.execute("COMMIT")
    assert writers.plain.execute(COUNT).rows_affected == 1


def test_write_of_too_many_rows_to_track_conflicts_with_the_whole_table(writers):
    rows = "WITH n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 9000)"
    writers.plain.execute(f"{rows} INSERT INTO other SELECT i FROM n")
    a = writers.begin()
    a.execute(f"UPDATE other SET n = 0 WHERE rowid = 9000; {FIRST}")
    writers.plain.execute(f"BEGIN; UPDATE other SET n = 1; {SECOND}; COMMIT")
    assert code_of(a, "COMMIT") == CONFLICT


def test_independent_inserts_commit_in_any_order(writers):
    writers.plain.execute(
        "CREATE TABLE child (t REFERENCES t DEFERRABLE INITIALLY DEFERRED);"
        "INSERT INTO t (v) VALUES (0)"
    )
    a = writers.begin()
    key = a.execute(FIRST).last_insert_id
    writers.plain.execute(f"BEGIN; {SECOND}; INSERT INTO child VALUES (3); COMMIT; {COUNT}")
    a.execute("INSERT INTO child VALUES (?)", key)
    a.execute("UPDATE t SET v = ? WHERE id = ?", 99, key)
    assert [a.query("SELECT v FROM t WHERE id = ?", each) for each in (1, key)] == [[(0,)], [(99,)]]
    a.execute(f"{COUNT}; COMMIT")


@pytest.mark.parametrize("order", ["id", "rowid"])
def test_hidden_rowid_causes_an_order_conflict_only_if_a_statement_uses_it(writers, order):
    writers.plain.execute("CREATE TABLE u (id TEXT PRIMARY KEY)")
    a = writers.begin()
    a.execute(f"INSERT INTO u VALUES ('a'); SELECT id FROM u WHERE id < 'b' ORDER BY {order}")
    writers.plain.execute("INSERT INTO u VALUES ('b')")
    if order == "rowid":
        assert code_of(a, "COMMIT") == CONFLICT
    else:
        a.execute("COMMIT")


def stamp_later(writers, sql):
    now = writers.plain.query("SELECT julianday()")
    wait_until(lambda: writers.plain.query("SELECT julianday()") > now)
    return writers.plain.query(f"{sql} RETURNING n")


def test_timestamp_of_a_row_never_goes_backwards(writers):
    a = writers.begin()
    a.execute(STAMP)
    earlier = stamp_later(writers, STAMP)
    a.execute("COMMIT")
    assert a.query("SELECT n FROM counter") >= earlier


def test_timestamp_returned_to_the_client_is_preserved_or_causes_a_conflict(writers):
    a = writers.begin()
    told = a.query(f"{STAMP} RETURNING n")
    stamp_later(writers, "INSERT INTO other VALUES (julianday())")
    assert a.query("SELECT n FROM counter") == told
    stamp_later(writers, STAMP)
    assert code_of(a, "COMMIT") == CONFLICT
