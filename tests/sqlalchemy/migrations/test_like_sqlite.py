"""Revisions that rely on the commits which SQLite makes between and in them."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext, suppress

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


def writes_key(op):
    with op.get_bind().engine.begin() as second:
        second.exec_driver_sql("INSERT INTO items (id) VALUES (2)")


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
def test_revisions_that_rely_on_commits_give_the_same_rows_as_on_sqlite(
    db, tmp_path, revision, each
):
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
def test_implicit_commit_is_logged_and_keeps_the_migration_lock(db, own_log):
    def revision(op):
        writes(op)
        with pytest.raises(dqlite_dbapi.Timeout, match="another migration"):
            run(db, cents, dqlite_lock_timeout=0)

    own_log.set_level("INFO", "alembic.runtime.migration.dqlite")
    run(db, cents, revision)
    assert "'upgrade 1 -> 2' writes through a second connection" in own_log.text
    assert "WARNING" not in own_log.text


@blocking
@pytest.mark.parametrize("revision", [reads_after_its_own_write, seeds_twice])
def test_autocommit_engine_gives_the_same_rows_as_on_sqlite(make_engine, tmp_path, revision):
    options = {"isolation_level": "AUTOCOMMIT", "poolclass": sa.NullPool}
    db, plain = make_engine(**options), sa.create_engine(f"sqlite:///{tmp_path}/plain", **options)
    for engine in (plain, db):
        run(filled(engine), cents, revision)
    assert rows(db) == rows(plain)


@blocking
def test_second_connections_work_with_an_engine_that_emits_its_own_begin(make_engine):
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
@pytest.mark.parametrize("revision", [swallowing(writes), rolls_back])
@pytest.mark.parametrize("begin", ["begin", "begin_nested"])
@pytest.mark.parametrize("is_early", [True, False])
def test_dry_run_that_would_need_a_commit_fails_and_stores_nothing(db, revision, begin, is_early):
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


def steps(*functions):
    return lambda op: [function(op) for function in functions]


def sql(text):
    return lambda op: op.execute(text)


def drops_prices(op):
    op.execute("DROP VIEW prices")
    with op.batch_alter_table("items") as batch:
        batch.drop_column("price")


def reads_stars(op):
    assert rows(op.get_bind().engine, "(SELECT stars FROM items)") == [(None,)]


notes = sql("INSERT INTO other VALUES (1)")
HISTORIES = {
    "read": [cents, lambda op: rows(op.get_bind().engine)],
    "early write": [writes, cents],
    "late write": [cents, writes],
    "write after a batch": [steps(drops_prices, writes_key)],
    "commit": [notes, sql("COMMIT"), cents],
    "commit method": [notes, lambda op: op.get_bind().commit(), cents],
    "rollback": [cents, rolls_back],
    "or rollback": [cents, sql("INSERT OR ROLLBACK INTO other VALUES (1)")],
}


#: Where the run goes on, although it fails on a SQLite file: the rows that a real run leaves.
BETTER_THAN_SQLITE = {
    ("engine", "late write"): [(1, 500), (2, 1), (3, 1)],
    ("engine", "write after a batch"): [(1,), (2,)],
    ("engine", "rollback"): [(1, 500)],
    ("option", "rollback"): [(1, 500)],
    ("bare option", "rollback"): [(1, 500)],
}


def end_as_caller(engine, caller, revisions, end):
    """Run revisions in a transaction of `caller`, and end it. Returns the result and the rows."""
    options = {"transactional_ddl": True} if "option" in caller else {}
    try:
        with engine.begin() if caller == "engine" else engine.connect() as connection:
            if caller == "ddl":
                connection.exec_driver_sql(f"CREATE TABLE before_{end} (n)")
            context = configure(connection, revisions, **options)
            with nullcontext() if "bare" in caller else context.begin_transaction():
                context.run_migrations()
                getattr(connection, end)()
    except (CommandError, sa.exc.SQLAlchemyError) as error:
        end = "too late" if "could not undo" in str(error) else "failed"
    return end, rows(engine), rows(engine, "other")


@blocking
@pytest.mark.parametrize("history", HISTORIES)
@pytest.mark.parametrize("caller", ["engine", "ddl", "option", "bare option"])
def test_callers_rollback_or_commit_gives_the_same_rows_as_on_sqlite(db, tmp_path, caller, history):
    revisions = HISTORIES[history]
    if (caller, history) in BETTER_THAN_SQLITE:
        wanted = "commit", BETTER_THAN_SQLITE[caller, history], []
        assert end_as_caller(db, caller, revisions, "commit") == wanted
        return

    url = f"sqlite:///{tmp_path}/plain?timeout=0"
    plain = filled(sa.create_engine(url, poolclass=sa.NullPool))
    end, *tables = end_as_caller(plain, caller, revisions, "rollback")
    if end == "rollback" and tables != [[(1, 5)], []]:
        end = "too late"  # which SQLite does not say
    assert end_as_caller(db, caller, revisions, "rollback") == (end, *tables)
    if history != "commit":  # SQLite refuses a COMMIT as the first statement
        ours, theirs = (end_as_caller(each, caller, revisions, "commit") for each in (db, plain))
        assert ours == theirs


def in_block(*functions):
    def revision(op):
        with op.get_context().autocommit_block():
            steps(*functions)(op)

    return revision


def in_savepoint(op):
    with op.get_bind().begin_nested():
        cents(op)


def looks(op):
    rows(op.get_bind().engine)


def undoes(op):
    op.get_bind().connection.rollback()


def reads_raw(op, column="price"):
    with closing(op.get_bind().engine.raw_connection()) as second:
        assert second.execute(f"SELECT {column} FROM items").fetchall()


def creates_other(op):
    with op.get_bind().engine.begin() as second:
        second.exec_driver_sql("CREATE TABLE IF NOT EXISTS Other (n)")


adds_stars = sql("ALTER TABLE items ADD stars")
TRANSACTIONS = {
    "begin": in_block(sql("BEGIN"), cents, looks, undoes),
    "begin, read": steps(sql("BEGIN"), reads_raw, cents, sql("ROLLBACK")),
    "begin, ddl": steps(sql("BEGIN"), adds_stars, looks, fails),
    "with": steps(sql("WITH one AS (SELECT 1) INSERT INTO other SELECT * FROM one"), writes),
    "savepoint": steps(in_savepoint, reads),
    "savepoint, write": steps(in_savepoint, writes),
    "inner savepoint": steps(sql("BEGIN"), notes, in_savepoint, looks, fails),
    "raw": steps(notes, reads_raw),
    "if not exists": steps(cents, creates_other),
}


@blocking
@pytest.mark.parametrize("name", TRANSACTIONS)
@pytest.mark.parametrize("options", [{}, {"isolation_level": "AUTOCOMMIT"}])
def test_a_revision_has_a_transaction_when_sqlite3_has_one(db, tmp_path, name, options):
    plain = filled(sa.create_engine(f"sqlite:///{tmp_path}/plain", poolclass=sa.NullPool))
    for engine in (plain, db):
        with suppress(ZeroDivisionError):
            run(engine.execution_options(**options), steps(), TRANSACTIONS[name])
    assert (rows(db), rows(db, "other")) == (rows(plain), rows(plain, "other"))


@blocking
def test_a_read_does_not_commit_what_env_py_has_written(db):
    with db.connect() as connection:
        context = configure(connection, [steps(adds_stars, looks, fails)])
        connection.exec_driver_sql("UPDATE items SET price = 0")
        with pytest.raises(ZeroDivisionError), context.begin_transaction():
            context.run_migrations()
    assert rows(db) == [(1, 5)]


@blocking
def test_savepoint_release_does_not_commit_with_autocommit_false(db, make_engine):
    with pytest.raises(ZeroDivisionError):
        run(make_engine(connect_args={"autocommit": False}), steps(in_savepoint, looks, fails))
    assert rows(db) == [(1, 5)]


@blocking
def test_second_connection_with_a_temp_table_forces_a_commit_or_gets_a_hint(db):
    with db.connect() as second:
        second.exec_driver_sql("CREATE TEMP TABLE mine (n)")
        second.commit()
        query = sa.text("SELECT stars, n FROM items, mine")
        revision = steps(adds_stars, notes, lambda _: second.execute(query).all())
        with pytest.raises(sa.exc.OperationalError) as caught:
            run(db, revision, transactional_ddl=True)
        assert "TEMP tables on op.get_bind()" in caught.value.orig.hint
        run(db, revision)
    assert rows(db) == [(1, 5, None)]


@blocking
def test_second_connection_read_that_differs_from_sqlite_is_logged(db, caplog):
    run(db, cents, steps(notes, looks), steps(cents, looks, looks))
    [told] = [each for each in caplog.messages if "second connection" in each]
    assert "sees the changes to items in 'upgrade 2 -> 3'" in told


@blocking
@pytest.mark.parametrize("remedy", ["no option", "strict_migrations"])
def test_a_raw_connection_that_misses_a_column_has_a_hint(db, make_engine, remedy):
    revision = steps(adds_stars, cents, lambda op: reads_raw(op, "stars"))
    with pytest.raises(dqlite_dbapi.OperationalError, match="no such column") as caught:
        run(db, revision, transactional_ddl=True)
    assert "autocommit_block()" in caught.value.hint
    if remedy == "no option":
        run(db, revision)
    else:
        run(make_engine("&strict_migrations=false"), revision, transactional_ddl=True)
    assert rows(db) == [(1, 500, None)]


def adds_one_raw(op):
    with closing(op.get_bind().engine.raw_connection()) as second:
        ((price,),) = second.execute("SELECT price FROM items").fetchall()
        second.execute("UPDATE items SET price = ?", (price + 1,))
        second.commit()


def adds_one(op):
    with op.get_bind().engine.begin() as second:
        price = second.scalar(sa.text("SELECT price FROM items"))
        second.exec_driver_sql("UPDATE items SET price = ?", (price + 1,))


@pytest.mark.parametrize("revision", [adds_one, adds_one_raw])
def test_a_second_connection_cannot_overwrite_an_update_that_it_has_missed(db, revision):
    with pytest.raises(CommandError, match=r"old rows of items.*autocommit_block"):
        run(db, steps(cents, revision))
    assert rows(db) == [(1, 5)]
    run(db, steps(cents, in_block(revision)))
    assert rows(db) == [(1, 501)]


def test_raw_connection_is_detached_from_the_migration_when_back_in_the_pool(db):
    run(db, steps(cents, writes_raw))
    with closing(db.raw_connection()) as first, closing(db.raw_connection()) as second:
        assert (first.executor.supervisor, second.executor.supervisor) == (None, None)


@pytest.mark.parametrize("first", [adds_stars, cents])
def test_a_second_connection_may_begin_and_read_before_it_writes(db, make_engine, first):
    app = make_engine("&busy_timeout=0.05")
    begin_by_oneself(app)

    def revision(_):
        with app.begin() as second, second.begin_nested():
            assert second.exec_driver_sql("SELECT * FROM other").all() == []
            second.exec_driver_sql("INSERT INTO other VALUES (1)")

    run(db, steps(first, revision))
    assert rows(db, "other") == [(1,)]


def test_a_read_after_ddl_and_a_write_misses_the_write_as_on_sqlite(db):
    def adds_ten(op):
        with db.connect() as second:
            price = second.scalar(sa.text("SELECT price FROM prices"))
        op.execute(f"UPDATE items SET price = {price + 10}")

    run(db, steps(adds_stars, adds_ten, adds_ten))
    assert rows(db) == [(1, 15, None)]


def test_a_read_does_not_commit_the_rows_of_a_revision_that_fails(db):
    revision = steps(sql("ALTER TABLE items ADD stars"), notes, reads_stars, reads)
    with pytest.raises(ZeroDivisionError):
        run(db, cents, steps(revision, fails))
    assert rows(db, "other") == []
    run(db, cents, revision)
    assert rows(db) == [(1, 510, None)]


@pytest.mark.parametrize("revision", [writes, writes_raw])
def test_a_second_connection_may_write_after_the_revision_has(db, revision):
    run(db, steps(cents, revision))
    assert rows(db)[:2] == [(1, 500), (2, 1)]


@blocking
def test_early_commit_under_transactional_ddl_needs_strict_migrations_false(db, make_engine):
    with pytest.raises(CommandError, match=r"can still roll back.*transactional_ddl=True"):
        run(db, cents, writes, transactional_ddl=True)
    lenient = make_engine("&strict_migrations=false")
    with lenient.connect() as connection:
        connection.begin()
        with pytest.raises(CommandError, match=r"engine\.connect\(\)"):
            run_revisions(connection, [cents, writes])
    run(lenient, cents, writes, transactional_ddl=True)
    assert rows(db)[:2] == [(1, 500), (2, 1)]


@blocking
def test_transactional_impl_commits_early_only_if_a_second_connection_writes(db, monkeypatch):
    monkeypatch.setattr("alembic.ddl.sqlite.SQLiteImpl.transactional_ddl", True)
    with pytest.raises(ZeroDivisionError):
        run(db, cents, reads, fails)
    assert rows(db) == [(1, 5)]
    run(db, cents, writes)
    assert rows(db)[:2] == [(1, 500), (2, 1)]


@blocking
def test_second_connection_sees_changes_when_env_py_uses_autocommit(db):
    with db.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        connection.exec_driver_sql("SELECT 1")
        run_revisions(connection, [cents, reads])
    assert rows(db) == [(1, 510)]


@pytest.mark.parametrize("scheme", ["dqlite", "sqlite+dqlite"])
def test_a_second_connection_may_read_what_the_run_has_not_changed(db, caplog):
    def revision(_):
        with db.connect() as second:
            second.exec_driver_sql("PRAGMA foreign_keys")
            second.exec_driver_sql("SELECT items FROM (SELECT n AS items FROM other)")

    with ThreadPoolExecutor() as pool, pytest.raises(ZeroDivisionError):
        run(db, cents, revision, lambda op: pool.submit(revision, op).result(), fails)
    assert "does not see" not in caplog.text
    assert rows(db) == [(1, 5)]


@blocking
def test_a_callers_transaction_may_read_the_old_columns_of_a_table(db):
    with db.connect() as connection, connection.begin():
        run_revisions(connection, [lambda op: op.execute("ALTER TABLE items ADD stars"), reads])
    assert rows(db) == [(1, 15, None)]


@pytest.mark.parametrize("scheme", ["dqlite", "sqlite+dqlite"])
def test_read_in_another_thread_warns_that_it_misses_the_migrations_changes(db, caplog):
    with ThreadPoolExecutor() as pool:
        run(db, cents, lambda _: pool.submit(rows, db).result())
    assert "a connection in another thread does not see" in caplog.text


@pytest.mark.parametrize("scheme", ["dqlite"])
def test_sql_keyword_in_a_trigger_is_not_mistaken_for_a_changed_table(db):
    trigger = "CREATE TRIGGER x AFTER UPDATE ON items BEGIN SELECT RAISE(ABORT, '') WHERE 0; END"
    run(db, lambda op: op.execute(trigger), cents, lambda _: rows(db, "other a, other b ON 1"))
    assert rows(db) == [(1, 500)]


@blocking
@pytest.mark.parametrize("setup", ["", "logging.basicConfig()", "dictConfig({'version': 1})"])
def test_a_warning_is_printed_once_however_logging_is_configured(db, setup):
    printed = output(f"""
        import logging, sqlalchemy_dqlite.alembic
        from logging.config import dictConfig
        from {__name__} import cents, reads_after_its_own_write, run
        sys.stderr = sys.stdout
        {setup}
        db = sa.create_engine({db.url.render_as_string(False)!r}, poolclass=sa.NullPool)
        with db.connect() as connection:
            connection.exec_driver_sql("DROP TABLE other")
        run(db, cents, reads_after_its_own_write)
    """)
    assert "its DDL is rolled back" in printed[0]
    assert ["does not see" in line for line in printed[1:]] == [True]


def test_a_second_connection_sees_the_revisions_in_a_callers_transaction(db):
    with db.begin() as connection:
        run_revisions(connection, [cents, reads])
    assert rows(db) == [(1, 510)]


@blocking
def test_async_second_connection_sees_the_changes_of_a_sync_migration(db):
    async def read():
        async with create_async_engine(db.url, poolclass=sa.NullPool).connect() as second:
            query = sa.text("SELECT price FROM items WHERE id = :id")
            assert await second.scalar(query, {"id": 1}) == 500
            assert await (await second.stream(query, {"id": 1})).all() == [(500,)]

    with db.begin() as connection:
        run_revisions(connection, [cents, lambda _: asyncio.run(read()), reads])
    assert rows(db) == [(1, 510)]


@pytest.mark.parametrize("scheme", ["dqlite", "dqlite+aio"])
@pytest.mark.parametrize("revision", [reads, swallowing(reads), swallowing(writes)])
def test_dqlite_scheme_refuses_a_second_connection_that_would_need_a_commit(db, revision):
    with pytest.raises(CommandError, match=r"second connection.*op\.get_bind\(\)"):
        run(db, cents, revision)
    assert rows(db) == [(1, 5)]
    run(db, cents, reads_another_table)


@blocking
def test_revision_that_rolls_back_ddl_needs_strict_migrations_false(db, make_engine):
    def revision(op):
        cents(op)
        seeds_twice(op)

    with pytest.raises(CommandError, match="nothing was migrated"):
        run(db, cents, revision)
    run(make_engine("&strict_migrations=false"), cents, revision)
    assert rows(db) == [(1, 500)]
