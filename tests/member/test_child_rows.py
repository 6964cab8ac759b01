"""On request, the member runs no ON DELETE action for a REPLACE or a DROP TABLE."""

from __future__ import annotations

import itertools
import random
import sqlite3
from collections import Counter
from contextlib import ExitStack, closing

import pytest

import dqlite_dbapi

pytestmark = pytest.mark.sanitizer

SCHEMA = """
CREATE TABLE p (id INTEGER PRIMARY KEY {own}, code UNIQUE {own}){rowid};
CREATE TABLE c (n, p DEFAULT 1 REFERENCES p ON DELETE {action});
CREATE TABLE feed (id, code);
CREATE TRIGGER t AFTER INSERT ON feed BEGIN REPLACE INTO p VALUES (new.id, new.code); END;
INSERT INTO p VALUES (1, 1), (2, 2), (3, 3), (4, 4);
INSERT INTO c VALUES (1, 2), (2, 3);
"""
CLEAR = "DROP TABLE IF EXISTS c; DROP TABLE IF EXISTS p; DROP TABLE IF EXISTS feed;"
FORMS = [
    "REPLACE INTO p VALUES ({0}, {1})",
    "INSERT INTO p VALUES ({0}, {1})",
    "REPLACE INTO p VALUES (9, 9), ({0}, {1})",
    "UPDATE OR REPLACE p SET code = {1} WHERE id = {0}",
    "INSERT INTO feed VALUES ({0}, {1})",
    "DELETE FROM p WHERE id = {0}",
    "DROP TABLE p",
]
WAYS = [
    lambda connection, sql: connection.execute(sql),
    lambda connection, sql: connection.executescript(f"DELETE FROM feed WHERE 0; {sql}"),
    lambda connection, sql: connection.executemany(sql, [()]),
    lambda connection, sql: connection.execute_batch([(sql, ())]),
]


@pytest.fixture
def connect(single, database):
    with ExitStack() as stack:
        yield lambda **options: stack.enter_context(
            closing(dqlite_dbapi.connect(single.addresses, database, **options))
        )


def outcome(connection, way, sql):
    try:
        way(connection, sql)
        is_refused = False
    except sqlite3.IntegrityError:
        is_refused = True
    connection.commit()  # also after an error: the statement must have left nothing
    names = connection.execute("SELECT name FROM sqlite_master WHERE name IN ('p', 'c', 'feed')")
    queries = [f"SELECT * FROM {name} ORDER BY 1, 2" for (name,) in sorted(names.fetchall())]
    return is_refused, [connection.execute(query).fetchall() for query in queries]


@pytest.mark.parametrize("rounds", [1, pytest.param(6, marks=pytest.mark.slow)])
def test_only_a_delete_acts_on_children_as_in_a_file_whose_keys_have_no_action(connect, rounds):
    chance, refusals = random.Random(rounds), Counter()
    setup = connect(foreign_keys=False)
    connections = [connect(), connect(autocommit=True), connect(begin="concurrent")]
    for action, own, rowid, form, _ in itertools.product(
        ("CASCADE", "SET NULL", "SET DEFAULT"),
        ("", "ON CONFLICT REPLACE"),
        ("", " WITHOUT ROWID"),
        FORMS,
        range(rounds),
    ):
        sql = form.format(chance.randint(2, 5), chance.randint(1, 5))
        schema = SCHEMA.format(action=action, own=own, rowid=rowid)
        setup.executescript(f"BEGIN; {CLEAR} {schema} COMMIT")
        with closing(sqlite3.connect(":memory:")) as file:
            model = schema if sql.startswith("DELETE") else schema.replace(action, "NO ACTION")
            file.executescript(f"PRAGMA foreign_keys = ON; {model}")
            expected = outcome(file, WAYS[0], sql)
        way = chance.choice(WAYS[:2] if sql.startswith("DROP") else WAYS)
        assert outcome(chance.choice(connections), way, sql) == expected, (schema, sql)
        refusals[expected[0]] += 1
    assert min(refusals[True], refusals[False]) > 20


def test_a_replay_keeps_the_children_and_meets_those_that_were_added_meanwhile(connect):
    first, second = connect(begin="concurrent"), connect(autocommit=True, busy_timeout=2)
    second.executescript(SCHEMA.format(action="CASCADE", own="", rowid=""))
    second.execute("DROP TRIGGER t")  # with which the first would keep the write lock
    first.execute("REPLACE INTO p VALUES (2, 20)")
    second.execute("INSERT INTO c VALUES (3, 2)")
    first.commit()

    first.execute("REPLACE INTO p VALUES (5, 4)")  # which deletes the row 4, so far childless
    second.execute("INSERT INTO c VALUES (4, 4)")
    with pytest.raises(dqlite_dbapi.DatabaseError):
        first.commit()
    first.rollback()
    assert second.execute("SELECT p FROM c ORDER BY n").fetchall() == [(2,), (3,), (2,), (4,)]


def test_a_change_of_the_setting_reaches_compiled_statements(connect):
    connection = connect(autocommit=True)
    connection.executescript(SCHEMA.format(action="CASCADE", own="", rowid=""))
    for guards, left in (3, 2), (0, 1):
        connection.execute(f"PRAGMA dqlite_keep_children = {guards}")
        connection.execute("REPLACE INTO p VALUES (2, 2)")
        assert connection.execute("SELECT count(*) FROM c").fetchall() == [(left,)]


def test_the_rows_of_a_tree_are_not_searched_when_it_is_dropped(connect):
    loader, connection = connect(autocommit=True, foreign_keys=False), connect(autocommit=True)
    loader.execute("CREATE TABLE node (id INTEGER PRIMARY KEY, up REFERENCES node)")
    loader.execute(  # one search of all rows for each would take an hour
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 300000)"
        " INSERT INTO node SELECT i, NULL FROM n"
    )
    connection.execute("DROP TABLE node")
    assert connection.execute("SELECT * FROM sqlite_master").fetchall() == []
