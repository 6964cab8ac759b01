"""The manual's recipes that convert stored values keep NULL, and what they cannot convert."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations
from alembic.util import CommandError

from tests.support.generic_types import KEY
from tests.support.reader import blocks

TOPICS = Path(__file__).resolve().parents[2] / "docs" / "topics"


@pytest.fixture
def connection(single, database):
    url = f"dqlite://{single.addresses[0]}/{database}"
    with sa.create_engine(url, poolclass=sa.NullPool).connect() as opened:
        yield opened


def convert(connection, purpose, column, kind, values):
    """Return what the expression that the page has for `purpose` makes of these values."""
    page = (TOPICS / "change-tables.md").read_text(encoding="utf-8")
    (using,) = re.findall(rf"^\| .*{purpose}.* \| `(.*)` \|$", page, re.M)
    connection.exec_driver_sql(f"CREATE TABLE t ({column})")
    connection.exec_driver_sql("INSERT INTO t VALUES (?)", list(zip(values)))
    op = Operations(MigrationContext.configure(connection))
    op.alter_column("t", column, type_=kind, dqlite_using=using)
    return connection.exec_driver_sql("SELECT * FROM t").scalars().all()


@pytest.mark.parametrize(
    ("purpose", "column", "kind", "values"),
    [
        ("since 1970", "created", sa.DateTime, {1.25: "1970-01-01 00:00:01.250000"}),
        ("hyphens", "id", sa.String(36), {KEY.hex: str(KEY), str(KEY): str(KEY), "": ""}),
        ("JSON string", "note", sa.JSON, {"null": '"null"', "": '""'}),
    ],
)
def test_conversion_keeps_null_and_the_whole_value(connection, purpose, column, kind, values):
    assert convert(connection, purpose, column, kind, [None, *values]) == [None, *values.values()]


def test_number_that_is_no_time_fails_instead_of_becoming_null(connection):
    with pytest.raises(CommandError, match="1700000000000"):
        convert(connection, "since 1970", "created", sa.DateTime, [1_700_000_000_000])


def test_boolean_repair_converts_only_known_words(connection):
    values = {"f": 0, "False": 0, "off": 0, "t": 1, "YES": 1, 0: 0, 1: 1, None: None, "?": "?"}
    connection.exec_driver_sql("CREATE TABLE users (is_admin BOOLEAN)")
    connection.exec_driver_sql("INSERT INTO users VALUES (?)", list(zip(values)))
    (repair,) = blocks(TOPICS / "coming-from-postgresql.md", "sql")
    connection.exec_driver_sql(repair.code)
    stored = connection.exec_driver_sql("SELECT * FROM users").scalars().all()
    assert stored == list(values.values())


@pytest.mark.parametrize("declared", ["TEXT", "BOOLEAN"])
def test_booleans_from_csv_are_repaired(connection, declared):
    values = {"t": True, "f": False, "False": False, "YES": True, "0": False, "1": True, None: None}
    if declared == "TEXT":  # as in a table that `load` created, where an empty field stayed ''
        values[""] = None
    connection.exec_driver_sql(f"CREATE TABLE users (is_admin {declared})")
    connection.exec_driver_sql("INSERT INTO users VALUES (?)", list(zip([*values, "?"])))
    shown = blocks(TOPICS / "upgrade.md", "sql", "python")
    count, migration = (each for each in shown if "booleans" in each.test)
    assert connection.exec_driver_sql(count.code).scalar() > 1

    correction = "UPDATE users SET is_admin = NULL WHERE is_admin = '?'"
    if declared == "TEXT":
        names = {"op": Operations(MigrationContext.configure(connection)), "sa": sa}
        with pytest.raises(CommandError, match=r"the value '\?'"):
            exec(migration.code, names)  # noqa: S102 - the manual's own code
        connection.exec_driver_sql(correction)
        exec(migration.code, names)  # noqa: S102
    else:
        (update,) = blocks(TOPICS / "coming-from-postgresql.md", "sql")
        connection.exec_driver_sql(update.code)
        assert connection.exec_driver_sql(count.code).scalar() == 1
        connection.exec_driver_sql(correction)

    assert connection.exec_driver_sql(count.code).scalar() == 0
    users = sa.table("users", sa.column("is_admin", sa.Boolean))
    assert connection.scalars(sa.select(users)).all() == [*values.values(), None]
