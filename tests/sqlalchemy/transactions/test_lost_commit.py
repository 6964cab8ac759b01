"""Engines and migrations that retry nothing, when the answer to a commit is lost."""

from __future__ import annotations

import pytest
import sqlalchemy as sa

from dqlite_dbapi.wire.constants import LockOperation, Request
from dqlite_dbapi.wire.requests import encode
from sqlalchemy_dqlite import run_transaction
from sqlalchemy_dqlite.migrations.run.lock import NAME
from tests.support.migrations import run_revisions


@pytest.fixture
def engine(create, url_for, proxy, scheme):
    engine = create(url_for([proxy.address], scheme))
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE t (a)")
    return engine


def stored(engine, table="t"):
    with engine.connect() as connection:
        return connection.exec_driver_sql(f"SELECT * FROM {table}").scalars().all()


@pytest.mark.parametrize("options", [{}, {"dqlite_begin": "immediate"}])
def test_lost_commit_succeeds_if_applied_and_is_retryable_if_not(engine, proxy, options):
    proxy.mishaps += ["answer", "request"]
    with engine.execution_options(**options).connect() as connection:
        connection.exec_driver_sql("INSERT INTO t VALUES (1)")
        connection.commit()
        assert not connection.invalidated
        connection.exec_driver_sql("INSERT INTO t VALUES (2)")
        with pytest.raises(sa.exc.OperationalError) as caught:
            connection.commit()
    assert caught.value.orig.is_retryable
    assert stored(engine) == [1]


def test_run_transaction_deadline_limits_the_lookup_of_a_lost_commit(engine, proxy):
    def insert(connection):
        connection.exec_driver_sql("INSERT INTO t VALUES (1)")

    run_transaction(engine, insert, exactly_once=False, deadline=1e-9)
    proxy.mishaps += ["answer", "answer"]
    with engine.execution_options(dqlite_begin="immediate").begin() as connection:
        insert(connection)  # on the same connection, which has no deadline any more
    with pytest.raises(sa.exc.OperationalError, match=r"CommitUnknown.*time limit"):
        run_transaction(engine, insert, exactly_once=False, deadline=1e-9)
    assert stored(engine) == [1, 1, 1]


def test_migration_succeeds_if_only_the_response_to_its_commit_is_lost(engine, proxy):
    def revision(op):
        op.execute("INSERT INTO t VALUES (1)")
        with op.batch_alter_table("t", recreate="always") as batch:
            batch.add_column(sa.Column("b", sa.Integer))
        proxy.mishaps.append("answer")

    with engine.connect() as connection:
        run_revisions(connection, [revision])
    assert (stored(engine), stored(engine, "alembic_version"), proxy.mishaps) == ([1], ["1"], [])


def test_a_migration_does_not_go_on_without_its_lock(engine, proxy):
    revisions = [
        lambda op: proxy.mishaps.append("answer"),
        lambda op: op.execute("INSERT INTO t VALUES (1)"),
    ]
    with engine.connect() as connection, pytest.raises(Exception, match="run the migration again"):
        run_revisions(connection, revisions, transaction_per_migration=True)
    assert (stored(engine), stored(engine, "alembic_version")) == ([], ["1"])


def test_migration_whose_lock_release_is_lost_reports_that_it_is_stored(engine, proxy):
    def revision(op):
        op.execute("INSERT INTO t VALUES (1)")
        proxy.trigger = encode(Request.LOCK, LockOperation.RELEASE, 0, NAME, "")[8:40]
        proxy.mishaps.append("request")

    with engine.connect() as connection, pytest.raises(Exception, match=r"stored.*migration again"):
        run_revisions(connection, [revision], transaction_per_migration=True)
    assert (stored(engine), stored(engine, "alembic_version")) == ([1], ["1"])


def test_token_of_a_statement_settles_a_lost_commit(create, url_for, engine, proxy, scheme):
    raising = create(url_for([proxy.address], scheme), connect_args={"failover": "raise"})
    write = sa.text("INSERT INTO t VALUES (1)").execution_options(dqlite_exactly_once=True)
    with raising.begin() as connection:
        connection.execute(write)
        proxy.mishaps.append("answer")
    assert (stored(engine), proxy.mishaps) == ([1], [])
