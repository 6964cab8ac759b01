"""Runs of migrations that start together: one migrates, the others wait and find it done."""

from __future__ import annotations

import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.util import CommandError

import dqlite_dbapi
from dqlite_dbapi.core.control import Control
from dqlite_node import LocalCluster
from sqlalchemy_dqlite.migrations.run import lock
from tests.support.migrations import run_revisions
from tests.support.plain import plain

pytestmark = pytest.mark.slow

LOCK = "dqlite_migration_lock"
WAYS = [{}, {"transaction_per_migration": True}]


def create(name):
    def upgrade(op):
        op.create_table(name, sa.Column("id", sa.Integer, primary_key=True))

    return upgrade


def outside(op):
    with op.get_context().autocommit_block():
        op.execute("CREATE TABLE outside (id INTEGER PRIMARY KEY)")


HISTORIES = {
    "plain": [create("a"), create("b"), create("c")],
    "autocommit": [create("a"), outside, create("b")],
}


def tables(db):
    return set(sa.inspect(db).get_table_names())


def version(connection):
    return MigrationContext.configure(connection).get_current_heads()


def expire(db):
    """Make a lease that nobody withdrew look old."""
    with db.begin() as connection:
        connection.exec_driver_sql(f"UPDATE {LOCK} SET expires = expires - 1000")


def run(db, functions, **options):
    with db.connect() as connection:
        run_revisions(connection, functions, **options)


def assert_locked_out(db):
    with pytest.raises(dqlite_dbapi.Timeout, match="another migration"):
        run(db, [create("a"), create("second"), create("third")], dqlite_lock_timeout=0)


@pytest.fixture
def lease_only(monkeypatch):
    """In this block, runs find no named locks: as on plain libdqlite members."""
    acquire = Control.acquire_lock

    def refuse(*_):
        raise dqlite_dbapi.NotSupportedError("no named locks")

    @contextmanager
    def block(is_so=True):
        with monkeypatch.context() as patch:
            patch.setattr(Control, "acquire_lock", refuse if is_so else acquire)
            yield

    return block


@pytest.fixture(params=["dqlite", "sqlite+dqlite"])
def scheme(request):
    return request.param


@pytest.mark.parametrize("options", WAYS)
@pytest.mark.parametrize("name", HISTORIES)
def test_concurrent_upgrades_all_succeed_and_apply_each_revision_once(make_engine, name, options):
    engines = [make_engine(poolclass=sa.NullPool) for _ in range(3)]
    barrier = threading.Barrier(3)

    def start(db):
        barrier.wait()
        with db.connect() as connection:
            run_revisions(connection, HISTORIES[name], **options)

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(start, engines))
    expected = {"plain": {"a", "b", "c"}, "autocommit": {"a", "b", "outside"}}[name]
    assert tables(engines[0]) == expected | {"alembic_version"}
    with engines[0].connect() as connection:
        assert version(connection) == ("3",)


@pytest.mark.parametrize("options", WAYS)
def test_a_failed_run_leaves_no_lock(db, options):
    def fail(op):
        op.execute("INSERT INTO nothing VALUES (1)")

    with db.connect() as connection, pytest.raises(sa.exc.DBAPIError):
        run_revisions(connection, [create("a"), fail], **options)
    done = {"a", "alembic_version"} if options else set()
    assert tables(db) == done
    with db.connect() as connection:
        run_revisions(connection, [create("a"), create("b")], **options)
    assert tables(db) == {"a", "b", "alembic_version"}


def test_a_failure_after_an_autocommit_block_leaves_no_lock(db):
    def fail(op):
        outside(op)
        op.execute("INSERT INTO nothing VALUES (1)")

    with db.connect() as connection, pytest.raises(sa.exc.DBAPIError):
        run_revisions(connection, [create("a"), fail])
    assert tables(db) == {"a", "outside", "alembic_version"}
    with db.connect() as connection:
        assert version(connection) == ("1",)


KILLED = """
import os, sys
import sqlalchemy as sa
from tests.support.migrations import run_revisions

with sa.create_engine(sys.argv[1]).connect() as connection:
    run_revisions(
        connection,
        [lambda op: op.execute("CREATE TABLE a (id INTEGER)"), lambda op: os._exit(7)],
        transaction_per_migration=sys.argv[2] == "each",
    )
"""


def kill_a_run(db, way):
    command = [sys.executable, "-c", KILLED, db.url.render_as_string(), way]
    assert subprocess.run(command, check=False).returncode == 7


@pytest.mark.parametrize("way", ["one", "each"])
def test_a_killed_run_is_not_waited_for(db, way):
    kill_a_run(db, way)
    assert (LOCK in tables(db)) == (way == "each")
    run(db, [create("a"), create("b")], dqlite_lock_timeout=20)
    assert tables(db) == {"a", "b", "alembic_version"}


def test_without_named_locks_a_killed_run_is_waited_for_until_its_lease_expires(db, lease_only):
    kill_a_run(db, "each")
    with lease_only():
        assert_locked_out(db)
        expire(db)
        run(db, [create("a"), create("b")])
    assert tables(db) == {"a", "b", "alembic_version"}


def test_a_run_without_the_named_lock_is_waited_for(db, lease_only):
    """As a run is that began under a plain libdqlite leader."""

    def commit_and_look(op):
        op.execute("COMMIT")
        with lease_only(False):
            assert_locked_out(db)

    with lease_only():
        run(db, [create("a"), commit_and_look])
    assert tables(db) == {"a", "alembic_version"}


@contextmanager
def by_statement(op):
    op.execute("COMMIT")
    yield


@contextmanager
def by_sqlalchemy(op):
    op.get_bind().commit()
    yield


@contextmanager
def by_script(op):
    op.get_bind().connection.executescript("INSERT INTO a VALUES (1); INSERT INTO a VALUES (2)")
    yield


@contextmanager
def by_driver(op):
    op.get_bind().connection.driver_connection.commit()
    yield


def by_block(op):
    return op.get_context().autocommit_block()


COMMITS = [by_statement, by_sqlalchemy, by_script, by_driver, by_block]


@pytest.mark.parametrize("scheme", ["dqlite"])
@pytest.mark.parametrize("options", [*WAYS, {"transactional_ddl": False}])
@pytest.mark.parametrize("commit", COMMITS)
def test_the_lock_outlasts_every_commit(db, lease_only, commit, options):
    def upgrade(op):
        with commit(op):
            with lease_only():
                assert_locked_out(db)
            expire(db)  # the named lock has no clock
            assert_locked_out(db)

    run(db, [create("a"), upgrade, create("b")], **options)
    assert tables(db) == {"a", "b", "alembic_version"}


@pytest.mark.parametrize("sql", ["INSERT INTO a VALUES (1)", "SELECT * FROM a"])
def test_statements_of_an_autocommit_block_renew_the_lease(db, lease_only, monkeypatch, sql):
    def upgrade(op):
        with by_block(op):
            expire(db)
            if "SELECT" in sql:
                monkeypatch.setattr(lock, "_RENEW_AFTER", 0)
            op.execute(sql)
            assert_locked_out(db)

    with lease_only():
        run(db, [create("a"), upgrade])
    assert tables(db) == {"a", "alembic_version"}


@pytest.mark.parametrize("commit", COMMITS)
def test_a_run_that_lost_its_lease_cannot_go_on(db, lease_only, commit):
    def slow(op):
        with commit(op):
            expire(db)
            run(db, [create("a"), create("c")])
            op.execute("CREATE TABLE late (n)")

    with lease_only(), pytest.raises(sa.exc.OperationalError, match="has taken over"):
        run(db, [create("a"), slow])
    assert tables(db) == {"a", "c", "alembic_version"}


def test_a_run_that_was_overtaken_after_a_rollback_cannot_go_on(db, lease_only):
    def slow(op):
        op.get_bind().rollback()
        op.get_bind().connection.rollback()  # with sqlite+dqlite, only this frees the write lock
        run(db, [create("a"), create("c")])
        with by_block(op):
            op.execute("CREATE TABLE late (n)")

    run(db, [create("a")])
    with lease_only(), pytest.raises(sa.exc.OperationalError, match="has taken over"):
        run(db, [create("a"), slow])
    assert tables(db) == {"a", "c", "alembic_version"}


def test_transaction_with_writes_gets_busy_while_another_migration_runs(db):
    def upgrade(op):
        with by_block(op), db.connect() as other:
            other.exec_driver_sql("INSERT INTO a VALUES (1)")
            with pytest.raises(dqlite_dbapi.Busy, match="another migration is running"):
                run_revisions(other, [create("a"), create("c")])

    run(db, [create("a"), upgrade])
    assert tables(db) == {"a", "alembic_version"}


def test_migration_lock_works_on_plain_libdqlite_members(url_for, scheme):
    with LocalCluster(1, launcher=plain()) as members:
        db = sa.create_engine(url_for(members.addresses, scheme), poolclass=sa.NullPool)

        def upgrade(op):
            with by_script(op):
                assert_locked_out(db)

        run(db, [create("a"), upgrade, create("b")])
        assert tables(db) == {"a", "b", "alembic_version"}


@pytest.mark.parametrize("scheme", ["dqlite"])
def test_a_revision_cannot_go_on_with_a_new_connection(proxy, url_for, scheme):
    db = sa.create_engine(url_for([proxy.address], scheme), poolclass=sa.NullPool)

    def stubborn(op):
        op.execute("COMMIT")
        proxy.cut()
        with pytest.raises(sa.exc.OperationalError, match="up to 'upgrade  -> 1' are stored"):
            op.execute("CREATE TABLE late (n)")
        op.get_bind().rollback()
        op.execute("CREATE TABLE late (n)")

    with pytest.raises(CommandError, match="lost its connection"):
        run(db, [create("a"), stubborn])
    assert tables(db) == {"a", "alembic_version"}


@pytest.mark.parametrize("suffix", ["", "&begin=immediate", "&foreign_keys=true"])
@pytest.mark.parametrize("options", WAYS)
def test_a_run_without_work_needs_no_write_lock(make_engine, suffix, options):
    db = make_engine(suffix)
    run(db, [create("a")])
    with make_engine().connect() as writer, db.connect() as connection:
        writer.exec_driver_sql("INSERT INTO a VALUES (1)")
        sent = []
        connection.connection.set_trace_callback(sent.append)
        run_revisions(connection, [create("a")], dqlite_lock_timeout=0, **options)
        assert {sql.split()[0] for sql in sent} == {"PRAGMA", "SELECT"}
        assert not any("foreign_key_check" in sql for sql in sent)


def begin_exclusive(db):
    """As applications do that want SQLite to keep their workers apart."""

    @sa.event.listens_for(db, "begin")
    def begin(connection):
        connection.exec_driver_sql("BEGIN EXCLUSIVE")
        connection.exec_driver_sql("PRAGMA cache_size = 500")

    return db


def begin_by_option(db):
    return db.execution_options(dqlite_begin="immediate")


@pytest.mark.parametrize("options", WAYS)
@pytest.mark.parametrize("recipe", [begin_exclusive, begin_by_option])
def test_applications_own_begin_does_not_bypass_the_migration_lock(make_engine, recipe, options):
    db = recipe(make_engine("&busy_timeout=0.05"))

    def upgrade(_):
        with pytest.raises(dqlite_dbapi.Timeout, match="another migration has locked"):
            run(db, [create("second")], dqlite_lock_timeout=0, **options)

    run(db, [create("a"), upgrade, outside], **options)
    with make_engine().connect() as writer:
        writer.exec_driver_sql("INSERT INTO a VALUES (1)")
        run(db, [create("a"), upgrade, outside], dqlite_lock_timeout=0, **options)
    assert tables(make_engine()) == {"a", "outside", "alembic_version"}


@pytest.mark.parametrize("timeout", [-1, "soon", None])
def test_invalid_lock_timeout_is_refused(db, timeout):
    with pytest.raises(CommandError, match="dqlite_lock_timeout is"):
        run(db, [create("a")], dqlite_lock_timeout=timeout)


def test_migration_waits_for_an_open_writer(db, make_engine):
    writer = make_engine().connect()
    writer.exec_driver_sql("CREATE TABLE theirs (n)")
    commit = threading.Timer(0.5, lambda: (writer.commit(), writer.close()))
    commit.start()
    with db.connect() as connection:
        run_revisions(connection, [create("a")])
    commit.join()
    assert tables(db) == {"a", "theirs", "alembic_version"}


def test_the_wait_for_the_lock_times_out(make_engine):
    db = make_engine("&busy_timeout=0.1")
    with make_engine().connect() as writer:
        writer.exec_driver_sql("CREATE TABLE theirs (n)")
        with db.connect() as connection, pytest.raises(dqlite_dbapi.Timeout) as caught:
            run_revisions(connection, [create("a")], dqlite_lock_timeout=0.2)
        assert caught.value.is_retryable
    assert tables(db) == set()


@pytest.mark.parametrize("options", [{"dont_mutate": True}, {"dqlite_lock": False}])
def test_a_reading_or_unlocked_command_takes_no_lock(db, make_engine, options):
    with make_engine().connect() as writer:
        writer.exec_driver_sql("CREATE TABLE theirs (n)")
        with db.connect() as connection:
            context = MigrationContext.configure(
                connection, opts={"fn": lambda heads, context: [], "dont_mutate": True, **options}
            )
            with context.begin_transaction():
                context.run_migrations()
        writer.commit()
