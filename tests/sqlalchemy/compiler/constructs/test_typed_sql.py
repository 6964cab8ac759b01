"""Typed SQL in which SQLite would take a time for its year is refused."""

from __future__ import annotations

from datetime import datetime, timedelta

import pytest
import sqlalchemy as sa
from sqlalchemy.exc import CompileError

from tests.support.migrations import run_revisions

NOW, DAY = datetime(2026, 7, 1), timedelta(1)
t = sa.Table("t", sa.MetaData(), sa.Column("at", sa.DateTime))


@pytest.mark.parametrize(
    ("sql", "value"), [("at + :x", DAY), ("at-:x", DAY), (":x - at", NOW), (":x\n+ 1", NOW.date())]
)
def test_bound_time_beside_a_sign_is_refused(connection, sql, value):
    with pytest.raises(CompileError, match=r"column \+ delta"):
        connection.execute(sa.select(t).where(sa.text(f"{sql} < 5").bindparams(x=value)))


def test_time_of_an_execution_is_refused_unless_it_is_sent_as_a_number(connection):
    query = sa.text("SELECT :x - 1")
    assert connection.scalar(query, {"x": 3}) == 2
    with pytest.raises(CompileError, match=":x"):
        connection.execute(query, {"x": NOW})
    connection.connection.driver_connection.register_adapter(datetime, lambda at: at.month)
    assert connection.scalar(query, {"x": NOW}) == 6


@pytest.mark.parametrize(
    "sql", ["julianday(:x) - julianday(:x) + 1", ":x = :x -- today", "1 AND -----\n:x > ''"]
)
def test_time_that_is_not_added_is_taken(connection, sql):
    assert connection.scalar(sa.text(f"SELECT {sql}").bindparams(x=NOW)) == 1


@pytest.mark.skipif(not hasattr(sa, "tstring"), reason="needs SQLAlchemy 2.1")
def test_template_string_has_to_compute_in_its_braces(connection):
    t.create(connection)
    connection.execute(t.insert(), [{"at": NOW - 2 * DAY}, {"at": NOW}])
    with pytest.raises(CompileError, match="braces"):
        connection.execute(t.delete().where(sa.tstring(t"{t.c.at} + {DAY} < {NOW}")))
    deleted = connection.execute(t.delete().where(sa.tstring(t"{t.c.at + DAY} < {NOW}")))
    assert deleted.rowcount == 1


CAST = "CAST(at AS DATE)"


@pytest.mark.parametrize(
    "revision",
    [
        lambda op: op.create_index("by_day", "t", [sa.text(CAST)]),
        lambda op: op.add_column("t", sa.Column("day", sa.Date, sa.Computed(CAST.lower()))),
        lambda op: op.create_check_constraint("late", "t", f"{CAST} > '2020-01-01'"),
        lambda op: op.create_table(
            "u", sa.Column("at", sa.DateTime), sa.Column("day", sa.Date, sa.Computed(CAST))
        ),
    ],
)
def test_typed_cast_to_a_date_is_refused_in_ddl(connection, revision):
    t.create(connection)
    connection.commit()
    with pytest.raises(CompileError, match=r"date\(\.\.\.\)"):
        run_revisions(connection, [revision])


def test_ddl_takes_the_construct_and_the_words_elsewhere(connection):
    day = sa.Column("date", sa.Date, sa.Computed(sa.cast(sa.column("at", sa.DateTime), sa.Date)))
    note = sa.Column("note", sa.Text, server_default=CAST)
    u = sa.Table("u", sa.MetaData(), sa.Column("at", sa.DateTime), day, note)
    u.create(connection)
    connection.execute(u.insert(), {"at": NOW})
    assert connection.execute(u.select()).one() == (NOW, NOW.date(), CAST)
