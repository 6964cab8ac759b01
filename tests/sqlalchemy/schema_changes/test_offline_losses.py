"""A script from `--sql` fails rather than lose what the run online keeps."""

from __future__ import annotations

import io
from contextlib import closing

import pytest
import sqlalchemy as sa

import dqlite_dbapi
from tests.support.migrations import configure

TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY{}, c TEXT{}); INSERT INTO t (id) VALUES (1);"
TRIGGER = "CREATE TRIGGER noted AFTER DELETE ON t BEGIN SELECT 1; END"
INDEX = "CREATE INDEX by_c ON t (c)"


def rebuild(op):
    columns = sa.Column("id", sa.Integer, primary_key=True), sa.Column("c", sa.Text)
    table = sa.Table("t", sa.MetaData(), *columns, sqlite_autoincrement=False)
    with op.batch_alter_table("t", copy_from=table) as batch:
        batch.alter_column("c", type_=sa.Integer)


@pytest.fixture
def driver(single, database):
    with closing(dqlite_dbapi.connect(single.addresses, database, autocommit=True)) as connection:
        yield connection


def script_of(*revisions, **options):
    output = io.StringIO()
    connection = sa.create_mock_engine("dqlite://host/shop", None)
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
        (TABLE.format("", " collate nocase"), "COLLATE"),
        (TABLE.format(" AUTOINCREMENT", ""), "AUTOINCREMENT"),
    ],
)
def test_a_script_stops_before_the_loss_even_without_a_transaction(driver, schema, loss):
    driver.executescript(schema)
    stored = "SELECT sql FROM sqlite_master WHERE tbl_name = 't'"
    before = driver.execute(stored).fetchall()
    with pytest.raises(dqlite_dbapi.OperationalError, match=f"rebuild of t would lose .*{loss}"):
        driver.executescript(script_of(rebuild, transactional_ddl=False))
    assert driver.execute(stored).fetchall() == before


def test_what_a_later_statement_creates_again_or_drops_is_no_loss(driver):
    def restore(op):
        op.execute(f"SELECT 1; -- as before\n{TRIGGER}")
        op.drop_index("by_c", if_exists=True)

    driver.executescript(f"{TABLE.format('', '')} {TRIGGER}; {INDEX}")
    driver.executescript(script_of(rebuild, restore))
    names = driver.execute("SELECT name FROM sqlite_master WHERE tbl_name = 't'").fetchall()
    assert names == [("t",), ("noted",)]


def test_a_script_keeps_the_tabs_of_strings(driver):
    def upgrade(op):
        columns = sa.Column("a", sa.Text, server_default="\t"), sa.Column("b", sa.Text)
        op.bulk_insert(op.create_table("t", *columns), [{"b": "1\t2"}])
        op.execute("UPDATE t SET b = b || '\t'")

    driver.executescript(script_of(upgrade))
    assert driver.execute("SELECT * FROM t").fetchall() == [("\t", "1\t2\t")]
