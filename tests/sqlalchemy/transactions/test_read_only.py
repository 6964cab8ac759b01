"""An engine with `mode=ro` reads and reflects, and neither it nor Alembic changes data."""

from __future__ import annotations

import asyncio

import pytest
import sqlalchemy as sa
from alembic import command
from sqlalchemy.ext.asyncio import create_async_engine

import dqlite_dbapi
from sqlalchemy_dqlite import run_transaction
from tests.support.migrations import Migrations

INSERT = sa.text("INSERT INTO t VALUES (2)")
COUNT = sa.text("SELECT count(*) FROM t")


@pytest.fixture
def table(url):
    """A table `t` with one row, which the test must leave as it is."""
    with sa.create_engine(url, poolclass=sa.NullPool).connect() as connection:
        connection.connection.executescript("CREATE TABLE t (x INTEGER); INSERT INTO t VALUES (1)")
        connection.connection.commit()
        yield
        assert connection.scalar(COUNT) == 1


def refused():
    return pytest.raises(sa.exc.OperationalError, match="readonly database")


def read_only(url):
    return sa.make_url(url).update_query_dict({"mode": "ro"})


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"dqlite_read_only": True},
        {"dqlite_begin": "immediate"},
        {"dqlite_exactly_once": True},
        {"isolation_level": "READ COMMITTED"},
    ],
    ids=str,
)
def test_engine_only_reads_whatever_its_options_are(table, make_engine, options):
    engine = make_engine("&mode=ro", pool_size=1)
    with engine.execution_options(**options).begin() as connection, connection.begin_nested():
        assert connection.scalar(COUNT) == 1
    assert sa.inspect(engine).get_table_names() == ["t"]
    for each in (engine.execution_options(**options), engine):
        with refused(), each.begin() as connection:
            connection.execute(INSERT)


def test_pool_lends_no_connection_that_was_made_writable(table, make_engine):
    engine = make_engine("&mode=ro", pool_size=1)
    with engine.connect() as connection:
        connection.exec_driver_sql("PRAGMA query_only = OFF")
    with refused(), engine.begin() as connection:
        connection.execute(INSERT)


def test_run_transaction_only_reads(table, url):
    engine = sa.create_engine(read_only(url), poolclass=sa.NullPool)
    assert run_transaction(engine, lambda connection: connection.scalar(COUNT)) == 1
    with refused():
        run_transaction(engine, lambda connection: connection.execute(INSERT))

    async def write(connection):
        await connection.execute(INSERT)

    with refused():
        asyncio.run(run_transaction(create_async_engine(engine.url, poolclass=sa.NullPool), write))


def test_contradiction_fails_when_the_engine_is_created():
    with pytest.raises(sa.exc.ArgumentError, match="mode=ro contradicts create=true"):
        sa.create_engine("dqlite://127.0.0.1:1/app?mode=ro&create=true")


def test_alembic_reads_and_does_not_migrate(table, url, tmp_path):
    project = Migrations(tmp_path, url)
    project.use(sa.Table("t", sa.MetaData(), sa.Column("x", sa.Integer)).metadata)
    project.add("pass")
    command.upgrade(project.config, "head")

    project.config.set_main_option("sqlalchemy.url", str(read_only(url)).replace("%", "%%"))
    command.check(project.config)
    command.upgrade(project.config, "head")
    project.add("op.drop_table('t')")
    for change, revision in (
        (command.upgrade, "2"),
        (command.stamp, "2"),
        (command.downgrade, "-1"),
    ):
        with pytest.raises(dqlite_dbapi.OperationalError, match="mode=ro"):
            change(project.config, revision)
    command.current(project.config)
    assert project.output.getvalue().split()[-1] == "1"
