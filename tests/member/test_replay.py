"""An idle concurrent transaction gives the write lock up, and is replayed later."""

from __future__ import annotations

import json

import pytest

from dqlite_dbapi.wire import responses
from dqlite_dbapi.wire.constants import LockOperation, Request
from tests.support.parking import ADD, BEGIN, BUSY, CONFLICT, COUNT, ENDED, code_of
from tests.support.raw import Refused
from tests.support.waiting import wait_until

pytestmark = pytest.mark.sanitizer

ALL, COUNTER = "SELECT * FROM t ORDER BY id", "SELECT n FROM counter"
OFTEN = 12  # statements run in the event loop after five uses


@pytest.fixture
def db(writers):
    return writers


def test_interleaved_counter_increments_commit_without_a_conflict(db):
    a = db.open()
    for _ in range(OFTEN):
        a.execute(BEGIN)
        for client in (a, db.plain, a, db.plain):
            client.execute(COUNT)
        a.execute("COMMIT")
    assert a.query(COUNTER) == [(4 * OFTEN,)]


def test_parked_transaction_sees_its_own_rows_and_others_do_not(db):
    a = db.begin()
    a.execute(ADD, "x")
    db.park()
    assert (db.plain.query(ALL), a.query(ALL)) == ([], [(1, "x")])
    db.park()
    a.execute("COMMIT")
    assert db.plain.query(ALL) == [(1, "x")]


def test_after_a_conflict_only_rollback_works(db):
    a = db.begin()
    a.execute("SAVEPOINT s")
    a.query(COUNT + " RETURNING n")
    db.plain.execute(COUNT)
    with pytest.raises(Refused) as caught:
        a.execute("COMMIT")
    assert caught.value.code == CONFLICT
    assert caught.value.args[1].endswith(f"has changed the result of: {COUNT} RETURNING n")
    for sql in ("COMMIT", COUNT, ALL, "ROLLBACK TO s", "RELEASE s", "BEGIN IMMEDIATE"):
        assert code_of(a, sql) == CONFLICT
    assert code_of(a, "BEGIN") == 1
    a.execute("ROLLBACK")
    assert a.query(COUNTER) == [(1,)]


@pytest.mark.parametrize(
    ("mine", "other"),
    [
        ("INSERT INTO t (v) VALUES (5)", "INSERT INTO t (v) VALUES (5)"),
        ("INSERT OR ROLLBACK INTO t (v) VALUES (5)", "INSERT INTO t (v) VALUES (5)"),
        ("INSERT INTO u (t) VALUES (1)", "DELETE FROM t"),
        ("DELETE FROM t", "INSERT INTO u (t) VALUES (1)"),
        ("REPLACE INTO t (v) VALUES (5)", "BEGIN IMMEDIATE; INSERT INTO t SELECT NULL, 6; END"),
        ("UPDATE t SET v = 2 WHERE v = 1", "UPDATE t SET v = 3 WHERE v = 1"),
        ("SELECT v FROM t", "UPDATE t SET v = 1.0"),
        ("SELECT v FROM t", "UPDATE t SET v = zeroblob(3000000)"),
        ("SELECT 1 FROM t WHERE v > 5", "INSERT INTO t (v) VALUES (6)"),
        ("SELECT * FROM t", "ALTER TABLE t RENAME v TO w"),
        ("INSERT INTO u (t) VALUES (1)", "DROP TABLE u"),
    ],
)
def test_different_result_on_replay_is_a_conflict(db, mine, other):
    db.plain.execute("CREATE TABLE u (t REFERENCES t); INSERT INTO t VALUES (1, 1)")
    a = db.open()
    for _ in range(OFTEN):
        a.execute(f"{BEGIN}; {COUNT}; {mine}; ROLLBACK")
    a.execute(f"{BEGIN}; {COUNT}; {mine}")
    db.plain.execute(other)
    assert code_of(a, "COMMIT") == CONFLICT
    a.execute("ROLLBACK")
    assert a.query(COUNTER) == [(0,)]


@pytest.mark.parametrize("other", ["ALTER TABLE t ADD w", "ANALYZE", "CREATE INDEX i ON t (v)"])
def test_concurrent_schema_change_alone_is_not_a_conflict(db, other):
    a = db.begin()
    a.execute(ADD, 1)
    db.plain.execute(other)
    a.execute("COMMIT")
    assert db.plain.query("SELECT id, v FROM t") == [(1, 1)]


def test_compile_error_that_disappears_on_replay_is_a_conflict(db):
    a = db.begin()
    a.execute(COUNT)
    db.park()
    assert code_of(a, "INSERT INTO u VALUES (1)") == 1
    db.plain.execute("CREATE TABLE u (v)")
    assert code_of(a, "COMMIT") == CONFLICT


@pytest.mark.parametrize("is_parked", [False, True])
def test_transaction_keeps_the_write_lock_after_a_compile_error(db, is_parked):
    a = db.begin()
    a.execute(COUNT)
    if is_parked:
        db.park()
    assert code_of(a, "INSERT INTO u VALUES (1)") == 1
    a.execute(COUNT)
    db.assert_locked()
    a.execute("COMMIT")
    assert a.query(COUNTER) == [(2,)]


def test_replay_preserves_random_values_and_timestamps(db):
    a, now = db.begin(), "SELECT julianday()"
    told = a.query(
        "INSERT INTO t (v) VALUES (random()), (randomblob(8)), (julianday()) RETURNING *"
    )
    wait_until(lambda: db.plain.query(now)[0][0] > told[2][1])
    db.park()
    assert a.query(now)[0][0] > told[2][1]
    a.execute("COMMIT")
    assert db.plain.query(ALL) == told


def test_replay_preserves_parameters_of_all_types(db):
    values = [None, -(2**63), 0.1, "", "é" * 9, b"\0", b"\0\1\2"]
    a = db.begin()
    for value in values:
        a.execute(ADD, value)
    a.execute_many(2, "INSERT INTO t (id, v) VALUES (?, ?)", None, "one", 20, b"two")
    a.execute_many(0, "INSERT INTO t (v) VALUES (3); INSERT INTO t (v) VALUES (4)")
    db.plain.execute(ADD, "other")
    a.execute("COMMIT")
    rest = [(8, "one"), (20, b"two"), (21, 3), (22, 4), (23, "other")]
    assert db.plain.query(ALL) == [*enumerate(values, 1), *rest]


def test_savepoints_and_errors_are_replayed(db):
    a = db.begin()
    for sql in ("INSERT INTO t (v) VALUES (1)", "SAVEPOINT s", "INSERT INTO t (v) VALUES (2)"):
        a.execute(sql)
        db.park()
    assert code_of(a, ADD, 1) == 2067
    for sql in ("ROLLBACK TO s", "RELEASE s", "COMMIT"):
        db.park()
        a.execute(sql)
    assert db.plain.query(ALL) == [(1, 1)]


def test_a_deferred_foreign_key_is_checked_at_the_commit(db):
    db.plain.execute("CREATE TABLE u (t REFERENCES t DEFERRABLE INITIALLY DEFERRED)")
    a = db.begin()
    a.execute("INSERT INTO u VALUES (1)")
    db.park()
    assert code_of(a, "COMMIT") == 787
    a.execute(ADD, 1)
    a.execute("COMMIT")


def test_pragma_affects_later_statements_but_not_replayed_ones(db):
    db.plain.execute("CREATE TABLE u (t REFERENCES t); INSERT INTO t VALUES (1, 'A'), (2, 'a')")
    a = db.begin()
    assert a.execute("DELETE FROM t WHERE v LIKE 'a'").rows_affected == 2
    db.park()
    a.execute("PRAGMA case_sensitive_like = ON")
    a.execute(f"COMMIT; {BEGIN}; {COUNT}")
    db.park()
    a.execute("PRAGMA defer_foreign_keys = ON")
    a.execute("INSERT INTO u VALUES (7); INSERT INTO t VALUES (7, 7); COMMIT")


def test_replay_does_not_affect_change_counts_or_last_insert_rowid(db):
    a = db.begin()
    a.execute("INSERT INTO t (v) VALUES (1), (2)")
    db.park()
    a.execute("UPDATE counter SET n = last_insert_rowid()")
    db.park()
    assert a.query("SELECT changes(), total_changes(), last_insert_rowid()") == [(1, 3, 2)]
    assert a.query(COUNTER) == [(2,)]


def test_full_text_index_stays_consistent_after_a_replay(db):
    db.plain.execute(
        "CREATE VIRTUAL TABLE words USING fts5 (v); CREATE TRIGGER added AFTER INSERT ON t"
        " BEGIN INSERT INTO words (rowid, v) VALUES (new.id, new.v); END"
    )
    a, search = db.begin(), "SELECT rowid FROM words WHERE words MATCH ? ORDER BY 1"
    a.execute("INSERT INTO t VALUES (1, 'red fox')")  # an automatic key would be overtaken
    assert a.query(search, "fox") == [(1,)]
    db.plain.execute(ADD, "red hen")
    a.execute("COMMIT")
    assert a.query(search, "red") == [(1,), (2,)]
    a.execute("INSERT INTO words (words) VALUES ('integrity-check')")


@pytest.mark.parametrize(("read", "fails"), [(ALL, False), (COUNTER, True)])
def test_read_before_the_first_write_conflicts_only_if_its_result_has_changed(db, read, fails):
    a = db.begin()
    a.query(read)
    db.plain.execute(COUNT)
    if fails:
        assert code_of(a, ADD, 1) == CONFLICT
    else:
        a.execute(ADD, 1)
        a.execute("COMMIT")


def test_a_transaction_that_only_reads_takes_no_lock(db):
    a = db.begin()
    assert a.query(COUNTER) == [(0,)]
    db.plain.execute(f"{COUNT}; BEGIN IMMEDIATE")
    assert a.query(COUNTER) == [(0,)]
    a.execute("COMMIT")


def test_a_long_result_is_replayed(db):
    db.plain.execute(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 100)"
        " INSERT INTO t SELECT i, randomblob(iif(i = 90, 70000, 900)) FROM n"
    )
    a = db.open()
    for _ in range(OFTEN):  # the event loop meets the large value, and begins again elsewhere
        a.execute(f"{BEGIN}; {COUNT}")
        assert len(a.query("SELECT v FROM t WHERE id > 80")) == 20
        db.park()
        a.execute("COMMIT")
    assert a.query(COUNTER) == [(OFTEN,)]


@pytest.mark.parametrize("is_changed", [False, True])
def test_replay_detects_a_changed_result_of_any_size(db, is_changed):
    db.plain.execute("INSERT INTO t VALUES (1, printf('%.*c', 400000, 'x') || 'a')")
    a = db.begin()
    a.execute(COUNT)
    a.query(ALL)
    db.plain.execute("UPDATE t SET v = replace(v, 'a', ?)", "A" if is_changed else "a")
    if is_changed:
        assert code_of(a, "COMMIT") == CONFLICT
    else:
        a.execute("COMMIT")


def test_reading_many_pages_does_not_prevent_parking_a_transaction(db):
    db.plain.execute("INSERT INTO other VALUES (zeroblob(6000000))")
    a = db.open()
    a.execute(f"PRAGMA cache_size = -64000; PRAGMA quick_check; {BEGIN}; {COUNT}")
    db.plain.execute(COUNT)
    a.execute("COMMIT")
    assert a.query(COUNTER) == [(2,)]


# -- waiting


def test_parked_transaction_gets_busy_while_another_holds_the_write_lock(db):
    a = db.begin(patience=50)
    a.execute(COUNT)
    db.plain.execute("BEGIN IMMEDIATE")
    assert [code_of(a, sql) for sql in (COUNTER, "COMMIT", "BEGIN")] == [BUSY, BUSY, 1]
    db.plain.execute("COMMIT")
    a.execute("COMMIT")
    assert a.query(COUNTER) == [(1,)]


def test_lock_wait_of_a_parked_transaction_is_listed_and_can_be_cancelled(db):
    a = db.open()
    ((session,),) = a.query("SELECT dqlite_session()")
    a.execute(f"{BEGIN}; {COUNT}")
    db.plain.execute("BEGIN IMMEDIATE")
    a.send(Request.EXEC_SQL, 0, "COMMIT", ())
    writers = "SELECT dqlite_writers(?)"
    wait_until(lambda: json.loads(db.ask_member(writers, db.database))[0]["waiting"] == 1)
    db.ask_member("SELECT dqlite_cancel(?)", session)
    with pytest.raises(Refused) as caught:
        a.read()
    assert caught.value.code == ENDED
    a.execute("ROLLBACK")  # which needs no lock
    assert a.query(COUNTER) == [(0,)]


def test_writer_without_a_busy_timeout_gets_the_lock_on_a_retry(db):
    def writes():
        try:
            return hasty.execute(ADD, 1)
        except Refused:
            return False

    hasty = db.open(patience=0)
    db.begin().execute(COUNT)
    wait_until(writes)


def test_a_named_lock_is_held_until_the_parked_writes_are_committed(db):
    def ask(client, operation):
        client.send(Request.LOCK, operation, 0, "job", "test")
        return bool(responses.decode(client.read()).rows_affected)

    a = db.begin()
    assert ask(a, LockOperation.ACQUIRE)
    a.execute(COUNT)
    db.park()
    assert ask(a, LockOperation.RELEASE)
    assert code_of(a, "BEGIN") == 1
    assert not ask(db.plain, LockOperation.ACQUIRE)
    a.execute("COMMIT")
    assert ask(db.plain, LockOperation.ACQUIRE)


def test_replay_counters_are_accurate_and_a_disconnect_frees_the_parked_state(db):
    wait_until(lambda: db.counters()["record_bytes"] == 0)
    before = db.counters()
    a, b = db.begin(), db.begin()
    a.execute(ADD, 1)
    b.query(COUNT + " RETURNING n")
    db.plain.execute(COUNT)
    assert db.counters()["parked"] == 2
    assert db.counters()["record_bytes"] > 0
    assert code_of(b, "COMMIT") == CONFLICT
    a.close()
    wait_until(lambda: db.counters()["record_bytes"] == 0)
    grown = {name: n - before[name] for name, n in db.counters().items() if n != before[name]}
    assert grown == {"replays": 1, "replayed_statements": 1, "conflicts": 1}
    assert db.plain.execute(ADD, 2).last_insert_id == 1


# -- what keeps the lock


@pytest.mark.parametrize(
    "sql",
    [
        "CREATE TABLE u (v)",
        "CREATE TEMP TABLE u (v)",
        "PRAGMA recursive_triggers = 1",
        "PRAGMA optimize",
        "SELECT changes()",
        "SELECT total_changes()",
        "SELECT dqlite_index()",
        "SELECT * FROM dbstat",
        "SELECT * FROM pragma_page_count",
        "SELECT randomblob(300000)",
        pytest.param("INSERT INTO other VALUES (0)" + ", (1)" * 1000, id="many rows"),
        "INSERT INTO t SELECT NULL, 1",
        "INSERT INTO t (v) VALUES (zeroblob(5000000))",
    ],
)
def test_statement_that_cannot_be_replayed_keeps_the_write_lock(db, sql):
    a = db.begin()
    a.execute(COUNT)
    db.park()
    a.execute(sql)
    db.assert_locked()
    a.execute("COMMIT")
    assert a.query(COUNTER) == [(1,)]


@pytest.mark.parametrize("sql", ["BEGIN IMMEDIATE", "SELECT json('{')"])
def test_transaction_keeps_the_write_lock_after_a_runtime_error(db, sql):
    a = db.begin()
    a.execute(COUNT)
    db.park()
    assert code_of(a, sql) == 1
    db.assert_locked()
    a.execute("COMMIT")
    assert a.query(COUNTER) == [(1,)]


@pytest.mark.parametrize(
    "before",
    [
        "CREATE TEMP TABLE u (v)",
        "ATTACH '' AS more",
        "PRAGMA defer_foreign_keys = ON",
        "PRAGMA dqlite_program = 'function upper 1'",
    ],
)
def test_a_connection_with_state_of_its_own_keeps_the_lock(db, before):
    a = db.open()
    a.query(ALL)
    a.execute(before)
    a.execute(f"{BEGIN}; {COUNT}")
    db.assert_locked()


@pytest.mark.parametrize("begin", ["BEGIN", "BEGIN IMMEDIATE"])
def test_concurrent_mode_does_not_carry_over_to_the_next_transaction(db, begin):
    a = db.begin()
    a.execute(f"{COUNT}; COMMIT; {begin}; {COUNT}")
    db.assert_locked()
