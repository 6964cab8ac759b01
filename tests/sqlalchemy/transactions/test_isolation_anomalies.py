"""No level allows an anomaly that PostgreSQL prevents at that level.

The anomalies are those of Adya's thesis, as Martin Kleppmann's Hermitage selects them.
"""

from __future__ import annotations

from contextlib import ExitStack, nullcontext

import pytest
import sqlalchemy as sa

from tests.support.postgres import running_postgres

pytestmark = pytest.mark.programs

LEVELS = ["READ UNCOMMITTED", "READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]
THIRDS = "SELECT value FROM t WHERE value % 3 = 0"
ALL = "SELECT value FROM t ORDER BY id"


def get(key):
    return f"SELECT value FROM t WHERE id = {key}"


def put(key, value):
    return f"UPDATE t SET value = {value} WHERE id = {key}"


#: Steps of the transactions a, b and c on the rows (1, 10) and (2, 20), and how the anomaly shows:
#: in the values that each has read, those that have committed, or the rows that are left.
ANOMALIES = {
    "G0, dirty write": (
        [("a", put(1, 11)), ("b", put(1, 12)), ("a", put(2, 21)), ("a", "COMMIT"),
         ("b", put(2, 22)), ("b", "COMMIT")],
        lambda read, committed, left: left in ([12, 21], [11, 22]),
    ),
    "G1a, aborted read": (
        [("a", put(1, 101)), ("b", ALL), ("a", "ROLLBACK"), ("b", ALL)],
        lambda read, committed, left: 101 in read["b"],
    ),
    "G1b, intermediate read": (
        [("a", put(1, 101)), ("b", ALL), ("a", put(1, 11)), ("a", "COMMIT"), ("b", ALL)],
        lambda read, committed, left: 101 in read["b"],
    ),
    "G1c, circular information flow": (
        [("a", put(1, 11)), ("b", put(2, 22)), ("a", get(2)), ("b", get(1)), ("a", "COMMIT"),
         ("b", "COMMIT")],
        lambda read, committed, left: read["a"] == [22] and read["b"] == [11],
    ),
    "OTV, observed transaction vanishes": (
        [("a", put(1, 11)), ("a", put(2, 19)), ("b", put(1, 12)), ("a", "COMMIT"), ("c", get(1)),
         ("b", put(2, 18)), ("c", get(2)), ("b", "COMMIT"), ("c", get(2)), ("c", get(1))],
        lambda read, committed, left: read["c"][:2] in ([11, 20], [11, 18], [12, 19]),
    ),
    "PMP, predicate read": (
        [("a", THIRDS), ("b", "INSERT INTO t VALUES (3, 30)"), ("b", "COMMIT"), ("a", THIRDS)],
        lambda read, committed, left: read["a"] == [30],
    ),
    "PMP, predicate write": (
        [("a", "UPDATE t SET value = value + 10"), ("b", "DELETE FROM t WHERE value = 20"),
         ("a", "COMMIT"), ("b", "SELECT value FROM t WHERE value = 20"), ("b", "COMMIT")],
        lambda read, committed, left: read["b"] == [20],
    ),
    "P4, lost update": (
        [("a", get(1)), ("b", get(1)), ("a", put(1, 11)), ("a", "COMMIT"), ("b", put(1, 11)),
         ("b", "COMMIT")],
        lambda read, committed, left: committed == {"a", "b"},
    ),
    "P4, lost update with overlapping writes": (
        [("a", get(1)), ("b", get(1)), ("a", put(1, 11)), ("b", put(1, 11)), ("a", "COMMIT"),
         ("b", "COMMIT")],
        lambda read, committed, left: committed == {"a", "b"},
    ),
    "G-single, read skew": (
        [("a", get(1)), ("b", put(1, 12)), ("b", put(2, 18)), ("b", "COMMIT"), ("a", get(2))],
        lambda read, committed, left: read["a"] == [10, 18],
    ),
    "G-single, predicate read": (
        [("a", ALL), ("b", "UPDATE t SET value = 12 WHERE value = 10"), ("b", "COMMIT"),
         ("a", THIRDS)],
        lambda read, committed, left: 12 in read["a"],
    ),
    "G-single, predicate write": (
        [("a", get(1)), ("b", put(1, 12)), ("b", put(2, 18)), ("b", "COMMIT"),
         ("a", "DELETE FROM t WHERE value = 20"), ("a", "COMMIT")],
        lambda read, committed, left: committed == {"a", "b"},
    ),
    "G2-item, write skew": (
        [("a", ALL), ("b", ALL), ("a", put(1, 11)), ("b", put(2, 21)), ("a", "COMMIT"),
         ("b", "COMMIT")],
        lambda read, committed, left: committed == {"a", "b"},
    ),
    "G2, write skew on a predicate": (
        [("a", THIRDS), ("b", THIRDS), ("a", "INSERT INTO t VALUES (3, 30)"),
         ("b", "INSERT INTO t VALUES (4, 42)"), ("a", "COMMIT"), ("b", "COMMIT")],
        lambda read, committed, left: committed == {"a", "b"},
    ),
    "G2, with a transaction that only reads": (
        [("a", ALL), ("b", put(2, 25)), ("b", "COMMIT"), ("c", ALL), ("c", "COMMIT"),
         ("a", put(1, 0)), ("a", "COMMIT")],
        lambda read, committed, left: committed == {"a", "b", "c"},
    ),
}  # fmt: skip


def perform(connection, sql):
    """Run a step, and return the values that it reads; None if it has to wait for a lock."""
    if sql in ("COMMIT", "ROLLBACK"):
        getattr(connection, sql.lower())()
        return []
    try:
        # Without a savepoint, PostgreSQL gives the transaction up after an error.
        with connection.begin_nested() if connection.dialect.name != "dqlite" else nullcontext():
            result = connection.execute(sa.text(sql))
            return result.scalars().all() if result.returns_rows else []
    except sa.exc.OperationalError as error:
        if type(error.orig).__name__ in ("Busy", "LockNotAvailable"):
            return None
        raise


def outcome(engine, steps):
    """Run the steps in order. A transaction that has to wait goes on when another has ended."""
    read, committed, waiting, left = {name: [] for name in "abc"}, set(), set(), list(steps)
    with engine.begin() as connection:
        connection.exec_driver_sql("DELETE FROM t")
        connection.exec_driver_sql("INSERT INTO t VALUES (1, 10), (2, 20)")

    with ExitStack() as stack:
        connections = {name: stack.enter_context(engine.connect()) for name in read}
        while left:
            name, sql = step = next(each for each in left if each[0] not in waiting)
            try:
                values = perform(connections[name], sql)
            except sa.exc.OperationalError:  # a conflict
                connections[name].rollback()
                left, waiting = [each for each in left if each[0] != name], set()
                continue
            if values is None:
                waiting.add(name)
                continue
            left.remove(step)
            read[name] += values
            if sql == "COMMIT":
                committed.add(name)
                waiting = set()

    with engine.connect() as connection:
        return read, committed, connection.scalars(sa.text(ALL)).all()


def anomalies_of(engine, level):
    with engine.begin() as connection:
        connection.exec_driver_sql("DROP TABLE IF EXISTS t")
        connection.exec_driver_sql("CREATE TABLE t (id INTEGER PRIMARY KEY, value INTEGER)")
    engine = engine.execution_options(isolation_level=level)
    return {name for name, (steps, shows) in ANOMALIES.items() if shows(*outcome(engine, steps))}


@pytest.fixture(scope="module")
def in_postgresql():
    with running_postgres() as server:
        options = {"options": "-c lock_timeout=50"}
        engine = sa.create_engine(server.url, poolclass=sa.NullPool, connect_args=options)
        return {level: anomalies_of(engine, level) for level in LEVELS}


@pytest.mark.parametrize("level", LEVELS)
@pytest.mark.parametrize("begin", ["", "&begin=concurrent", "&begin=deferred"])
def test_level_prevents_what_it_prevents_in_postgresql(make_engine, in_postgresql, level, begin):
    found = anomalies_of(make_engine(f"&busy_timeout=0.02{begin}"), level)
    assert found <= in_postgresql[level]
    if level.startswith("READ"):
        assert {"P4, lost update", "G-single, read skew"} <= found
    else:
        assert not found
