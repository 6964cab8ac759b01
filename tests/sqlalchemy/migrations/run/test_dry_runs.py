"""Runs that env.py or its caller rolls back, or never commits."""

from __future__ import annotations

import re
import sqlite3
import subprocess
import sys
from contextlib import closing, contextmanager

import pytest
import sqlalchemy as sa
from alembic import command
from alembic.util import CommandError
from sqlalchemy.orm import Session

from tests.sqlalchemy.migrations.test_like_sqlite import (
    adds_stars,
    cents,
    drops_prices,
    fails,
    filled,
    looks,
    reads_raw,
    rows,
    sql,
    steps,
    writes,
)
from tests.support.migrations import Migrations, configure, run_revisions

pytestmark = pytest.mark.slow

TOO_LATE = "the rollback could not undo the migration"
blocking = pytest.mark.parametrize("scheme", ["sqlite+dqlite"])


@pytest.fixture(params=["sqlite+dqlite", "sqlite+aiodqlite"])
def scheme(request):
    return request.param


@pytest.fixture
def db(make_engine):
    return filled(make_engine("&busy_timeout=0.05"))


def schema(db):
    return rows(db, "sqlite_master")


def commits(op):
    op.get_bind().commit()


def counts(op):
    assert rows(op.get_bind().engine, "(SELECT count(*) FROM items)") == [(1,)]


def in_alembics_transaction(db, revisions):
    with db.connect() as connection:
        context = configure(connection, revisions)
        with context.begin_transaction() as transaction:
            context.run_migrations()
            transaction.rollback()


def in_engine_begin(db, revisions):
    with db.begin() as connection:
        run_revisions(connection, revisions)
        connection.rollback()


def after_begin(db, revisions):
    with db.connect() as connection:
        trial = connection.begin()
        run_revisions(connection, revisions)
        trial.rollback()


def after_a_query(db, revisions):
    with db.connect() as connection:
        connection.exec_driver_sql("SELECT 1")
        run_revisions(connection, revisions)
        connection.rollback()


def in_a_session(db, revisions):
    with Session(db) as session:
        run_revisions(session.connection(), revisions)
        session.rollback()


DRY_RUNS = [in_alembics_transaction, in_engine_begin, after_begin, after_a_query, in_a_session]
READS = {
    "dropped column": [steps(drops_prices, counts)],
    "earlier batch": [drops_prices, counts],
    "backfill": [steps(adds_stars, looks, cents)],
    "raw": [steps(adds_stars, sql("DROP TABLE other"), reads_raw)],
}


@pytest.mark.parametrize("dry_run", DRY_RUNS)
def test_a_read_through_a_second_connection_does_not_commit_ddl(db, dry_run):
    before = schema(db)
    for name, revisions in READS.items():
        dry_run(db, revisions)
        assert (schema(db), rows(db)) == (before, [(1, 5)]), name


@pytest.mark.parametrize("dry_run", DRY_RUNS)
def test_rollback_after_a_partial_commit_raises_and_reports_the_stored_revision(db, dry_run):
    stored = "a part of 'upgrade  -> 1' is stored.* writes through a second connection"
    with pytest.raises(CommandError, match=f"{TOO_LATE}: {stored}"):
        dry_run(db, [steps(adds_stars, writes_stars), sql("DROP TABLE other")])
    assert len(rows(db)) == 2
    assert sa.inspect(db).get_table_names() == ["alembic_version", "items", "other"]


def writes_stars(op):
    with op.get_bind().engine.begin() as second:
        second.exec_driver_sql("INSERT INTO items VALUES (2, 1, 5)")


@blocking
@pytest.mark.parametrize("commit", [commits, sql("COMMIT")])
@pytest.mark.parametrize("dry_run", [in_alembics_transaction, after_begin, after_a_query])
def test_a_rollback_after_a_revisions_own_commit_raises(db, dry_run, commit):
    with pytest.raises(CommandError, match=f"{TOO_LATE}.*'upgrade  -> 1' commits"):
        dry_run(db, [steps(cents, commit)])
    assert rows(db) == [(1, 500)]


@blocking
@pytest.mark.parametrize("dry_run", [after_begin, after_a_query])
def test_a_commit_of_nothing_does_not_spoil_a_dry_run(db, dry_run):
    run_revisions_and_commit(db, [steps()])
    before = schema(db)
    dry_run(db, [steps(), steps(commits, cents)])
    assert (schema(db), rows(db)) == (before, [(1, 5)])


def run_revisions_and_commit(db, revisions):
    with db.begin() as connection:
        run_revisions(connection, revisions)


@blocking
def test_the_time_in_the_error_restores_the_state_before_the_run(db, url, tmp_path):
    with pytest.raises(CommandError) as caught:
        in_alembics_transaction(db, [cents, writes])
    words = re.search(r"`dqlite-py (restore .*?)`", str(caught.value))[1].split()
    words[1:3] = url, str(tmp_path / "before.db")
    subprocess.run([sys.executable, "-m", "dqlite_dbapi", *words], check=True, capture_output=True)
    with closing(sqlite3.connect(words[2])) as before:
        assert before.execute("SELECT * FROM items").fetchall() == [(1, 5)]


@pytest.mark.parametrize("is_in_revision", [True, False])
@pytest.mark.parametrize("way", ["with", "finally"])
def test_error_about_a_late_rollback_does_not_mask_the_original_exception(
    db, own_log, way, is_in_revision
):
    @contextmanager
    def rolling_back():
        with db.connect() as connection:
            connection.begin()
            try:
                yield connection
            finally:
                connection.rollback()

    def migrate():
        with db.begin() if way == "with" else rolling_back() as connection:
            run_revisions(connection, [writes, fails if is_in_revision else cents])
            fails(None)

    with pytest.raises(ZeroDivisionError):
        migrate()
    assert "a part of 'upgrade  -> 1' is stored" in own_log.text


@blocking
def test_a_rollback_after_the_real_runs_commit_is_harmless(db):
    for revisions in ([writes], [writes, steps(cents, commits)]):
        with db.connect() as connection:
            run_revisions(connection, revisions)
            connection.rollback()
    assert rows(db, "alembic_version") == [("2",)]


@pytest.mark.parametrize("scheme", ["dqlite", "dqlite+aio", "sqlite+dqlite"])
@pytest.mark.parametrize("commit", [commits, sql("COMMIT")])
def test_revision_that_commits_is_not_rerun_on_the_next_start(db, commit):
    for _ in range(3):
        with db.connect() as connection:
            assert sa.inspect(connection).has_table("items")
            run_revisions(connection, [steps(cents, commit)])
    assert rows(db) == [(1, 500)]
    assert not sa.inspect(db).has_table("dqlite_migration_lock")


CENTS = "op.execute('UPDATE items SET price = price * 100')"
#: For each form: the end of a revision, and env.py after its arguments for `configure()`.
SELF_COMMITTING = {
    "commit": ("op.get_bind().commit()", ")\nwith context.begin_transaction():\n    "),
    "statement": ("op.execute('COMMIT')", ")\nwith context.begin_transaction():\n    "),
    "bare": ("pass", ", transactional_ddl=True)\n"),
}


def upgrade_without_commit(connection, folder, form):
    """Run a revision by `command.upgrade`, as a program that passes its connection."""
    end, env = SELF_COMMITTING[form]
    project = Migrations(folder, "unused")
    project.add(f"{CENTS}\n{end}")
    (project.folder / "env.py").write_text(
        "from alembic import context\n"
        f"context.configure(connection=context.config.attributes['connection']{env}"
        "context.run_migrations()\n"
    )
    if form != "bare":
        connection.exec_driver_sql("SELECT 1")
    project.config.attributes["connection"] = connection
    command.upgrade(project.config, "head")


@pytest.mark.parametrize("scheme", ["dqlite", "sqlite+aiodqlite"])
@pytest.mark.parametrize("form", SELF_COMMITTING)
def test_upgrade_commits_the_migration_but_not_later_statements(db, tmp_path, form):
    with db.connect() as connection:
        upgrade_without_commit(connection, tmp_path, form)
        assert (rows(db), rows(db, "alembic_version")) == ([(1, 500)], [("1",)])
        connection.exec_driver_sql("DELETE FROM items")
    assert rows(db) == [(1, 500)]


@blocking
@pytest.mark.parametrize("form", ["commit", "bare"])
def test_a_session_can_commit_on_the_connection_afterwards(db, tmp_path, form):
    with db.connect() as connection:
        upgrade_without_commit(connection, tmp_path, form)
        with Session(connection) as session:
            session.execute(sa.text("INSERT INTO other VALUES (1)"))
            session.commit()
    assert rows(db, "other") == [(1,)]


@blocking
@pytest.mark.parametrize("form", SELF_COMMITTING)
def test_rollback_after_a_self_committing_upgrade_raises(db, tmp_path, form):
    with db.connect() as connection:
        upgrade_without_commit(connection, tmp_path, form)
        with pytest.raises(CommandError, match=f"{TOO_LATE}.*--at 2"):
            connection.rollback()
        connection.rollback()


@pytest.mark.parametrize("scheme", ["dqlite", "sqlite+aiodqlite"])
@pytest.mark.parametrize(("end", "price"), [("close", 500), ("rollback", 5)])
def test_a_run_without_begin_transaction_is_stored_unless_rolled_back(db, end, price):
    with db.connect() as connection:
        configure(connection, [cents], transactional_ddl=True).run_migrations()
        getattr(connection, end)()
    assert rows(db) == [(1, price)]


@blocking
def test_a_revisions_rollback_does_not_make_the_run_commit_by_itself(db):
    with db.connect() as connection:
        connection.exec_driver_sql("SELECT 1")
        run_revisions(connection, [lambda op: op.get_bind().rollback(), cents])
    assert rows(db) == [(1, 5)]


@blocking
def test_rollback_in_autocommit_mode_leaves_the_migration_applied_silently(db, own_log):
    with db.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        connection.exec_driver_sql("SELECT 1")
        run_revisions(connection, [cents])
        connection.rollback()
    assert (rows(db), own_log.messages) == ([(1, 500)], [])
