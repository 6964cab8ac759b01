"""The mark for UTC follows each change of a table, online and in scripts."""

from __future__ import annotations

import random
from datetime import datetime

import pytest
import sqlalchemy as sa
from alembic import command
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext

import dqlite_dbapi
from dqlite_dbapi.sql.ddl import Definition
from sqlalchemy_dqlite.common.clock import DEFAULT_NOW
from tests.support.migrations import Migrations

OLD = "CREATE TABLE t (id INTEGER PRIMARY KEY, at DATETIME, s TEXT)"
NEW = OLD.replace("at DATETIME", "at /* UTC */ DATETIME")
COPY = sa.Table(
    "t",
    sa.MetaData(),
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("at", sa.DateTime),
    sa.Column("s", sa.Text),
)


def add(batch):
    batch.add_column(sa.Column("more", sa.DateTime))


def convert(batch):
    batch.alter_column("at", type_=sa.DateTime, dqlite_using="at")


def marked(site):
    return " ".join(each.name for each in Definition.parse("t", site.sql()).columns if each.is_utc)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("calls", "in_new", "in_old"),
    [
        ([add], "at more", ""),
        ([convert], "at", "at"),
        ([add, convert], "at more", "at more"),
        ([add, lambda b: b.drop_column("at")], "more", "more"),
        ([lambda b: b.alter_column("at", type_=sa.TIMESTAMP(timezone=True))], "at", ""),
        ([lambda b: b.alter_column("at", new_column_name="b", nullable=False)], "b", ""),
        ([lambda b: b.alter_column("at", type_=sa.Text)], "", ""),
        ([lambda b: b.alter_column("s", type_=sa.DateTime)], "at s", ""),
    ],
)
@pytest.mark.parametrize("arguments", [{}, {"recreate": "always", "copy_from": COPY}])
def test_a_batch_marks_only_what_is_known_to_be_utc(site, calls, arguments, in_new, in_old):
    for table, expected in ((NEW, in_new), (OLD, in_old)):
        site.script(f"DROP TABLE IF EXISTS t; {table}")
        site.batch(*calls, **arguments)
        assert marked(site) == expected


def test_text_that_becomes_a_marked_time_is_converted_to_utc(site):
    site.script(f"{NEW}; INSERT INTO t (s) VALUES ('2027-03-01T12:00:00+09:00')")
    site.batch(lambda batch: batch.alter_column("s", type_=sa.DateTime))
    assert site.rows("SELECT s || '' FROM t") == [("2027-03-01 03:00:00.000000",)]


def test_a_script_keeps_the_mark_and_fails_before_it_would_add_one(site):
    site.script(NEW)
    site.offline(recreate="always", copy_from=COPY)
    assert marked(site) == "at"

    site.script(f"DROP TABLE t; {OLD}")
    with pytest.raises(sa.exc.DBAPIError, match=r"t\.at has times of an unknown zone"):
        site.offline(recreate="always", copy_from=COPY)
    with pytest.raises(sa.exc.DBAPIError, match="unknown zone"):
        site.offline(add)
    site.offline(convert, copy_from=COPY)
    site.offline(add)
    assert marked(site) == "at more"


def is_uniform(site):
    return Definition.parse("t", site.sql()).column("at").is_uniform


def test_a_column_becomes_uniform_only_with_its_times(site):
    site.script(f"{NEW}; INSERT INTO t (at) VALUES ('2027-03-01T12:00:00+09:00'), (NULL)")
    site.batch(lambda b: b.alter_column("at", type_=sa.TIMESTAMP), recreate="always")
    site.batch(recreate="always", copy_from=COPY)
    assert not is_uniform(site)
    for _ in range(2):
        site.offline(recreate="always", copy_from=COPY)
        assert is_uniform(site)
        assert site.rows("SELECT at || '' FROM t") == [("2027-03-01 03:00:00.000000",), (None,)]
    site.batch(lambda b: b.alter_column("at", type_=sa.TIMESTAMP))
    assert is_uniform(site)


@pytest.mark.parametrize("clock", ["CURRENT_TIMESTAMP", DEFAULT_NOW])
def test_a_default_of_now_keeps_its_clock_and_equals_the_model(site, clock):
    site.script(f"CREATE TABLE t (at /* UTC */ DATETIME DEFAULT {clock})")
    site.batch(recreate="always", copy_from=sa.Table("t", sa.MetaData(), autoload_with=site.engine))
    assert clock in site.sql()

    at = sa.Column("at", sa.DateTime, server_default=sa.text("now()"))
    with site.engine.connect() as connection:
        context = MigrationContext.configure(connection, opts={"compare_server_default": True})
        assert compare_metadata(context, sa.Table("t", sa.MetaData(), at).metadata) == []


def test_a_conversion_marks_its_column_also_while_the_url_keeps_local_times(site, make_engine):
    site.script(OLD)
    site.engine = make_engine("&timezone=naive")
    site.batch(convert)
    assert marked(site) == "at"


@pytest.mark.parametrize(
    ("table", "option", "hour"),
    [(NEW, "", 3), (OLD, "", None), (OLD, "timezone=utc", 3), (OLD, "timezone=naive", 12)],
)
def test_a_script_stores_what_the_run_online_stores(site, url, tmp_path, table, option, hour):
    site.script(table)
    migrations = Migrations(tmp_path, f"{url}{'&' if '?' in url else '?'}{option}")
    migrations.add("""
        from datetime import datetime
        rows = [{"at": datetime.fromisoformat("2027-03-01 12:00+09:00")}] * 2
        op.bulk_insert(sa.table("t", sa.column("at", sa.DateTime)), rows)
    """)
    command.upgrade(migrations.config, "head", sql=True)
    with dqlite_dbapi.connect(url) as driver:
        if hour is None:
            with pytest.raises(dqlite_dbapi.DatabaseError, match="unknown zone"):
                driver.executescript(migrations.output.getvalue())
            driver.rollback()
        else:
            driver.executescript(migrations.output.getvalue())
    driver.close()
    with site.engine.connect() as connection:
        found = connection.scalars(sa.select(COPY.c.at)).all()
    assert found == ([] if hour is None else [datetime(2027, 3, 1, hour)] * 2)


#: Types, each with whether a column of it is marked in a table whose times all are.
KINDS = [(sa.DateTime, True), (sa.TIMESTAMP(timezone=True), True), (sa.Text, False)]


def random_change(chance, columns, name):
    """Return a call for a batch, and apply it to `columns`, which says who is marked."""
    (kind, is_marked), old = chance.choice(KINDS), chance.choice([None, *columns])
    form = chance.randrange(4) if old else None
    if form == 0:
        del columns[old]
        return lambda batch: batch.drop_column(old)
    if form == 1:
        columns[name] = columns.pop(old)
        return lambda batch: batch.alter_column(old, new_column_name=name)
    if form == 2:
        columns[old] = is_marked
        return lambda batch: batch.alter_column(old, type_=kind)
    columns[name] = is_marked
    return lambda batch: batch.add_column(sa.Column(name, kind, unique=form == 3))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_random_histories_keep_the_marks_and_the_counter(site, seed):
    chance, columns = random.Random(seed), {"at": True, "s": False}
    COPY.create(site.engine)
    for step in range(1, 9):
        site.script("DELETE FROM t")
        copy = chance.choice([None, sa.Table("t", sa.MetaData(), autoload_with=site.engine)])
        call = random_change(chance, columns, f"c{step}")
        site.batch(call, recreate=chance.choice(["auto", "always"]), copy_from=copy)
        assert set(marked(site).split()) == {name for name in columns if columns[name]}
        assert site.rows("INSERT INTO t DEFAULT VALUES RETURNING id") == [(step,)]
