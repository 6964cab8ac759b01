"""`respell_times` makes the time columns of 0.8.0 uniform, and loses nothing."""

from __future__ import annotations

import pytest
import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations
from alembic.util import CommandError
from sqlalchemy.dialects import sqlite

from dqlite_dbapi.sql.ddl import Definition
from sqlalchemy_dqlite import respell_times
from tests.support.migrations import respell

RUNS = """
CREATE TABLE t (
    at /* UTC */ DATETIME PRIMARY KEY, edited /* UTC */ TIMESTAMP DEFAULT (CURRENT_TIMESTAMP),
    copy /* UTC */ DATETIME AS (at), local DATETIME);
CREATE TABLE lines (run /* UTC */ DATETIME REFERENCES t (at) ON DELETE CASCADE);
INSERT INTO t VALUES ('2026-07-01 14:00:00+02:00', '2026-07-02 00:00:00', '2026-07-02T10:00');
INSERT INTO t VALUES ('2026-07-01T14:00:00.999999Z', NULL, NULL);
INSERT INTO lines SELECT at FROM t;
CREATE TRIGGER touch AFTER UPDATE ON t BEGIN DELETE FROM lines; END;
"""


def test_times_get_one_spelling_and_the_new_clock(site):
    site.script(RUNS)
    assert respell(site.engine) == []
    assert site.rows("SELECT +at, +edited, +local FROM t JOIN lines ON run = at ORDER BY at") == [
        ("2026-07-01 12:00:00.000000", "2026-07-02 00:00:00.000000", "2026-07-02T10:00"),
        ("2026-07-01 14:00:00.999999", None, None),
    ]
    columns = Definition.parse("t", site.sql()).columns
    assert [each.is_uniform for each in columns] == [True, True, True, False]
    assert [each.type for each in columns] == ["DATETIME", "TIMESTAMP", "DATETIME", "DATETIME"]
    assert site.rows("INSERT INTO t (at) VALUES (1) RETURNING length(edited)") == [(26,)]
    assert respell(site.engine) == []


@pytest.mark.parametrize("second", ["'2026-07-01 12:00:00.000000'", "'soon'"])
def test_a_table_that_would_lose_a_row_or_a_value_is_left(site, second, caplog):
    site.script(f"""{RUNS}
        CREATE TABLE odd (at /* UTC */ DATETIME UNIQUE ON CONFLICT REPLACE);
        INSERT INTO odd VALUES ('2026-07-01 12:00:00'), ({second})""")
    before = site.rows("SELECT +at FROM odd")
    assert respell(site.engine) == ["odd"]
    assert "odd keeps its spellings" in caplog.text
    assert site.rows("SELECT +at FROM odd") == before
    assert "uniform" in site.sql()


@pytest.mark.parametrize("offset", ["+02", "+0200", " +02:00", "-00", " UTC"])
def test_offsets_of_other_programs_are_converted(site, offset):
    hour = 14 if "2" in offset else 12
    site.script("CREATE TABLE t (at /* UTC */ DATETIME DEFAULT (datetime('now')))")
    site.script(f"INSERT INTO t VALUES ('2026-07-01 {hour}:00:00{offset}'), ('2026-07-01')")
    assert respell(site.engine) == []
    times = [("2026-07-01 12:00:00.000000",), ("2026-07-01 00:00:00.000000",)]
    assert site.rows("SELECT +at FROM t") == times
    assert "%f000" in site.sql()


def test_no_option_makes_a_column_uniform_that_keeps_other_values(site, make_engine, caplog):
    site.script("CREATE TABLE t (at /* UTC */ DATETIME); INSERT INTO t VALUES ('soon')")
    assert respell(make_engine("&strict_migrations=false")) == ["t"]
    assert "uniform" not in site.sql()
    assert "strict_migrations" not in caplog.text


def test_a_column_with_a_format_of_its_own_stays(site):
    at = sa.Column("at", sqlite.DATETIME(truncate_microseconds=True))
    table = sa.Table("t", sa.MetaData(), at)
    table.create(site.engine)
    assert respell(site.engine, target_metadata=table.metadata) == []
    assert "uniform" not in site.sql()


def test_a_script_is_refused():
    context = MigrationContext.configure(url="dqlite://", opts={"as_sql": True})
    with pytest.raises(CommandError, match="without --sql"):
        respell_times(Operations(context))


def test_the_revision_also_runs_on_another_database():
    engine = sa.create_engine("sqlite://")
    assert respell(engine) == []
    engine.dispose()
