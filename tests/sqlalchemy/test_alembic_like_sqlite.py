"""Revisions that rely on the commits which SQLite makes between and in them."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest
import sqlalchemy as sa
from alembic.util import CommandError
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session

import dqlite_dbapi
from tests.support.migrations import configure, output, run_revisions
from tests.support.recipes import begin_by_oneself

pytestmark = pytest.mark.slow

blocking = pytest.mark.parametrize("scheme", ["sqlite+dqlite"])


@pytest.fixture(params=["sqlite+dqlite", "sqlite+aiodqlite"])
def scheme(request):
    return request.param


@pytest.fixture
def db(make_engine):
    return filled(make_engine("&busy_timeout=0.05"))


def filled(engine):
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE items (id INTEGER PRIMARY KEY, price)")
        connection.exec_driver_sql("CREATE TABLE other (n)")
        connection.exec_driver_sql("CREATE VIEW prices AS SELECT price FROM items")
        connection.exec_driver_sql("INSERT INTO items VALUES (1, 5)")
    return engine


def run(db, *revisions, **options):
    with db.connect() as connection:
        run_revisions(connection, revisions, **options)
        connection.commit()


def rows(db, table="items"):
    with db.connect() as connection:
        return connection.exec_driver_sql(f"SELECT * FROM {table}").all()


def cents(op):
    op.execute("UPDATE items SET price = price * 100")


def reads(op):
    ((price,),) = rows(op.get_bind().engine, "prices")
    op.execute(f"UPDATE items SET price = {price + 10}")


def reads_after_its_own_write(op):
    reads(op)
    reads(op)


def reads_another_table(op):
    assert rows(op.get_bind().engine, "other") == []


def writes(op):
    with op.get_bind().engine.begin() as second:
        second.exec_driver_sql("INSERT INTO items VALUES (?, 1)", [(2,), (3,)])


def writes_raw(op):
    with closing(op.get_bind().engine.raw_connection()) as second:
        second.cursor().execute("INSERT INTO items VALUES (2, 1)")
        second.commit()


def seeds_twice(op):
    op.add_column("items", sa.Column("stars", sa.Integer))
    session = Session(bind=op.get_bind())
    session.execute(sa.text("INSERT INTO items (id) VALUES (2)"))
    with pytest.raises(sa.exc.IntegrityError):
        session.execute(sa.text("INSERT INTO items (id) VALUES (1)"))
    session.rollback()


def rolls_back(op):
    op.execute("DELETE FROM items")
    op.execute("ROLLBACK")


def conflicts(op):
    with pytest.raises(sa.exc.IntegrityError):
        op.execute("INSERT OR ROLLBACK INTO items VALUES (1, 1)")


def second_history(op):
    run(op.get_bind().engine, cents, version_table="second")


def fails(_):
    raise ZeroDivisionError


def swallowing(revision):
    def upgrade(op):
        with suppress(Exception):
            revision(op)

    return upgrade


COMMITTING = [reads, reads_after_its_own_write, writes, writes_raw, conflicts, second_history]
ATOMIC = [reads_another_table, seeds_twice, rolls_back]


@pytest.mark.parametrize(
    ("scheme", "each"),
    [("sqlite+dqlite", False), ("sqlite+dqlite", True), ("sqlite+aiodqlite", False)],
)
@pytest.mark.parametrize("revision", COMMITTING + ATOMIC)
def test_the_rows_are_those_of_sqlite(db, tmp_path, revision, each):
    plain = filled(sa.create_engine(f"sqlite:///{tmp_path}/plain", poolclass=sa.NullPool))
    for engine in (plain, db):
        run(engine, cents, revision, cents, transaction_per_migration=each)
    assert rows(db) == rows(plain)
    assert rows(db, "alembic_version") == [("3",)]
    assert sa.inspect(db).get_table_names() == sa.inspect(plain).get_table_names()


@blocking
@pytest.mark.parametrize("revision", ATOMIC)
def test_a_run_that_needs_no_commit_stays_atomic(db, revision):
    with pytest.raises(ZeroDivisionError):
        run(db, cents, revision, fails)
    assert rows(db) == [(1, 5)]


@blocking
def test_the_commit_is_logged_and_keeps_the_lock(db, own_log):
    def revision(op):
        writes(op)
        with pytest.raises(dqlite_dbapi.Timeout, match="another migration"):
            run(db, cents, dqlite_lock_timeout=0)

    run(db, cents, revision)
    assert "'upgrade 1 -> 2' writes through a second connection" in own_log.messages[0]


@blocking
@pytest.mark.parametrize("revision", [reads_after_its_own_write, seeds_twice])
def test_an_engine_in_autocommit_mode(make_engine, tmp_path, revision):
    options = {"isolation_level": "AUTOCOMMIT", "poolclass": sa.NullPool}
    db, plain = make_engine(**options), sa.create_engine(f"sqlite:///{tmp_path}/plain", **options)
    for engine in (plain, db):
        run(filled(engine), cents, revision)
    assert rows(db) == rows(plain)


@blocking
def test_an_engine_that_sends_its_own_begin(make_engine):
    db = make_engine()
    begin_by_oneself(db)
    run(filled(db), cents, rolls_back, reads, writes)
    assert rows(db) == [(1, 510), (2, 1), (3, 1)]


def test_a_second_connection_knows_a_new_column(db):
    def revision(op):
        op.add_column("other", sa.Column("m", sa.Integer))
        with db.begin() as second:
            second.exec_driver_sql("INSERT INTO other VALUES (1, 2)")

    run(db, revision)
    assert rows(db, "other") == [(1, 2)]


def test_a_session_that_stays_open_sees_each_revision(db):
    seen = []
    with Session(db) as session:

        def look(_):
            seen.append(session.scalar(sa.text("SELECT price FROM items")))

        run(db, look, cents, look, cents, look)
    assert seen == [5, 500, 50000]


@blocking
@pytest.mark.parametrize("revision", [reads, swallowing(writes), rolls_back])
@pytest.mark.parametrize("begin", ["begin", "begin_nested"])
@pytest.mark.parametrize("is_early", [True, False])
def test_a_dry_run_fails_and_is_not_committed(db, revision, begin, is_early):
    with db.connect() as connection:
        if is_early:
            getattr(connection, begin)()
        context = configure(connection, [cents, revision])
        if not is_early:
            getattr(connection, begin)()
        with pytest.raises(CommandError, match="nothing was migrated"):
            context.run_migrations()
    assert rows(db) == [(1, 5)]


@pytest.mark.parametrize("revision", [reads, swallowing(writes), seeds_twice])
def test_a_dry_run_that_a_statement_has_begun_is_not_committed(db, revision):
    with db.connect() as connection:
        connection.exec_driver_sql("SELECT 1")
        with suppress(CommandError):
            run_revisions(connection, [cents, revision])
        connection.rollback()
    assert rows(db) == [(1, 5)]


@pytest.mark.parametrize("opening", ["connect", "begin"])
def test_a_run_that_its_caller_goes_on_to_roll_back_is_not_committed(db, opening):
    with getattr(db, opening)() as connection:
        with pytest.raises(CommandError, match="dry run"):
            run_revisions(connection, [cents, reads])
        connection.rollback()
    assert rows(db) == [(1, 5)]


@blocking
def test_a_rollback_before_the_run_or_after_an_error_is_no_dry_run(db):
    with db.connect() as connection:
        connection.rollback()
        try:
            run_revisions(connection, [cents, reads])
        except CommandError:
            connection.rollback()
    assert rows(db) == [(1, 510)]


@blocking
def test_the_operator_can_say_that_it_is_no_dry_run(db, make_engine):
    with pytest.raises(CommandError, match=r"dry run.*strict_migrations=false"):
        run(db, cents, reads, transactional_ddl=True)
    with make_engine("&strict_migrations=false").connect() as connection:
        connection.exec_driver_sql("SELECT 1")
        run_revisions(connection, [cents, reads], transactional_ddl=True)
    assert rows(db) == [(1, 510)]


@blocking
def test_a_callers_transaction_may_read_the_old_columns_of_a_table(db):
    with db.connect() as connection, connection.begin():
        run_revisions(connection, [lambda op: op.execute("ALTER TABLE items ADD stars"), reads])
    assert rows(db) == [(1, 15, None)]


@pytest.mark.parametrize("scheme", ["dqlite", "sqlite+dqlite"])
def test_a_read_in_another_thread_is_logged(db, caplog):
    with ThreadPoolExecutor() as pool:
        run(db, cents, lambda _: pool.submit(rows, db).result())
    assert "a connection in another thread does not see" in caplog.text


@pytest.mark.parametrize("scheme", ["dqlite"])
def test_a_keyword_of_a_trigger_is_no_changed_table(db):
    trigger = "CREATE TRIGGER x AFTER UPDATE ON items BEGIN SELECT RAISE(ABORT, '') WHERE 0; END"
    run(db, lambda op: op.execute(trigger), cents, lambda _: rows(db, "other a, other b ON 1"))
    assert rows(db) == [(1, 500)]


@blocking
@pytest.mark.parametrize("setup", ["", "logging.basicConfig()", "dictConfig({'version': 1})"])
def test_a_warning_is_printed_once_however_logging_is_configured(db, setup):
    printed = output(f"""
        import logging, sqlalchemy_dqlite.alembic
        from logging.config import dictConfig
        from {__name__} import cents, reads, run
        sys.stderr = sys.stdout
        {setup}
        db = sa.create_engine({db.url.render_as_string(False)!r}, poolclass=sa.NullPool)
        with db.connect() as connection:
            connection.exec_driver_sql("DROP TABLE other")
        run(db, cents, reads)
    """)
    assert "its DDL is rolled back" in printed[0]
    assert ["has committed its work" in line for line in printed[1:]] == [True]


def test_the_transaction_of_an_engine_is_no_dry_run(db):
    with db.begin() as connection:
        run_revisions(connection, [cents, reads])
    assert rows(db) == [(1, 510)]


@blocking
def test_asyncio_tells_a_dry_run_from_the_transaction_of_an_engine(db):
    async def migrate():
        engine = create_async_engine(db.url, poolclass=sa.NullPool)
        with pytest.raises(CommandError, match="dry run"):
            async with engine.connect() as connection, connection.begin():
                await connection.run_sync(run_revisions, [cents, reads])
        async with engine.begin() as connection:
            await connection.run_sync(run_revisions, [cents, reads])

    asyncio.run(migrate())
    assert rows(db) == [(1, 510)]


@pytest.mark.parametrize("scheme", ["dqlite", "dqlite+aio"])
@pytest.mark.parametrize("revision", [reads, swallowing(reads), swallowing(writes)])
def test_the_dialects_named_dqlite_fail_instead(db, revision):
    with pytest.raises(CommandError, match=r"second connection.*op\.get_bind\(\)"):
        run(db, cents, revision)
    assert rows(db) == [(1, 5)]
    run(db, cents, reads_another_table)


@blocking
def test_a_rollback_of_ddl_needs_the_operators_consent(db, make_engine):
    def revision(op):
        cents(op)
        seeds_twice(op)

    with pytest.raises(CommandError, match="nothing was migrated"):
        run(db, cents, revision)
    run(make_engine("&strict_migrations=false"), cents, revision)
    assert rows(db) == [(1, 500)]
