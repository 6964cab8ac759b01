"""A connection that is back in its pool only reads."""

from __future__ import annotations

from contextlib import suppress

import pytest

from dqlite_dbapi import IntegrityError, InterfaceError
from tests.support.pools import count_rows

INSERT = "INSERT INTO t VALUES (1)"
LONG = (
    "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n WHERE x < 100000)"
    " SELECT x, zeroblob(200) FROM n"
)
LATE = {
    "write": lambda db, _: db.execute(INSERT),
    "earlier cursor": lambda _, cursor: cursor.execute(INSERT),
    "executemany": lambda db, _: db.executemany(INSERT, [(), ()]),
    "executescript": lambda db, _: db.executescript(f"{INSERT}; {INSERT}"),
    "schema": lambda db, _: db.execute("DROP TABLE IF EXISTS t"),
    "begin": lambda db, _: db.execute("BEGIN"),
    "savepoint": lambda db, _: db.execute("SAVEPOINT s"),
    "setting": lambda db, _: db.execute("PRAGMA foreign_keys = 0"),
    "lock": lambda db, _: db.acquire_lock("job"),
}


@pytest.mark.parametrize("autocommit", [False, True])
@pytest.mark.parametrize("late", LATE)
def test_returned_connection_cannot_write_or_lock(pool_of, late, autocommit):
    pool = pool_of(min_size=1, autocommit=autocommit)
    with pool.connection() as db:
        cursor = db.execute("CREATE TABLE t (a)")
    with pytest.raises(InterfaceError, match="returned to its pool") as caught:
        LATE[late](db, cursor)
    assert "with pool.connection()" in caught.value.hint
    with pool.connection() as again:
        assert (again, again.in_transaction, again.locks) == (db, False, frozenset())
        again.execute(INSERT)
    assert count_rows(pool) == 1


@pytest.mark.parametrize("begin", ["deferred", "immediate"])
@pytest.mark.parametrize("consistency", ["leader", "linearizable", "session"])
def test_returned_connection_reads_without_a_transaction(pool_of, begin, consistency):
    with pool_of(min_size=1, begin=begin).connection() as db:
        db.executescript(f"CREATE TABLE t (a); {INSERT}")
    assert db.execute("SELECT a FROM t", consistency=consistency).fetchall() == [(1,)]
    assert not db.in_transaction
    with pytest.raises(InterfaceError):
        db.execute(INSERT)


def test_check_and_reset_callbacks_may_write(pool_of, hook):
    write = hook("PRAGMA user_version = 1")
    pool = pool_of(min_size=1, check=write, reset=write)
    with pool.connection() as db:
        pass
    pool.check()
    stats = pool.get_stats()
    assert (stats["connections_lost"], stats["returns_bad"]) == (0, 0)
    with pytest.raises(InterfaceError, match="returned to its pool"):
        db.execute("BEGIN")


@pytest.mark.parametrize("fails", [False, True])
def test_fetching_a_long_result_after_return_raises_a_clear_error(pool, fails):
    with suppress(ZeroDivisionError), pool.connection() as db:
        cursor = db.execute(LONG)
        if fails:
            raise ZeroDivisionError
    with pytest.raises(InterfaceError, match="discarded: the connection was returned") as caught:
        cursor.fetchall()
    assert not caught.value.is_disconnect


def test_short_result_can_be_fetched_after_return(pool):
    with pool.connection() as db:
        cursor = db.execute(f"{LONG} LIMIT 100")
    assert len(cursor.fetchall()) == 100


def test_a_check_leaves_no_transaction(pool, pool_of, hook):
    checked = pool_of(min_size=1, begin="immediate", check=hook("SELECT * FROM t"))
    checked.wait()
    checked.check()
    with pool.connection() as connection:
        assert connection.execute(INSERT).rowcount == 1


def test_a_refused_commit_leaves_no_transaction(pool_of):
    pool = pool_of(min_size=1, max_size=1, foreign_keys=True)
    with pool.connection() as db:
        db.execute("CREATE TABLE t (a PRIMARY KEY, b REFERENCES t DEFERRABLE INITIALLY DEFERRED)")
    with pytest.raises(IntegrityError), pool.connection() as db:
        db.execute("INSERT INTO t VALUES (1, 2)")
    with pool.connection() as db:
        assert (db.in_transaction, db.execute("SELECT * FROM t").fetchall()) == (False, [])
