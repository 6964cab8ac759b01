"""Foreign keys while Alembic migrates: rebuilding a table costs its children nothing."""

from __future__ import annotations

import logging
import subprocess
import sys

import pytest
import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations
from alembic.util import CommandError

import dqlite_dbapi
from tests.support.migrations import Migrations, run_revisions
from tests.support.recipes import begin_by_oneself, enforce_foreign_keys

pytestmark = pytest.mark.slow

ACTIONS = ["CASCADE", "SET NULL", "RESTRICT", "NO ACTION"]


@pytest.fixture(params=["", "&foreign_keys=true", "&foreign_keys=false"])
def family(request, make_engine):
    """Parents with children, by each value of the option."""
    engine = make_engine(request.param)
    fill(engine)
    return engine


@pytest.fixture
def enforced(make_engine):
    engine = make_engine("&foreign_keys=true")
    fill(engine)
    return engine


def fill(engine):
    with engine.begin() as connection:
        run = connection.exec_driver_sql
        run("CREATE TABLE parents (id INTEGER PRIMARY KEY, name TEXT)")
        run("INSERT INTO parents VALUES (1, 'Ann')")
        for number, action in enumerate(ACTIONS):
            run(
                f"CREATE TABLE children{number} (id INTEGER PRIMARY KEY,"
                f" parent INTEGER REFERENCES parents (id) ON DELETE {action})"
            )
            run(f"INSERT INTO children{number} VALUES (1, 1), (2, 1)")
        run(
            "CREATE TABLE nodes (id INTEGER PRIMARY KEY, name TEXT,"
            " up INTEGER REFERENCES nodes (id) ON DELETE CASCADE)"
        )
        run("INSERT INTO nodes VALUES (1, 'a', NULL), (2, 'b', 1), (3, 'c', 2)")


def check_children(engine):
    with engine.connect() as connection:
        for number in range(len(ACTIONS)):
            rows = connection.exec_driver_sql(f"SELECT id, parent FROM children{number}").all()
            assert [tuple(row) for row in rows] == [(1, 1), (2, 1)]
        rows = connection.exec_driver_sql("SELECT id, up FROM nodes").all()
        assert [tuple(row) for row in rows] == [(1, None), (2, 1), (3, 2)]
        assert connection.exec_driver_sql("PRAGMA foreign_key_check").all() == []


def are_on(connection):
    return connection.exec_driver_sql("PRAGMA foreign_keys").scalar() == 1


def rebuild(op, table="parents"):
    with op.batch_alter_table(table) as batch:
        batch.alter_column("name", type_=sa.String(40), nullable=False)


def rebuild_all(op):
    rebuild(op)
    rebuild(op, "nodes")


def insert_then_rebuild(op):
    op.get_bind().exec_driver_sql("INSERT INTO parents VALUES (2, 'Ben')")
    rebuild_all(op)


def create_then_rebuild(op):
    op.create_table("other", sa.Column("id", sa.Integer, primary_key=True))
    rebuild_all(op)


def operate(engine, function):
    """As a program does that calls operations without an environment."""
    with engine.begin() as connection:
        function(Operations(MigrationContext.configure(connection)))


def run(engine, *functions, **options):
    """As env.py does with one connection."""
    with engine.connect() as connection:
        run_revisions(connection, functions, **options)


def run_inside(engine, *functions):
    """As env.py does inside of a transaction of the application."""
    with engine.begin() as connection:
        run_revisions(connection, functions)


def run_each(engine, *functions, **options):
    """With a transaction for each migration."""
    run(engine, *functions, transaction_per_migration=True, **options)


@pytest.mark.parametrize("scheme", ["dqlite"])
@pytest.mark.parametrize("way", [operate, run, run_inside, run_each])
@pytest.mark.parametrize("work", [rebuild_all, insert_then_rebuild, create_then_rebuild])
def test_rebuilding_a_parent_table_keeps_its_child_rows(family, way, work):
    with family.connect() as connection:
        before = are_on(connection)
    way(family, work)
    check_children(family)
    columns = {each["name"]: each for each in sa.inspect(family).get_columns("parents")}
    assert columns["name"]["nullable"] is False
    with family.connect() as connection:
        assert are_on(connection) is before


def test_child_rows_survive_rebuilds_with_a_transaction_per_migration(enforced):
    run_each(enforced, rebuild_all, insert_then_rebuild, rebuild_all)
    check_children(enforced)


@pytest.mark.parametrize("ending", ["commit", "rollback", "error"])
def test_foreign_keys_are_enforced_again_after_the_migration_ends(enforced, ending):
    with enforced.connect() as connection:
        assert are_on(connection)
        connection.rollback()
        connection.begin()
        try:
            rebuild_all(Operations(MigrationContext.configure(connection)))
            assert not are_on(connection)
            if ending == "error":
                connection.exec_driver_sql("INSERT INTO nothing VALUES (1)")
            getattr(connection, ending)()
        except sa.exc.DBAPIError:
            connection.rollback()
        assert are_on(connection)
        with pytest.raises(sa.exc.IntegrityError):
            connection.exec_driver_sql("INSERT INTO children0 VALUES (9, 9)")
        connection.rollback()
    check_children(enforced)


def test_pooled_connection_enforces_foreign_keys_again_after_a_rebuild(make_engine):
    engine = make_engine("&foreign_keys=true", pool_size=1, max_overflow=0)
    fill(engine)
    with engine.connect() as connection:
        rebuild(Operations(MigrationContext.configure(connection)))
    with engine.connect() as connection:
        assert are_on(connection)
    check_children(engine)


@pytest.mark.parametrize("way", [run, run_each])
def test_foreign_keys_are_enforced_again_after_a_migration_lock_timeout(make_engine, way):
    settings = "&foreign_keys=true&busy_timeout=0.1"
    engine = make_engine(settings, pool_size=1, max_overflow=0)
    fill(engine)
    with make_engine().connect() as writer:
        writer.exec_driver_sql("INSERT INTO parents VALUES (7, 'Eve')")
        with pytest.raises(dqlite_dbapi.Timeout):
            way(engine, rebuild, dqlite_lock_timeout=0.1)
    with engine.connect() as connection:
        assert are_on(connection)


@pytest.mark.parametrize("way", [operate, run, run_inside, run_each])
def test_rows_that_break_keys_fail_the_migration(enforced, way):
    def orphan(op):
        rebuild_all(op)
        op.execute("INSERT INTO children0 VALUES (9, 9)")

    with pytest.raises(sa.exc.IntegrityError):
        way(enforced, orphan)
    check_children(enforced)
    columns = {each["name"]: each for each in sa.inspect(enforced).get_columns("parents")}
    assert columns["name"]["nullable"] is True


def test_foreign_key_violations_only_warn_when_enforcement_is_off(make_engine, own_log):
    engine = make_engine("&foreign_keys=false")
    fill(engine)
    with engine.begin() as connection:
        connection.exec_driver_sql("INSERT INTO children0 VALUES (9, 9)")
    with own_log.at_level(logging.WARNING, "sqlalchemy_dqlite"):
        run(engine, rebuild_all)
    (record,) = own_log.records
    assert "children0" in record.getMessage()


def test_parent_rebuild_is_refused_if_foreign_keys_can_no_longer_be_disabled(enforced):
    with enforced.connect() as connection:
        connection.exec_driver_sql("INSERT INTO parents VALUES (2, 'Ben')")
        op = Operations(MigrationContext.configure(connection))
        with pytest.raises(CommandError):
            rebuild(op)
        connection.rollback()
    check_children(enforced)


def test_a_table_without_children_may_be_rebuilt_any_time(enforced):
    with enforced.connect() as connection:
        connection.exec_driver_sql("CREATE TABLE alone (id INTEGER PRIMARY KEY, name TEXT)")
        rebuild(Operations(MigrationContext.configure(connection)), "alone")
        connection.commit()


@pytest.mark.parametrize("each", [True, False], ids=["one for each", "one transaction"])
def test_child_rows_survive_with_sqlalchemys_begin_and_foreign_key_listeners(make_engine, each):
    """The application sends its own BEGIN, and enforces foreign keys."""
    engine = make_engine()
    begin_by_oneself(engine)
    enforce_foreign_keys(engine)
    fill(engine)
    with engine.connect() as connection:
        run_revisions(connection, [rebuild, rebuild_all], transaction_per_migration=each)
    check_children(engine)
    with engine.connect() as connection:
        assert are_on(connection)


@pytest.mark.parametrize("scheme", ["dqlite"])
def test_foreign_key_warning_is_printed_with_alembics_default_logging_config(
    make_engine, url, tmp_path
):
    """Their env.py switches off all loggers that alembic.ini does not name."""
    fill(make_engine())
    url += f"{'&' if '?' in url else '?'}foreign_keys=false"
    Migrations(tmp_path, url).add('op.execute("INSERT INTO children0 VALUES (9, 9)")')
    ini = tmp_path / "alembic.ini"
    ini.write_text(ini.read_text().replace("driver://user:pass@localhost/dbname", url))
    line = [sys.executable, "-m", "alembic", "upgrade", "head"]
    done = subprocess.run(line, cwd=tmp_path, check=True, capture_output=True, text=True)
    assert "rows break foreign keys" in done.stderr


def orphan(make_engine, sql="INSERT INTO children0 VALUES (9, 9)"):
    with make_engine("&foreign_keys=false").begin() as connection:
        connection.exec_driver_sql(sql)


def script(*statements):
    return lambda op: [op.execute(sql) for sql in statements]


def count(engine, table):
    with engine.connect() as connection:
        return connection.exec_driver_sql(f"SELECT count(*) FROM {table}").scalar()


@pytest.mark.parametrize(
    "work",
    [
        rebuild,
        script("UPDATE children0 SET id = id + 100, parent = parent"),
        script("ALTER TABLE children0 RENAME TO kids", "ALTER TABLE parents RENAME TO folks"),
        script(
            "CREATE TABLE new (parent TEXT REFERENCES parents (id))",
            "INSERT INTO new SELECT parent FROM children0",
            "DROP TABLE children0",
            "ALTER TABLE new RENAME TO children0",
        ),
    ],
)
def test_existing_orphan_row_only_logs_a_warning(enforced, make_engine, own_log, work):
    orphan(make_engine)
    run(enforced, work)
    assert count(enforced, "alembic_version") == 1
    (message,) = own_log.messages
    assert "as they did before the migration" in message


@pytest.mark.parametrize(
    "statements",
    [
        ["INSERT INTO children0 VALUES (10, 9)"],
        ["DELETE FROM children0 WHERE id = 9", "INSERT INTO children0 VALUES (9, 8)"],
        ['DELETE FROM main."Parents"'],
        ["WITH n(i) AS (SELECT 5) UPDATE OR IGNORE parents SET id = (SELECT i FROM n)"],
        ["DROP TABLE IF EXISTS parents"],
        ["UPDATE parents SET name = 1, 'id' = 5"],
        ["UPDATE parents SET oid = 5"],
        ["INSERT INTO parents VALUES (1, '') ON CONFLICT DO UPDATE SET id = 5"],
        [
            "CREATE TABLE g (n, parent AS (n + 1) REFERENCES parents)",
            "INSERT INTO g VALUES (0)",
            "UPDATE g SET n = 7",
        ],
        ["ALTER TABLE children0 RENAME TO kids", "UPDATE kids SET parent = 9"],
        ["ALTER TABLE nodes ADD COLUMN owner REFERENCES parents DEFAULT 7"],
        [
            "CREATE UNIQUE INDEX one ON parents (name)",
            "REPLACE INTO parents VALUES (2, 'Ann')",
        ],
        [
            "CREATE TABLE log (n)",
            "CREATE TRIGGER t AFTER INSERT ON log BEGIN DELETE FROM parents; END",
            "INSERT INTO log VALUES (1)",
        ],
        [
            "CREATE TABLE w (id PRIMARY KEY REFERENCES parents) WITHOUT ROWID",
            "INSERT INTO w VALUES (4)",
        ],
    ],
)
@pytest.mark.parametrize("scheme", ["dqlite"])
def test_a_new_orphan_fails_the_run_beside_an_old_one(enforced, make_engine, statements):
    orphan(make_engine)
    with pytest.raises(sa.exc.IntegrityError, match=r"rows? break.*nothing was migrated"):
        run(enforced, script(*statements))
    assert (count(enforced, "parents"), count(enforced, "children0")) == (1, 3)


def test_a_key_that_loses_its_parent_column_fails_the_run(enforced):
    replace = script("DROP TABLE parents", "CREATE TABLE parents (id, name)")
    with pytest.raises(sa.exc.IntegrityError, match="foreign key mismatch"):
        run(enforced, replace)


def test_already_invalid_foreign_key_does_not_fail_the_migration(enforced, make_engine):
    orphan(make_engine, "CREATE TABLE odd (name REFERENCES parents (name))")
    run(enforced, script("UPDATE parents SET name = 'Eve'"))
    assert count(enforced, "alembic_version") == 1


@pytest.mark.parametrize("scheme", ["dqlite"])
def test_foreign_key_check_is_skipped_for_changes_that_cannot_break_keys(family):
    work = script(
        "ALTER TABLE children0 ADD COLUMN flag INTEGER NOT NULL DEFAULT 0",
        "CREATE INDEX ix ON children1 (parent)",
        "INSERT INTO parents VALUES (2, 'Ben')",
        "UPDATE parents SET name = upper(name) WHERE id = 2",
        "UPDATE children0 SET flag = 1",
    )
    with family.connect() as connection:
        sent = []
        connection.connection.set_trace_callback(sent.append)
        run_revisions(connection, [work])
    assert "COMMIT" in sent
    assert not any("foreign_key_check" in sql for sql in sent)


@pytest.mark.parametrize("way", [run, run_inside, run_each])
@pytest.mark.parametrize("last", ["ON", "OFF"])
@pytest.mark.parametrize("suffix", ["&foreign_keys=false", ""])
def test_foreign_keys_pragma_of_a_revision_is_reset_after_the_migration(
    make_engine, way, last, suffix
):
    engine = make_engine(suffix, pool_size=1, max_overflow=0)
    way(
        engine,
        script("PRAGMA foreign_keys=OFF", "CREATE TABLE t (n)", f"PRAGMA foreign_keys={last}"),
    )
    with engine.connect() as connection:
        assert are_on(connection) is (not suffix)


def test_foreign_keys_pragma_of_env_py_does_not_leak_into_the_pool(make_engine):
    engine = make_engine("&foreign_keys=true", pool_size=1, max_overflow=0)
    with engine.begin() as connection:
        connection.exec_driver_sql("PRAGMA foreign_keys=OFF")
        run_revisions(connection, [script("CREATE TABLE t (n)")])
    with engine.connect() as connection:
        assert are_on(connection)


def test_an_autocommit_block_enforces_keys(enforced):
    def upgrade(op):
        with op.get_context().autocommit_block():
            with pytest.raises(sa.exc.IntegrityError):
                op.execute("DELETE FROM parents")
            op.execute("DELETE FROM nodes WHERE id = 2")

    run(enforced, upgrade)
    assert (count(enforced, "parents"), count(enforced, "nodes")) == (1, 1)


def test_an_error_says_that_orphans_are_stored(enforced):
    def upgrade(op):
        with op.get_context().autocommit_block():
            op.execute("PRAGMA foreign_keys = OFF")
            op.execute("DELETE FROM parents")

    with pytest.raises(sa.exc.IntegrityError, match="a part of 'upgrade  -> 1' is stored"):
        run(enforced, upgrade)
    assert count(enforced, "parents") == 0


def test_a_commit_of_a_revision_stores_no_orphans(enforced):
    with pytest.raises(sa.exc.IntegrityError, match="nothing was migrated"):
        run(enforced, script("DELETE FROM parents", "COMMIT"))
    check_children(enforced)


def test_keys_are_off_again_after_a_commit_of_a_revision(enforced):
    run(enforced, script("COMMIT"), rebuild_all)
    check_children(enforced)


def test_rebuild_inside_the_callers_savepoint_keeps_child_rows(enforced):
    with enforced.begin() as connection, connection.begin_nested():
        run_revisions(connection, [rebuild_all])
    check_children(enforced)
    with enforced.connect() as connection:
        assert are_on(connection)


def test_tables_with_capitals_beyond_ascii_are_checked(make_engine):
    db = make_engine("&foreign_keys=true")
    with db.begin() as connection:
        for name in ("Äpfel", "äpfel"):
            connection.exec_driver_sql(f"CREATE TABLE {name} (id INTEGER PRIMARY KEY)")
        connection.exec_driver_sql("CREATE TABLE Öl (apple REFERENCES ÄPFEL)")
        connection.exec_driver_sql("INSERT INTO Äpfel VALUES (1)")
        connection.exec_driver_sql("INSERT INTO Öl VALUES (1)")
    with pytest.raises(sa.exc.IntegrityError, match=r"Öl.*Äpfel"), db.connect() as connection:
        run_revisions(connection, [lambda op: op.execute("DELETE FROM Äpfel")])
