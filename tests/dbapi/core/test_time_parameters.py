"""A cursor writes a `datetime` as SQLAlchemy does, if its statement's time columns are uniform."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta, timezone

import pytest

from dqlite_dbapi import Busy, DataError, IntegrityError, OperationalError
from dqlite_dbapi.core import own_reads
from tests.support.other_program import run_elsewhere

NOON = datetime(2027, 3, 1, 12, tzinfo=timezone(timedelta(hours=9)))
NAIVE = NOON.astimezone(UTC).replace(tzinfo=None)
UNIFORM, WITH_OFFSET = "2027-03-01 03:00:00.000000", "2027-03-01 12:00:00+09:00"
TIME = "/* UTC */ /* uniform */ DATETIME"
TABLES = f"""
    CREATE TABLE new (at {TIME}, n);
    CREATE TABLE old (at /* UTC */ DATETIME, n);
    CREATE TABLE own (at DATETIME, n);
    CREATE VIEW inner_view AS SELECT * FROM new;
    CREATE VIEW "Outer ""view" AS SELECT at AS moment FROM inner_view;
    CREATE VIEW local_view AS SELECT datetime(at, 'localtime') AS at FROM new;
"""
WRITES = {
    "execute": lambda db, sql, value: db.execute(sql, (value,)),
    "list": lambda db, sql, value: db.executemany(sql, [(value,)] * 3),
    "generator": lambda db, sql, value: db.executemany(sql, ((value,) for _ in range(3))),
    "batch": lambda db, sql, value: db.execute_batch([(sql, (value,))] * 3),
    "lazy batch": lambda db, sql, value: db.execute_batch((sql, (value,)) for _ in range(3)),
}


@pytest.fixture
def db(connect):
    connection = connect(autocommit=True)
    connection.executescript(TABLES)
    return connection


@pytest.fixture
def elsewhere(single, database):
    return lambda script: run_elsewhere(single.addresses, database, script)


def stored(db, table="new", column="at"):
    return {at for (at,) in db.execute(f"SELECT {column} FROM {table}").fetchall()}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
@pytest.mark.parametrize("autocommit", [True, False])
def test_only_a_uniform_column_gets_utc_with_six_places(db, connect, write, autocommit):
    writer = connect(autocommit=autocommit)
    for table in ("new", "old", "own"):
        write(writer, f"INSERT INTO {table} (at) VALUES (?)", NOON)
        write(writer, f"INSERT INTO {table} VALUES (?, 1)", NAIVE)
    writer.commit()
    assert stored(db) == {UNIFORM}
    assert stored(db, "old") == stored(db, "own") == {WITH_OFFSET, "2027-03-01 03:00:00"}


@pytest.mark.parametrize("consistency", [None, "linearizable", "session", "stale"])
@pytest.mark.parametrize("source", ["new WHERE at", '"outer ""VIEW" WHERE moment'])
def test_a_search_finds_the_instant(db, consistency, source):
    db.execute("INSERT INTO new (at) VALUES (?)", (UNIFORM,))
    for value in (NOON, NAIVE, NOON):
        query = f"SELECT count(*) FROM {source} = ?"
        assert db.execute(query, (value,), consistency=consistency).fetchone() == (1,)


@pytest.mark.parametrize(
    ("condition", "count"),
    [
        *((each, 2) for each in ("at >= :a", ":a <= at", "at <= :a", "at BETWEEN :a AND :b")),
        *((each, 0) for each in ("at < :a", ":a > at", "at > :a")),
        ("length(at) = 26 AND :a BETWEEN at AND at", 1),
        ("length(at) = 26 AND at >= :a AND at <= :a", 1),
    ],
)
def test_a_range_also_finds_what_current_timestamp_has_stored(db, condition, count):
    db.execute("INSERT INTO new (at) VALUES (?), (?)", (UNIFORM, UNIFORM[:19]))
    query = f"SELECT count(*) FROM new WHERE {condition}"
    assert db.execute(query, {"a": NOON, "b": NOON}).fetchone() == (count,)


@pytest.mark.parametrize(("table", "has_step"), [("old", True), ("own", False)])
def test_two_kinds_of_column_refuse_an_aware_time(db, table, has_step):
    db.execute("INSERT INTO new (at) VALUES (?)", (NOON,))
    with pytest.raises(DataError, match=rf"new\.at has UTC.* {table}\.at may") as caught:
        db.execute(f"INSERT INTO {table} SELECT at, 1 FROM new WHERE at <= ?", (NOON,))
    assert ("respell_times" in caught.value.hint) == has_step
    assert not stored(db, table)


def test_sql_that_converts_the_zone_gets_the_time_as_it_is(db):
    for source in ("new WHERE datetime(at, 'localtime')", "local_view WHERE at"):
        query = f"SELECT ?1, (SELECT 1 FROM {source} < ?1)"
        assert db.execute(query, (NOON,)).fetchone() == (WITH_OFFSET, None)
    db.execute("INSERT INTO new VALUES (?, 'UTC')", (NOON,))
    assert stored(db) == {UNIFORM}


@pytest.mark.parametrize("value", ["date('now', 'localtime')", "'UTC'"])
def test_the_local_clock_beside_a_time_changes_nothing(db, value):
    db.execute(f"CREATE TABLE uptime (at {TIME}, n)")
    db.execute(f"INSERT INTO uptime (at, n) VALUES (?, {value})", (NOON,))
    assert stored(db, "uptime") == {UNIFORM}


@pytest.mark.parametrize("condition", ["at = :a", "at BETWEEN :a AND :b", "at IN (:b, :a)"])
def test_a_bare_column_gets_utc_also_beside_its_local_time(db, condition):
    db.execute("INSERT INTO new (at) VALUES (?)", (NOON,))
    query = f"SELECT datetime(at, 'localtime') AS shown FROM new WHERE {condition}"
    assert len(db.execute(query, {"a": NOON, "b": NOON}).fetchall()) == 1


@pytest.mark.parametrize(
    "condition",
    [
        "datetime(at) = ?",
        "? = datetime(at)",
        "NOT datetime(coalesce(at, 0)) NOT IN (?)",
        "strftime('%Y-%m-%d %H:00:00', at) = ?",
        "strftime('%Y-%m-%d %H:%M:%f000', at) = ?",
        "coalesce(at, datetime(0)) = ?",
    ],
)
def test_a_time_meets_what_sqlites_functions_give(db, condition):
    db.execute("INSERT INTO new (at) VALUES (?)", (NOON,))
    assert db.execute(f"SELECT count(*) FROM new WHERE {condition}", (NAIVE,)).fetchone() == (1,)


def test_an_adapter_of_the_program_decides(db):
    db.register_adapter(datetime, lambda value: int(value.timestamp()))
    db.execute("INSERT INTO new (at) VALUES (?)", (NOON,))
    assert stored(db) == {int(NOON.timestamp())}


def test_a_program_for_sqlite_gets_the_texts_of_sqlite3(db, driver_connect, single, database):
    url = f"sqlite+dqlite://{single.addresses[0]}/{database}"
    connection = driver_connect(url, autocommit=True)
    connection.execute("INSERT INTO new (at) VALUES (?)", (NOON,))
    connection.close()
    assert stored(db) == {WITH_OFFSET}


def test_a_time_that_utc_lacks_is_refused(db):
    with pytest.raises(DataError, match="years 1 to 9999"):
        db.execute("INSERT INTO new (at) VALUES (?)", (datetime(1, 1, 1, tzinfo=NOON.tzinfo),))


def test_only_a_new_statement_with_such_a_time_reads_the_definitions(db, monkeypatch):
    reads = []
    send = own_reads.send_aside
    monkeypatch.setattr(
        "dqlite_dbapi.core.executor.send_aside", lambda *a: reads.append(a) or send(*a)
    )
    for value in (1, NOON.date(), NAIVE.replace(microsecond=1)):
        db.execute("SELECT n FROM new WHERE at = ?", (value,))
    assert not reads
    for count in range(1, 4):
        marks = ", ".join("?" * count)
        db.execute(f"SELECT n FROM new WHERE n = {count} AND at IN ({marks})", [NOON] * count)
    assert len(reads) == 1


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("UPDATE new SET at = ?", "UPDATE new SET due = ?"),
        ("INSERT INTO dull VALUES (?)", "INSERT INTO dull VALUES (1, ?)"),
    ],
)
def test_a_column_that_another_program_adds_is_noticed(db, elsewhere, before, after):
    db.executescript("CREATE TABLE dull (n); INSERT INTO new (n) VALUES (1)")
    db.execute(before, (NOON,))
    elsewhere(f"ALTER TABLE new ADD due {TIME}; ALTER TABLE dull ADD due {TIME}")
    db.execute(after, (NOON,))
    assert (stored(db, "new", "due") | stored(db, "dull", "due")) - {None} == {UNIFORM}


@pytest.mark.parametrize("consistency", ["leader", "session"])
def test_a_table_that_was_missing_is_looked_up_again(db, elsewhere, consistency):
    query = "SELECT count(*) FROM later WHERE at = ?"
    with pytest.raises(OperationalError, match="no such table"):
        db.execute(query, (NOON,), consistency=consistency)
    elsewhere(f"CREATE TABLE later (at {TIME}); INSERT INTO later VALUES ('{UNIFORM}')")
    db.execute("DELETE FROM own")  # so that a replica has to be new enough
    assert db.execute(query, (NOON,), consistency=consistency).fetchone() == (1,)


@pytest.mark.parametrize("undo", ["ROLLBACK", "ROLLBACK TO first"])
def test_ddl_counts_until_it_is_undone(db, undo):
    insert = "INSERT INTO own (at) VALUES (?)"
    db.execute(insert, (NOON,))
    db.executescript(f"BEGIN; SAVEPOINT first; DROP TABLE own; CREATE TABLE own (at {TIME}, n)")
    db.execute(insert, (NOON,))
    assert stored(db, "own") == {UNIFORM}
    db.execute(undo)
    db.execute(insert, (NOON,))
    assert stored(db, "own") == {WITH_OFFSET}


def test_a_commit_of_another_connections_ddl_is_noticed(db, connect):
    other, query = connect(), "SELECT ? FROM (SELECT max(at) FROM own)"
    other.execute("DROP TABLE own")
    other.execute(f"CREATE TABLE own (at {TIME})")
    assert db.execute(query, (NOON,)).fetchone() == (WITH_OFFSET,)
    other.commit()
    assert db.execute(query, (NOON,)).fetchone() == (UNIFORM,)


def test_a_temporary_table_hides_the_other(db):
    db.execute("CREATE TEMP TABLE new (at DATETIME)")
    db.execute("INSERT INTO new (at) VALUES (?)", (NOON,))
    assert stored(db) == {WITH_OFFSET}


def test_the_lookup_leaves_a_new_transaction_without_a_snapshot(db, connect):
    writer = connect(autocommit=True, busy_timeout=0.01)
    db.execute("BEGIN IMMEDIATE")
    db.execute("INSERT INTO new (n) VALUES (1)")
    writer.execute("BEGIN")
    writer.execute("SAVEPOINT first")
    with pytest.raises(Busy):
        writer.execute("INSERT INTO new (at) VALUES (?)", (NOON,))
    db.execute("COMMIT")

    writer.execute("INSERT INTO new (at) VALUES (?)", (NOON,))  # a snapshot would be too old now
    assert stored(writer) == {None, UNIFORM}
    writer.execute("ROLLBACK TO first")
    writer.execute("COMMIT")
    assert stored(db) == {None}


@pytest.mark.parametrize("begins", [True, False])
def test_the_lookup_leaves_keys_deferred(db, connect, begins):
    db.executescript(f"CREATE TABLE a (id UNIQUE); CREATE TABLE b (at {TIME}, a REFERENCES a (id))")
    writer = connect(autocommit=begins)
    writer.execute("PRAGMA defer_foreign_keys = ON")
    if begins:
        writer.execute("BEGIN")
    writer.execute("INSERT INTO b VALUES (?, 1)", (NOON,))
    writer.execute("INSERT INTO a VALUES (1)")
    writer.execute("COMMIT")
    assert stored(db, "b") == {UNIFORM}


def test_the_lookup_forgets_no_deferred_violation(db):
    db.executescript("""
        CREATE TABLE a (id UNIQUE);
        CREATE TABLE b (a REFERENCES a (id) DEFERRABLE INITIALLY DEFERRED);
        BEGIN; PRAGMA defer_foreign_keys = OFF; INSERT INTO b VALUES (1)
    """)
    db.execute("INSERT INTO new (at) VALUES (?)", (NOON,))
    with pytest.raises(IntegrityError):
        db.execute("COMMIT")


@pytest.mark.slow
def test_the_lookup_goes_to_the_next_leader(driver_connect, victims, database):
    connection = driver_connect(victims.addresses, database, autocommit=True)
    connection.executescript(TABLES)
    connection.execute("BEGIN")
    victims.kill(victims.addresses.index(connection.server.address))
    connection.execute("INSERT INTO new (at) VALUES (?)", (NOON,))
    connection.execute("COMMIT")
    assert stored(connection) == {UNIFORM}
    connection.close()
