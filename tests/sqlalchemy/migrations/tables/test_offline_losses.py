"""A script from `--sql` fails rather than lose what the run online keeps."""

from __future__ import annotations

import io
from contextlib import closing

import pytest
import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations

import dqlite_dbapi
from tests.support.migrations import configure

TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY{}, c TEXT{}); INSERT INTO t (id) VALUES (1);"
TRIGGER = "CREATE TRIGGER noted AFTER DELETE ON t BEGIN SELECT 1; END"
INDEX = "CREATE INDEX by_c ON t (c)"
UNIQUE = "CREATE UNIQUE INDEX by_c ON t (c)"


def rebuild(op, *items, drops=(), **options):
    columns = sa.Column("id", sa.Integer, primary_key=True), sa.Column("c", sa.Text)
    table = sa.Table("t", sa.MetaData(), *columns, *items, **options)
    with op.batch_alter_table("t", copy_from=table) as batch:
        batch.alter_column("c", type_=sa.Integer)
        for name in drops:
            batch.drop_column(name)


def executing(*statements):
    return lambda op: [op.execute(each) for each in statements]


@pytest.fixture
def driver(single, database):
    with closing(dqlite_dbapi.connect(single.addresses, database, autocommit=True)) as connection:
        yield connection


def script_of(*revisions, scheme="dqlite", **options):
    output = io.StringIO()
    connection = sa.create_mock_engine(f"{scheme}://host/shop", None)
    options |= {"as_sql": True, "output_buffer": output, "literal_binds": True}
    context = configure(connection, revisions, **options)
    with context.begin_transaction():
        context.run_migrations()
    return output.getvalue()


@pytest.mark.parametrize(
    ("schema", "loss"),
    [
        (TABLE.format("", "") + TRIGGER, "the trigger noted"),
        (TABLE.format("", "") + INDEX, "the index by_c"),
        (TABLE.format("", ", more TEXT"), "the column more"),
        (TABLE.format("", " collate nocase"), "a COLLATE"),
    ],
)
def test_a_script_stops_before_the_loss_even_without_a_transaction(driver, schema, loss):
    driver.executescript(schema)
    stored = "SELECT sql FROM sqlite_master WHERE tbl_name = 't'"
    before = driver.execute(stored).fetchall()
    with pytest.raises(dqlite_dbapi.OperationalError, match=f"rebuild of t would lose .*{loss}"):
        driver.executescript(script_of(rebuild, transactional_ddl=False))
    assert driver.execute(stored).fetchall() == before


def test_a_script_for_sqlite_does_not_lose_autoincrement(driver):
    driver.executescript(TABLE.format(" AUTOINCREMENT", ""))
    with pytest.raises(dqlite_dbapi.OperationalError, match="would lose AUTOINCREMENT"):
        driver.executescript(script_of(rebuild, scheme="sqlite+dqlite"))


def test_what_a_later_statement_creates_again_or_drops_is_no_loss(driver):
    def restore(op):
        op.execute(f"SELECT 1; -- as before\n{TRIGGER}")
        op.drop_index("by_c", if_exists=True)

    driver.executescript(f"{TABLE.format('', '')} {TRIGGER}; {INDEX}")
    driver.executescript(script_of(rebuild, restore))
    names = driver.execute("SELECT name FROM sqlite_master WHERE tbl_name = 't'").fetchall()
    assert names == [("t",), ("noted",)]


@pytest.mark.parametrize(
    ("stored", "later"),
    [
        (TRIGGER, ["DELETE FROM t", TRIGGER]),
        (TRIGGER, ["DELETE FROM t", "DROP TRIGGER IF EXISTS noted"]),
        (TRIGGER, ["DELETE FROM t", "DROP TABLE t"]),
        (TRIGGER, ["DROP TRIGGER noted", TRIGGER]),
        (INDEX, ["DROP INDEX by_c"]),
        (UNIQUE, ["INSERT OR IGNORE INTO t (c) VALUES (1), (1)", "DROP INDEX IF EXISTS by_c"]),
    ],
)
def test_it_is_a_loss_if_a_statement_would_miss_it(driver, stored, later):
    driver.executescript(TABLE.format("", "") + stored)
    with pytest.raises(dqlite_dbapi.OperationalError, match=r"would lose the (trigger|index)"):
        driver.executescript(script_of(rebuild, executing(*later)))


@pytest.mark.parametrize(
    "stored", [UNIQUE, f"{INDEX} WHERE c > 0", INDEX.replace("(c)", "(c COLLATE NOCASE)")]
)
def test_the_name_of_an_index_in_copy_from_is_not_enough(driver, stored):
    def upgrade(op):
        rebuild(op, sa.Index("by_c", "c"))

    driver.executescript(TABLE.format("", "") + stored)
    driver.executescript(script_of(upgrade, executing("DROP INDEX by_c", stored)))
    with pytest.raises(dqlite_dbapi.OperationalError, match="would lose the index by_c"):
        driver.executescript("DROP TABLE alembic_version;" + script_of(upgrade))


@pytest.mark.parametrize(
    ("schema", "revisions"),
    [
        (TABLE.format("", "") + INDEX, [rebuild, executing("UPDATE t SET c = 1", INDEX)]),
        (TABLE.format("", "") + TRIGGER, [rebuild, lambda op: op.drop_table("t")]),
        (TABLE.format(" AUTOINCREMENT", ""), [lambda op: rebuild(op, sqlite_autoincrement=False)]),
        (
            TABLE.format("", "") + UNIQUE,
            [lambda op: rebuild(op, sa.Index("by_c", "c", unique=True))],
        ),
        (
            TABLE.format("", ", d TEXT COLLATE NOCASE") + "CREATE INDEX by_d ON t (d)",
            [lambda op: rebuild(op, sa.Column("d", sa.Text), drops=["d"])],
        ),
    ],
)
def test_a_script_that_loses_nothing_runs(driver, schema, revisions):
    driver.executescript(schema)
    driver.executescript(script_of(*revisions))
    assert driver.execute("SELECT count(*) FROM alembic_version").fetchone() == (1,)


def test_operations_outside_a_run_have_the_check_too(driver):
    output = io.StringIO()
    options = {"as_sql": True, "output_buffer": output}
    context = MigrationContext.configure(dialect_name="dqlite", opts=options)
    rebuild(Operations(context), sa.Index("by_c", "c"))
    driver.executescript(TABLE.format("", "") + INDEX)
    driver.executescript(f"{output.getvalue()} {TRIGGER}")
    with pytest.raises(dqlite_dbapi.OperationalError, match="would lose the trigger noted"):
        driver.executescript(output.getvalue())


def test_a_script_keeps_the_tabs_of_strings(driver):
    def upgrade(op):
        columns = sa.Column("a", sa.Text, server_default="\t"), sa.Column("b", sa.Text)
        op.bulk_insert(op.create_table("t", *columns), [{"b": "1\t2"}])
        op.execute("UPDATE t SET b = b || '\t'")

    driver.executescript(script_of(upgrade))
    assert driver.execute("SELECT * FROM t").fetchall() == [("\t", "1\t2\t")]
