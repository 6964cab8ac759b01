"""Views and triggers that worked before a change still work, or the check names them."""

from __future__ import annotations

import pytest
from alembic.util import CommandError

import dqlite_dbapi
from sqlalchemy_dqlite.dbapi import DqliteDialect
from sqlalchemy_dqlite.migrations.dependents.broken_dependents import Dependents
from sqlalchemy_dqlite.migrations.dependents.preserved_trigger_guard import BatchTracker

TABLES = "CREATE TABLE t (a, b); CREATE TABLE other (x); CREATE TABLE log (n, b);"
#: As a rebuild does it, without the checks of ALTER TABLE.
WITHOUT_B = "DROP TABLE t; CREATE TABLE t (a)"
ON_OTHER = "CREATE TRIGGER it AFTER INSERT ON other"


@pytest.fixture
def connection(members, database):
    with dqlite_dbapi.connect(members.addresses, database) as connection:
        connection.executescript(TABLES)
        yield connection
    connection.close()


def watch(connection, sent=None):
    def run(sql):
        if sent is not None:
            sent.append(sql)
        return connection.execute(sql).fetchall()

    return Dependents(BatchTracker(run, None, DqliteDialect()))


@pytest.mark.parametrize(
    "sql",
    [
        "CREATE VIEW it AS SELECT b FROM t",
        'CREATE VIEW it AS SELECT "a", "b" FROM "t"',
        'CREATE VIEW it AS SELECT a, "a text" FROM t WHERE "b" > 0',
        "CREATE VIEW it (one, two) AS SELECT * FROM t",
        'CREATE VIEW under AS SELECT * FROM t; CREATE VIEW it AS SELECT "b" FROM under',
        f"{ON_OTHER} BEGIN INSERT INTO t VALUES (new.x, 2); END",
        f'{ON_OTHER} BEGIN SELECT 1; INSERT INTO log (n) SELECT "b" FROM t; END',
        f'{ON_OTHER} WHEN (SELECT max("b") FROM t) BEGIN SELECT RAISE(IGNORE); END',
        f"{ON_OTHER} BEGIN SELECT RAISE(ABORT, 'no; ' || new.x) FROM t WHERE b = new.x; END",
    ],
)
def test_view_or_trigger_that_uses_a_dropped_column_is_named_in_the_error(connection, sql):
    connection.executescript(sql)
    dependents = watch(connection)
    connection.executescript(WITHOUT_B)
    with pytest.raises(CommandError, match=r"breaks (view|trigger) it \("):
        dependents.check()
    connection.execute("ALTER TABLE t ADD COLUMN b")
    dependents.check()


@pytest.mark.parametrize(
    "rest",
    [
        "UPDATE OF b ON t BEGIN SELECT 1; END",
        "DELETE ON t BEGIN UPDATE log SET n = old.b; END",
        'INSERT ON t WHEN "new"."b" BEGIN SELECT 1; END',
    ],
)
def test_trigger_that_uses_a_dropped_column_of_its_own_table_is_reported(connection, rest):
    connection.execute(f"CREATE TRIGGER it AFTER {rest}")
    dependents = watch(connection)
    connection.executescript(f"{WITHOUT_B}; CREATE TRIGGER it AFTER {rest}")
    with pytest.raises(CommandError, match=r"trigger it \(no such column: .*b\)"):
        dependents.check()


def test_broken_view_is_detected_after_sqlite_rewrote_its_column_as_a_string(connection):
    connection.execute('CREATE VIEW it AS SELECT "b", "text" FROM t')
    dependents = watch(connection)
    connection.execute("ALTER TABLE other RENAME COLUMN x TO y")
    dependents.check()
    connection.executescript(f"{WITHOUT_B}; ALTER TABLE other RENAME COLUMN y TO x")
    with pytest.raises(CommandError, match=r"view it \(no such column: b\)"):
        dependents.check()


def test_renaming_a_content_column_reports_the_broken_full_text_table(connection):
    connection.execute("CREATE VIRTUAL TABLE words USING fts5 (b, content = 't')")
    dependents = watch(connection)
    connection.execute("ALTER TABLE t RENAME COLUMN b TO c")
    with pytest.raises(CommandError, match=r"table words \("):
        dependents.check()


def test_already_broken_dropped_or_repaired_views_are_not_reported(connection):
    connection.executescript(
        "CREATE VIEW old AS SELECT b FROM t, nowhere; CREATE VIEW gone AS SELECT b FROM t;"
        'CREATE VIEW mended AS SELECT "b" FROM t; CREATE VIEW text AS SELECT a, "c" FROM t'
    )
    dependents = watch(connection)
    connection.executescript(
        f"{WITHOUT_B}; DROP VIEW gone; DROP VIEW mended; CREATE VIEW mended AS SELECT a AS b FROM t"
    )
    dependents.check()
    connection.execute("DROP TABLE t")
    with pytest.raises(CommandError, match=r"breaks view mended \([^,]*, view text \([^,]*\)\. "):
        dependents.check()


@pytest.mark.slow
def test_only_dependents_of_a_changed_table_are_rechecked(connection):
    for number in range(200):
        connection.execute(f"CREATE VIEW v{number} AS SELECT x FROM other")
    connection.execute("CREATE VIEW it AS SELECT a FROM t")
    sent = []
    dependents = watch(connection, sent)
    sent.clear()
    dependents.check()
    assert len(sent) == 1
    connection.execute("ALTER TABLE t ADD COLUMN c")
    dependents.check()
    assert len(sent) == 3
    connection.execute("DROP TABLE other")
    with pytest.raises(CommandError, match="and 180 more"):
        dependents.check()
