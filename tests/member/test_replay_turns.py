"""After a conflict over keys, the writers of its tables take turns (replay/order.c)."""

from __future__ import annotations

import time

import pytest

from tests.support.parking import ADD, BEGIN, BUSY, CONFLICT, COUNT, Writers, code_of, rows_of
from tests.support.raw import Refused

pytestmark = pytest.mark.sanitizer

NEW = "INSERT INTO t (v) VALUES (NULL) RETURNING id"
OTHER = "INSERT INTO other VALUES (1)"
SCAN = "SELECT count(*) FROM t WHERE v > 99"
LONGER_THAN_TURNS = 11  # seconds


def start_turns(writers: Writers) -> None:
    """Let two writers of `t` deadlock over keys. One commits the keys 1 and 3."""
    a, b = writers.begin(), writers.begin()
    for client in (a, b, a):
        client.query(NEW)
    writers.send_to_wait(a, SCAN)
    assert code_of(b, SCAN) == CONFLICT
    rows_of(a)
    a.execute("COMMIT")


def assert_side_by_side(writers: Writers, sql: str) -> None:
    clients = [writers.begin(), writers.begin()]
    for statement in (sql, "COMMIT"):
        for client in clients:
            client.query(statement)


def test_writers_of_a_serialized_table_run_in_arrival_order(writers):
    start_turns(writers)
    first, *others = (writers.begin() for _ in range(4))
    first.query(NEW)
    for client in others:
        writers.send_to_wait(client, NEW)
    first.execute("ROLLBACK")
    for key, client in zip((4, 6, 8), others, strict=True):
        assert rows_of(client) + client.query(NEW) == [(key,), (key + 1,)]
        client.query(SCAN)
        client.execute("COMMIT")


def test_serializing_one_table_blocks_no_readers_or_writers_of_other_tables(writers):
    start_turns(writers)
    holder = writers.begin()
    holder.query(NEW)
    assert_side_by_side(writers, SCAN)
    assert_side_by_side(writers, OTHER)
    with Writers(writers.address, f"{writers.database}-2") as elsewhere:
        assert_side_by_side(elsewhere, NEW)
    holder.execute("COMMIT")


def test_writes_to_the_transaction_token_table_are_not_serialized(writers):
    token = "INSERT INTO dqlite_transactions VALUES (random())"
    writers.plain.execute("CREATE TABLE dqlite_transactions (token PRIMARY KEY)")
    start_turns(writers)
    writers.begin().execute(f"{ADD}; {token}", 1)
    assert_side_by_side(writers, token)


@pytest.mark.parametrize(
    ("begin", "sql"), [("SELECT 1", NEW), ("BEGIN", NEW), (BEGIN, "DELETE FROM t"), (BEGIN, COUNT)]
)
def test_ordinary_inserts_and_triggers_also_wait_for_a_serialized_table(writers, begin, sql):
    start_turns(writers)
    writers.plain.execute("CREATE TRIGGER g AFTER UPDATE ON counter BEGIN DELETE FROM t; END")
    holder, other = writers.begin(), writers.open()
    holder.query(NEW)
    other.execute(begin)
    writers.send_to_wait(other, sql)
    assert holder.query("SELECT id FROM t ORDER BY id") == [(1,), (3,), (4,)]
    holder.execute("COMMIT")
    rows_of(other)


def test_waiting_for_a_serialized_table_times_out_as_busy(writers):
    start_turns(writers)
    holder, hasty = writers.begin(), writers.begin(patience=100)
    holder.execute(ADD, 1)
    assert code_of(hasty, ADD, 2) == BUSY
    holder.execute("COMMIT")
    hasty.execute(f"{ADD}; COMMIT", 3)
    assert holder.query("SELECT v FROM t WHERE v ORDER BY id") == [(1,), (3,)]


def test_turn_passes_on_when_its_holder_and_a_waiter_disconnect(writers):
    start_turns(writers)
    holder, second, third = (writers.begin() for _ in range(3))
    holder.query(NEW)
    for client in (second, third):
        writers.send_to_wait(client, NEW)
    second.close()
    holder.close()
    assert rows_of(third) == [(4,)]


def test_the_holder_of_the_turn_survives_a_deadlock(writers):
    start_turns(writers)
    holder, other = writers.begin(), writers.begin()
    holder.query(NEW)
    other.execute(COUNT)
    writers.send_to_wait(other, NEW)
    holder.execute(COUNT)
    with pytest.raises(Refused, match="deadlock"):
        rows_of(other)
    holder.execute("COMMIT")


def test_serialization_does_not_spread_to_other_tables_of_an_independent_writer(writers):
    start_turns(writers)
    client = writers.begin()
    for sql in (OTHER, NEW, "COMMIT"):
        client.query(sql)
    assert_side_by_side(writers, OTHER)


def test_begin_immediate_writer_makes_only_the_first_turn_holder_conflict(writers):
    start_turns(writers)
    first, second = writers.begin(), writers.begin()
    first.query(NEW)
    first.query(SCAN)
    for sql in ("BEGIN IMMEDIATE", NEW, "COMMIT"):
        writers.plain.query(sql)
    assert code_of(first, "COMMIT") == CONFLICT
    second.query(NEW)
    writers.assert_locked()
    second.execute("COMMIT")


def test_read_conflict_does_not_serialize_writers(writers):
    a = writers.begin()
    a.query(NEW)
    a.query("SELECT n FROM counter")
    writers.plain.execute(COUNT)
    assert code_of(a, "COMMIT") == CONFLICT
    assert_side_by_side(writers, NEW)


def test_row_deadlock_does_not_serialize_writers(writers):
    writers.plain.execute("INSERT INTO t (id) VALUES (1), (2)")
    first, second = (f"UPDATE t SET v = id WHERE id = {n}" for n in (1, 2))
    a, b = writers.begin(), writers.begin()
    a.execute(first)
    b.execute(second)
    writers.send_to_wait(a, second)
    assert code_of(b, first) == CONFLICT
    rows_of(a)
    a.execute("COMMIT")
    assert_side_by_side(writers, NEW)


def test_conflict_after_a_timed_out_wait_does_not_serialize_writers(writers):
    slow, hasty = writers.begin(), writers.begin(patience=400)
    for client in (slow, hasty):
        client.execute(COUNT)
        client.query(NEW)
    hasty.execute("COMMIT")
    assert code_of(slow, "COMMIT") == CONFLICT
    assert_side_by_side(writers, NEW)


@pytest.mark.parametrize("key", ["id TEXT PRIMARY KEY", "id INTEGER PRIMARY KEY"])
def test_inserts_with_explicit_keys_are_not_serialized(writers, key):
    writers.plain.execute(f"CREATE TABLE u ({key}, who)")
    clients = [writers.begin(), writers.begin()]
    for n in range(6):
        client = clients[n % 2]
        client.execute("INSERT INTO u VALUES (?, ?)", n, n % 2)
        assert client.query("SELECT count(*) FROM u WHERE who = ?", n % 2) == [(n // 2 + 1,)]
    for client in clients:
        client.execute("COMMIT")


@pytest.mark.release
@pytest.mark.parametrize("dependent", [SCAN, COUNT])
def test_writers_stay_serialized_only_while_they_depend_on_each_other(writers, dependent):
    start_turns(writers)
    a, b = writers.begin(), writers.open()
    a.query(NEW)
    end = time.monotonic() + LONGER_THAN_TURNS
    while time.monotonic() < end:
        b.execute(BEGIN)
        writers.send_to_wait(b, NEW)
        a.query(dependent)
        a.execute("COMMIT")
        rows_of(b)
        a, b = b, a
    a.execute("COMMIT")
    while time.monotonic() < end + LONGER_THAN_TURNS:
        for sql in (BEGIN, NEW, NEW, "COMMIT"):
            a.query(sql)
        time.sleep(0.05)
    assert_side_by_side(writers, NEW)


def test_table_serialization_is_reported_only_for_its_own_database(writers):
    start_turns(writers)
    writers.begin().query(NEW)
    names = (writers.database, "another", None)
    assert [writers.ask_member("SELECT dqlite_turns(?)", name) for name in names] == [1, 0, 0]
