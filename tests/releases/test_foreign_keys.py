"""The upgrade steps for foreign keys, on data that 0.7.0 wrote while they were off."""

from __future__ import annotations

from contextlib import ExitStack

import pytest
import sqlalchemy as sa

from dqlite_node import Node
from tests.releases.builds import release_of, run
from tests.releases.marks import BUILD_TIMEOUT
from tests.support.migrations import run_revisions

pytestmark = BUILD_TIMEOUT

#: The last release whose engines had foreign keys off by default.
KEYS_OFF = release_of("0.7.0")
PROGRAM = """
import sys
import sqlalchemy as sa
from dqlite_node import Node

with Node(sys.argv[2], sys.argv[1]):
    engine = sa.create_engine(f"dqlite://{sys.argv[2]}/shop")
    with engine.begin() as connection:
        for sql in sys.argv[3].split(";"):
            connection.exec_driver_sql(sql)
    engine.dispose()
"""


@pytest.fixture
def upgraded(python_of, tmp_path, address):
    """Runs a script with the old release, and returns today's connection to its data."""
    with ExitStack() as stack:

        def upgrade(script):
            run(python_of(KEYS_OFF), "-c", PROGRAM, tmp_path / "data", address, script)
            stack.enter_context(Node(address, tmp_path / "data"))
            engine = sa.create_engine(f"dqlite://{address}/shop", isolation_level="AUTOCOMMIT")
            stack.callback(engine.dispose)
            return stack.enter_context(engine.connect()).exec_driver_sql

        yield upgrade


def test_old_orphans_stay_usable_and_can_be_found_and_removed(upgraded):
    sql = upgraded("""
        CREATE TABLE customers (id INTEGER PRIMARY KEY);
        CREATE TABLE orders (customer REFERENCES customers ON DELETE CASCADE, note);
        INSERT INTO customers VALUES (1), (2);
        INSERT INTO orders VALUES (1, ''), (2, '');
        DELETE FROM customers WHERE id = 1
    """)
    assert sql("UPDATE orders SET note = 'seen'").rowcount == 2
    with pytest.raises(sa.exc.IntegrityError):
        sql("UPDATE orders SET customer = 1 WHERE customer = 1")

    ((table, rowid, *_),) = sql("PRAGMA foreign_key_check").all()
    sql(f"DELETE FROM {table} WHERE rowid = {rowid}")
    assert sql("PRAGMA foreign_key_check").all() == []
    sql("DELETE FROM customers")
    assert sql("SELECT * FROM orders").all() == []


def test_a_unique_index_mends_a_key_to_columns_that_were_not_unique(upgraded):
    sql = upgraded("""
        CREATE TABLE countries (code);
        CREATE TABLE cities (country REFERENCES countries (code));
        INSERT INTO countries VALUES ('fr'), ('de');
        INSERT INTO cities VALUES ('fr')
    """)
    assert sql("SELECT * FROM cities").all() == [("fr",)]
    for statement in "PRAGMA foreign_key_check", "DELETE FROM countries WHERE code = 'de'":
        with pytest.raises(sa.exc.OperationalError, match="foreign key mismatch") as raised:
            sql(statement)
        assert "create a unique index" in raised.value.orig.hint

    sql("CREATE UNIQUE INDEX countries_code ON countries (code)")
    assert sql("PRAGMA foreign_key_check").all() == []
    assert sql("DELETE FROM countries WHERE code = 'de'").rowcount == 1


def test_a_migration_drops_a_key_whose_parent_table_is_missing(upgraded):
    sql = upgraded("""
        CREATE TABLE cities (country, CONSTRAINT lost FOREIGN KEY (country) REFERENCES countries);
        INSERT INTO cities VALUES ('fr')
    """)
    with pytest.raises(sa.exc.OperationalError, match="no such table") as raised:
        sql("INSERT INTO cities VALUES ('de')")
    assert "drop the key" in raised.value.orig.hint

    run_revisions(sql.__self__, [lambda op: op.drop_constraint("lost", "cities", "foreignkey")])
    sql("INSERT INTO cities VALUES ('de')")
    assert sql("SELECT * FROM cities").all() == [("fr",), ("de",)]
