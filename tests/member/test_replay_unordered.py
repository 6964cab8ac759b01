"""Others may overtake an unordered transaction's keys and times, unless it holds a shared row."""

from __future__ import annotations

import pytest

from tests.member.test_replay_order import FIRST, PAY, SCAN, SECOND, STAMP, stamp_later
from tests.member.test_replay_turns import NEW, assert_side_by_side, start_turns
from tests.support.parking import ADD, BEGIN, CONFLICT, COUNT, Writers, code_of, rows_of
from tests.support.raw import RawClient

pytestmark = pytest.mark.sanitizer

UNORDERED = f"{BEGIN} /*unordered*/ TRANSACTION"


def unordered(writers: Writers, **options: int) -> RawClient:
    client = writers.open(**options)
    client.execute(UNORDERED)
    return client


@pytest.mark.parametrize("begin", ["BEGIN", BEGIN, UNORDERED])
@pytest.mark.parametrize("dependent", [COUNT, SCAN])
def test_transaction_with_the_higher_key_may_commit_first(writers, begin, dependent):
    a = unordered(writers)
    a.execute(FIRST)
    for sql in (begin, SECOND, dependent, "COMMIT"):
        writers.plain.query(sql)
    a.execute(f"{dependent}; COMMIT")
    assert a.query("SELECT * FROM t") == [(1, 1), (2, 2)]


def test_transaction_with_the_later_timestamp_may_commit_first(writers):
    stamp = "INSERT INTO other VALUES (julianday())"
    a = unordered(writers)
    earlier = a.query(f"{stamp} RETURNING n")
    writers.plain.execute(f"BEGIN; {COUNT}")
    later = stamp_later(writers, stamp)
    writers.plain.execute("COMMIT")
    a.execute(f"{COUNT}; COMMIT")
    assert a.query("SELECT n FROM other") == earlier + later


def test_writer_with_the_lower_key_waits_for_a_row_held_by_one_with_a_higher_key(writers):
    a, b = unordered(writers), unordered(writers)
    a.execute(FIRST)
    b.execute(f"{SECOND}; {COUNT}")
    writers.send_to_wait(a, f"{COUNT} RETURNING n")
    b.execute("COMMIT")
    assert rows_of(a) == [(2,)]
    a.execute("COMMIT")


def test_a_changed_result_is_a_conflict(writers):
    a = unordered(writers)
    a.execute(FIRST)
    a.query("SELECT count(*) FROM t")
    unordered(writers).execute(f"{SECOND}; COMMIT")
    assert code_of(a, "COMMIT") == CONFLICT


def test_an_update_of_a_shared_row_keeps_a_running_balance_right(writers):
    writers.plain.execute(ADD, 100)
    a, b = unordered(writers), unordered(writers)
    a.execute(COUNT)
    writers.send_to_wait(b, COUNT)
    a.execute(f"{PAY}; COMMIT", 10)
    rows_of(b)
    b.execute(f"{PAY}; COMMIT", 20)
    assert a.query("SELECT * FROM t ORDER BY id") == [(1, 100), (2, 110), (3, 130)]


@pytest.mark.parametrize("begin", ["BEGIN", UNORDERED, "CREATE TEMP TABLE own (n); BEGIN"])
def test_shared_row_enforces_key_order_even_if_the_other_writer_does_not_wait(writers, begin):
    a, b = unordered(writers), writers.open(patience=1000)
    a.execute(f"{COUNT}; {FIRST}")
    writers.park()
    for sql in (begin, COUNT, SECOND, "COMMIT"):
        b.execute(sql)
    assert code_of(a, "COMMIT") == CONFLICT
    assert_side_by_side(writers, NEW)


@pytest.mark.parametrize(
    ("lock", "end"),
    [
        (["BEGIN IMMEDIATE", "SELECT n FROM counter"], ["COMMIT"]),
        (["BEGIN IMMEDIATE", "SELECT n FROM counter WHERE rowid = 1"], ["COMMIT"]),
        ([COUNT], []),
    ],
    ids=["for update", "for update by key", "autocommit"],
)
def test_stale_balance_conflicts_however_the_other_writer_locks_the_shared_row(writers, lock, end):
    writers.plain.execute(ADD, 100)
    a = unordered(writers)
    a.execute(f"{COUNT}; {PAY}", 10)
    for sql in (*lock, PAY.replace("?", "20"), *end):
        writers.plain.query(sql)
    assert code_of(a, "COMMIT") == CONFLICT


def test_an_upsert_that_creates_the_shared_row_orders_keys(writers):
    writers.plain.execute("CREATE TABLE account (name UNIQUE, n)")
    upsert = "INSERT INTO account VALUES ('a', 1) ON CONFLICT DO UPDATE SET n = n + 1"
    a = unordered(writers)
    a.execute(f"{upsert}; {FIRST}")
    writers.plain.execute(f"BEGIN; {upsert}; {SECOND}; COMMIT")
    assert code_of(a, "COMMIT") == CONFLICT


def test_shared_row_enforces_key_order_even_with_too_many_rows_to_track(writers):
    rows = "WITH n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 9000)"
    writers.plain.execute(f"{rows} INSERT INTO other SELECT i FROM n")
    a = unordered(writers)
    a.execute(f"UPDATE other SET n = 0 WHERE rowid = 9000; {FIRST}")
    writers.plain.execute(f"BEGIN; UPDATE other SET n = 1; {SECOND}; COMMIT")
    assert code_of(a, "COMMIT") == CONFLICT


def test_full_text_search_causes_no_key_order_conflict(writers):
    writers.plain.execute("CREATE VIRTUAL TABLE words USING fts5 (body)")
    a = unordered(writers)
    a.execute(f"{COUNT}; {FIRST}")
    unordered(writers).execute(f"SELECT * FROM words('tea'); {SECOND}; COMMIT")
    a.execute("COMMIT")


def test_timestamp_of_a_row_never_goes_backwards(writers):
    a = unordered(writers)
    a.execute(STAMP)
    earlier = stamp_later(writers, STAMP)
    a.execute("COMMIT")
    assert a.query("SELECT n FROM counter") >= earlier


def test_deadlock_does_not_serialize_writers(writers):
    a, b = unordered(writers), unordered(writers)
    a.execute(FIRST)
    b.execute(SECOND)
    writers.send_to_wait(a, SECOND)
    assert code_of(b, FIRST) == CONFLICT
    rows_of(a)
    a.execute("COMMIT")
    assert_side_by_side(writers, NEW)


def test_unordered_transaction_waits_for_an_ordered_one_with_a_lower_key(writers):
    writers.plain.execute(ADD, 100)
    a, b = unordered(writers), unordered(writers)
    a.execute(f"COMMIT; {BEGIN}")  # the flag ends with its transaction
    a.execute(PAY, 10)
    writers.send_to_wait(b, PAY, 20)
    a.execute("COMMIT")
    rows_of(b)
    assert b.query("SELECT max(v) FROM t") == [(130,)]


def test_unordered_transaction_also_waits_for_a_serialized_table(writers):
    start_turns(writers)
    holder, other = writers.begin(), unordered(writers)
    holder.query(NEW)
    writers.send_to_wait(other, NEW)
    holder.execute("COMMIT")
    assert rows_of(other) == [(5,)]
