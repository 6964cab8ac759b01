"""Transactions, isolation levels and db features through SQLAlchemy."""

from __future__ import annotations

import pytest
import sqlalchemy as sa
from sqlalchemy.exc import ArgumentError, DBAPIError, IntegrityError

import dqlite_dbapi
from sqlalchemy_dqlite import insert

pytestmark = [pytest.mark.versions, pytest.mark.windows]

METADATA = sa.MetaData()
ITEMS = sa.Table(
    "items",
    METADATA,
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("name", sa.String(20), unique=True),
    sa.Column("parent", sa.ForeignKey("items.id")),
)


@pytest.fixture
def items(db):
    METADATA.create_all(db)
    return db


def names(db):
    with db.connect() as connection:
        return connection.scalars(sa.select(ITEMS.c.name).order_by(ITEMS.c.name)).all()


def test_only_committed_rows_are_stored(items):
    with items.connect() as connection:
        connection.execute(ITEMS.insert(), {"name": "kept"})
        connection.commit()
        connection.execute(ITEMS.insert(), {"name": "dropped"})
        assert names(items) == ["kept"]
        connection.rollback()
        connection.execute(ITEMS.insert(), {"name": "forgotten"})
    assert names(items) == ["kept"]


def test_ddl_is_part_of_the_transaction(db):
    with db.connect() as connection:
        METADATA.create_all(connection)
        connection.rollback()
    assert sa.inspect(db).get_table_names() == []


@pytest.mark.parametrize("sql", ["", "\n", " ; ", "-- the end\n", "/* a */ /* b */"])
def test_sql_without_a_statement_does_nothing(items, sql):
    with items.begin() as connection:
        connection.execute(ITEMS.insert(), {"name": "a"})
        assert not connection.execute(sa.text(sql)).returns_rows
        assert not connection.exec_driver_sql(sql).returns_rows
    assert names(items) == ["a"]


def test_savepoint_rollback_undoes_only_its_own_changes(items):
    with items.begin() as connection:
        connection.execute(ITEMS.insert(), {"name": "a"})
        with connection.begin_nested() as savepoint:
            connection.execute(ITEMS.insert(), {"name": "b"})
            savepoint.rollback()
        with connection.begin_nested():
            connection.execute(ITEMS.insert(), {"name": "c"})
        with pytest.raises(IntegrityError), connection.begin_nested():
            connection.execute(ITEMS.insert(), {"name": "a"})
    assert names(items) == ["a", "c"]


def test_rollback_undoes_a_released_savepoint_that_began_the_transaction(items):
    with items.connect() as connection:
        with connection.begin_nested():
            connection.execute(ITEMS.insert(), {"name": "a"})
        connection.rollback()
    assert names(items) == []


def test_write_succeeds_after_a_read_and_another_connections_commit(items):
    with items.connect() as reader:
        assert reader.execute(sa.select(ITEMS)).all() == []
        with items.begin() as writer:
            writer.execute(ITEMS.insert(), {"name": "other"})
        reader.execute(ITEMS.insert(), {"name": "own"})
        reader.commit()
    assert names(items) == ["other", "own"]


def test_autocommit_connection_stores_writes_immediately(items):
    with items.connect() as connection:
        connection.execution_options(isolation_level="AUTOCOMMIT")
        assert connection.get_isolation_level() == "AUTOCOMMIT"
        connection.execute(ITEMS.insert(), {"name": "at once"})
        assert names(items) == ["at once"]
        connection.rollback()
    assert names(items) == ["at once"]


def test_isolation_level_is_reset_in_the_pool(make_engine):
    db = make_engine(pool_size=1, max_overflow=0)
    with db.connect() as connection:
        connection.execution_options(isolation_level="AUTOCOMMIT")
    with db.connect() as connection:
        assert connection.get_isolation_level() == "READ COMMITTED"
        assert connection.default_isolation_level == "READ COMMITTED"


@pytest.mark.parametrize(
    "options", [{"isolation_level": "AUTOCOMMIT"}, {"connect_args": {"autocommit": True}}]
)
def test_autocommit_engine_stores_writes_immediately(items, make_engine, options):
    with make_engine(**options).connect() as connection:
        assert connection.get_isolation_level() == "AUTOCOMMIT"
        connection.execute(ITEMS.insert(), {"name": "at once"})
    assert names(items) == ["at once"]


def test_skip_autocommit_rollback_option_is_accepted(make_engine):
    db = make_engine(isolation_level="AUTOCOMMIT", skip_autocommit_rollback=True)
    with db.connect() as connection:
        assert connection.scalar(sa.text("SELECT 1")) == 1


def test_unknown_isolation_level_is_refused(make_engine):
    db = make_engine(isolation_level="SNAPSHOT")
    # The pool of SQLAlchemy 2.0.45 does not close a connection that it fails to set up.
    opened = []
    sa.event.listen(db, "connect", lambda connection, _: opened.append(connection), insert=True)
    with pytest.raises(ArgumentError):
        db.connect()
    opened.pop().close()


@pytest.mark.parametrize(("option", "enforced"), [("", True), ("&foreign_keys=false", False)])
def test_foreign_keys_are_enforced_unless_the_url_option_is_false(
    items, make_engine, option, enforced
):
    orphan = {"name": "orphan", "parent": 77}
    with make_engine(option).connect() as connection:
        if enforced:
            with pytest.raises(IntegrityError):
                connection.execute(ITEMS.insert(), orphan)
        else:
            connection.execute(ITEMS.insert(), orphan)


def test_server_version_info_is_the_servers_sqlite_version(db):
    with db.connect() as connection:
        text = connection.scalar(sa.text("SELECT sqlite_version()"))
    assert ".".join(map(str, db.dialect.server_version_info)) == text


def test_dialect_declares_returning_support_and_reports_the_inserted_key(items):
    with items.begin() as connection:
        dialect = items.dialect
        assert dialect.insert_returning
        assert dialect.update_returning
        assert dialect.insert_executemany_returning
        result = connection.execute(ITEMS.insert(), {"name": "x"})
        assert result.inserted_primary_key == (1,)


def test_upsert_ignores_or_updates_a_conflicting_row(items):
    row = insert(ITEMS).values(id=1, name="old")
    with items.begin() as connection:
        connection.execute(row)
        connection.execute(row.on_conflict_do_nothing())
        update = {"name": row.excluded.name + "er"}
        connection.execute(row.on_conflict_do_update(index_elements=["id"], set_=update))
    assert names(items) == ["older"]


def test_insert_or_replace_overwrites_existing_rows(items):
    with items.begin() as connection:
        connection.execute(ITEMS.insert(), {"id": 1, "name": "old"})
        replace = ITEMS.insert().prefix_with("OR REPLACE")
        connection.execute(replace, [{"id": 1, "name": "new"}, {"id": 2, "name": "two"}])
    assert names(items) == ["new", "two"]


def test_bulk_upsert_updates_the_conflicting_rows(items):
    rows = [{"id": number, "name": f"{number:03}"} for number in range(1, 101)]
    statement = insert(ITEMS)
    statement = statement.on_conflict_do_update(
        index_elements=["id"], set_={"name": "n" + statement.excluded.name}
    )
    with items.begin() as connection:
        connection.execute(statement, rows)
        connection.execute(statement, rows[:50])
    assert names(items) == [f"{n:03}" for n in range(51, 101)] + [f"n{n:03}" for n in range(1, 51)]


def test_bulk_insert_and_update_report_the_full_rowcount(items):
    rows = [{"id": number, "name": str(number)} for number in range(1, 2501)]
    with items.begin() as connection:
        assert connection.execute(ITEMS.insert(), rows).rowcount == 2500
        result = connection.execute(ITEMS.update().values(parent=1))
        assert result.rowcount == 2500
    with items.connect() as connection:
        assert connection.scalar(sa.select(sa.func.count()).select_from(ITEMS)) == 2500


def test_errors_keep_the_drivers_attributes(items):
    with items.connect() as connection, pytest.raises(DBAPIError) as caught:
        connection.exec_driver_sql("SELECT * FROM nothing")
    assert caught.value.orig.is_disconnect is False
    assert caught.value.connection_invalidated is False


def test_a_closed_driver_connection_is_a_disconnect(make_engine):
    db = make_engine(pool_pre_ping=True, pool_size=1, max_overflow=0)
    with db.connect() as connection:
        connection.connection.dbapi_connection.close()
        with pytest.raises(DBAPIError) as caught:
            connection.execute(sa.text("SELECT 1"))
        assert caught.value.connection_invalidated
    with db.connect() as connection:
        assert connection.scalar(sa.text("SELECT 1")) == 1


def test_ping_succeeds_on_a_live_connection(db):
    driver_connection = db.raw_connection()
    assert db.dialect.do_ping(driver_connection.dbapi_connection)
    driver_connection.close()


@pytest.mark.parametrize(
    ("suffix", "options"),
    [
        ("&begin=immediate", {}),
        ("&begin=exclusive&consistency=session", {}),
        ("", {"dqlite_begin": "immediate"}),
        ("", {"dqlite_exactly_once": True}),
    ],
)
def test_reflection_and_ping_take_no_write_lock_with_begin_immediate(
    items, make_engine, suffix, options
):
    with items.begin() as writer:
        writer.execute(ITEMS.insert(), {"name": "uncommitted"})
        db = make_engine(
            f"{suffix}&busy_timeout=0.01", pool_pre_ping=True, execution_options=options
        )
        assert sa.inspect(db).get_table_names() == ["items"]
        assert sa.Table("items", sa.MetaData(), autoload_with=db).c.keys() == ITEMS.c.keys()
        with db.connect().execution_options(dqlite_read_only=True) as connection:
            assert connection.get_isolation_level() == "READ COMMITTED"
            assert connection.execute(ITEMS.select()).all() == []
        # The program's own transactions still take the lock.
        with db.connect() as connection, pytest.raises(DBAPIError, match="locked"):
            connection.execute(ITEMS.select().execution_options(dqlite_consistency="leader"))


def test_reflection_of_a_connection_begins_its_transaction(items, make_engine):
    with make_engine("&begin=immediate").connect() as connection:
        sa.inspect(connection).get_table_names()
        assert connection.connection.dbapi_connection.in_transaction


def test_first_connect_and_ping_of_linearizable_reads_take_no_lock(items, make_engine):
    with items.begin() as writer:
        writer.execute(ITEMS.insert(), {"name": "uncommitted"})
        db = make_engine("&consistency=linearizable&timeout=5", pool_pre_ping=True)
        for _ in range(2):
            with db.connect() as connection:
                assert not connection.connection.dbapi_connection.in_transaction


@pytest.mark.skipif(not hasattr(sa.util, "VersionInfo"), reason="new in SQLAlchemy 2.1")
def test_dialect_tells_the_version_of_the_driver(db):
    expected = tuple(map(int, dqlite_dbapi.__version__.split(".")[:2]))
    assert tuple(db.dialect.dbapi_version)[:2] == expected


def test_large_result_that_is_read_after_its_block_says_why_it_fails(db):
    endless = "WITH n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n) SELECT zeroblob(200) FROM n"
    with db.connect() as connection:
        result = connection.execution_options(stream_results=True).exec_driver_sql(endless)
    with pytest.raises(sa.exc.InterfaceError, match="inside the `with` block") as caught:
        result.all()
    assert not caught.value.orig.is_retryable
    assert not caught.value.orig.is_disconnect
