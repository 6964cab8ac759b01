"""What programs can do as readers, as users of named databases, and with a client's certificate."""

from __future__ import annotations

import json
import sqlite3
from contextlib import ExitStack, closing

import pytest
import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations

import dqlite_dbapi
from dqlite_dbapi import NotSupportedError, PermissionDenied, run_transaction
from dqlite_dbapi.backup import dump as dumping
from dqlite_dbapi.snapshot import dump
from dqlite_dbapi.wire.constants import Request
from dqlite_node import LocalCluster
from tests.support.logins import OLD
from tests.support.raw import FOREVER, Refused
from tests.support.receipts import NOT_APPLIED, UNKNOWN, Enrolled, Outcome
from tests.support.users import OTHER, OWN, Secured

pytestmark = pytest.mark.slow
ENDLESS = "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n) SELECT max(x) FROM n"


@pytest.fixture(scope="module")
def secured(certificates):
    functions = ["dqlite_own/1=builtins:abs", "dqlite_files/1=builtins:abs"]
    with LocalCluster(1, tls=certificates.member(), secret=OLD, functions=functions) as cluster:
        yield Secured(cluster, certificates)


@pytest.fixture
def connect(secured):
    with ExitStack() as stack:

        def make(who, database=OWN, **options):
            options = {"timeout": 60, **secured.options(who), **options}
            connection = dqlite_dbapi.connect(secured.cluster.addresses, database, **options)
            return stack.enter_context(closing(connection))

        yield make


def kept(connection):
    return connection.execute("SELECT x FROM kept").fetchall()


# -- readers


@pytest.mark.parametrize("autocommit", [False, True])
def test_reader_is_denied_writes_and_can_still_read(connect, autocommit):
    reader = connect("reader", autocommit=autocommit)
    for sql in (
        "INSERT INTO kept VALUES (8)",
        "UPDATE kept SET x = 8 RETURNING x",
        "DELETE FROM kept",
        "CREATE TABLE more (x)",
        "ALTER TABLE kept ADD y",
        "DROP TABLE kept",
        "CREATE VIRTUAL TABLE words USING fts5(x)",
        "PRAGMA user_version = 3",
        "ANALYZE",
        *(["VACUUM"] if autocommit else []),
    ):
        with pytest.raises(PermissionDenied, match='user "reader" lacks the right "write"'):
            reader.execute(sql)
        assert kept(reader) == [(7,)]
    with pytest.raises(PermissionDenied):
        reader.executemany("INSERT INTO kept VALUES (?)", [(8,), (9,)])
    with pytest.raises(PermissionDenied):
        reader.acquire_lock("job")
    reader.commit()
    assert kept(connect("writer")) == [(7,)]


def test_a_reader_does_not_write_through_a_temporary_trigger(connect):
    reader = connect("reader", autocommit=True)
    reader.execute("CREATE TEMP TABLE own (x)")
    reader.execute("CREATE TEMP TRIGGER t AFTER INSERT ON own BEGIN DELETE FROM kept; END")
    with pytest.raises(PermissionDenied):
        reader.execute("INSERT INTO own VALUES (1)")
    assert kept(reader) == [(7,)]


def test_readers_and_writers_do_not_wait_for_each_other(secured):
    with secured.raw("reader", database=OWN) as reader, secured.raw("writer", None, OWN) as writer:
        writer.execute("BEGIN IMMEDIATE")
        writer.execute("INSERT INTO kept VALUES (8)")
        reader.execute("CREATE TEMP TABLE own (x)")
        reader.execute("BEGIN IMMEDIATE")
        for _ in range(20):  # often enough for the member to run it in its event loop
            reader.execute("INSERT INTO own SELECT x FROM kept")
        reader.execute("PRAGMA optimize(0x10002)")
        writer.execute("ROLLBACK")
        assert reader.read_copy("", "SELECT dqlite_writers(?)", OWN) == [("[]",)]
        writer.execute("UPDATE kept SET x = 7")
        reader.execute("COMMIT")
        assert reader.query("SELECT count(*), max(x) FROM own") == [(20, 7)]


@pytest.mark.parametrize("consistency", ["leader", "linearizable", "session", "stale"])
@pytest.mark.parametrize("who", ["shop-reader", "backup.pem"])
def test_reader_can_use_every_consistency_level(connect, who, consistency):
    assert kept(connect(who, consistency=consistency, autocommit=True)) == [(7,)]
    assert kept(connect(who, consistency=consistency)) == [(7,)]


@pytest.mark.parametrize("begin", ["deferred", "concurrent"])
def test_reader_can_use_run_transaction_only_for_reads(connect, begin):
    reader = connect("reader", begin=begin)
    assert run_transaction(reader, kept) == [(7,)]
    run_transaction(connect("writer"), kept)  # now there is a table of tokens
    assert run_transaction(reader, kept) == [(7,)]
    with pytest.raises(PermissionDenied):
        run_transaction(reader, lambda db: db.execute("DELETE FROM kept"))


@pytest.mark.parametrize("database", [OWN, ""])
def test_reader_cannot_set_pragmas_that_affect_other_users(secured, database):
    with secured.raw("writer") as other, secured.raw("shop-reader") as reader:
        for prefix in ("", "EXPLAIN "):
            with pytest.raises(Refused, match="only a single SELECT"):
                reader.read_copy(database, f"{prefix}PRAGMA case_sensitive_like = 1")
        assert other.read_copy(database, "SELECT 'a' LIKE 'A'") == [(1,)]
        assert reader.read_copy(OWN, "SELECT name FROM pragma_table_info('kept')") == [("x",)]


# -- users of named databases, and certificates of applications


@pytest.mark.parametrize("who", ["shop-writer", "client.pem"])
def test_application_user_may_migrate_lock_write_and_drop_its_database(secured, connect, who):
    url = f"dqlite://{secured.cluster.addresses[0]}/shop-spare"
    engine = sa.create_engine(url, connect_args=secured.options(who))
    with engine.connect() as connection:
        context = MigrationContext.configure(connection)
        with context.begin_transaction():
            Operations(context).create_table("item", sa.Column("x", sa.Integer))
            with Operations(context).batch_alter_table("item", recreate="always") as batch:
                batch.add_column(sa.Column("y", sa.Text))
        connection.commit()
    engine.dispose()
    connection = connect(who, "shop-spare")
    with connection.lock("job"):
        run_transaction(connection, lambda db: db.execute("INSERT INTO item VALUES (1, 'a')"))
    assert connection.execute("SELECT * FROM item").fetchall() == [(1, "a")]
    parked = connect(who, "shop-spare", begin="concurrent")
    parked.execute("INSERT INTO item VALUES (2, 'b')")
    parked.commit()
    parked.close()
    connection.close()
    with secured.client(who) as client:
        assert client.health(30).has_quorum
        client.drop_database("shop-spare")
        assert "shop-spare" not in client.databases()


@pytest.mark.parametrize("who", ["shop-reader", "client.pem"])
def test_user_function_with_the_dqlite_prefix_needs_no_extra_rights(secured, connect, who):
    assert connect(who).execute("SELECT dqlite_own(-2)").fetchall() == [(2,)]
    with secured.raw(who) as raw, pytest.raises(Refused, match="backup"):
        raw.read_copy("", "SELECT dqlite_files()")


def test_user_limited_to_some_databases_cannot_run_verify(secured):
    with secured.client("shop-writer") as client, pytest.raises(PermissionDenied):
        client.verify()


@pytest.mark.parametrize("large", [2**26, 1])
def test_a_user_dumps_its_own_database(secured, tmp_path, monkeypatch, large):
    monkeypatch.setattr(dumping, "_LARGE", large)
    with secured.client("shop-reader") as client:
        dump(client, tmp_path / "own.db", OWN)
        with pytest.raises(PermissionDenied, match=OTHER):
            dump(client, tmp_path / "other.db", OTHER)
    with closing(sqlite3.connect(tmp_path / "own.db")) as copy:
        assert kept(copy) == [(7,)]


def test_forbidden_and_missing_databases_give_the_same_error(connect):
    texts = set()
    for name in (OTHER, "unknown"):
        with pytest.raises(PermissionDenied) as caught:
            connect("shop-writer", name)
        texts.add(caught.value.message.replace(name, ""))
    assert len(texts) == 1


@pytest.mark.parametrize("name", [f"{OWN}2", OWN[:-1], OWN[1:], OWN.upper()])
def test_right_to_a_database_does_not_cover_a_similar_name(connect, name):
    with pytest.raises(PermissionDenied, match=f'the database "{name}"'):
        connect("shop-writer", name)


def test_no_statement_reaches_another_database(secured):
    with secured.raw("shop-writer", database=OWN) as raw:
        for sql in (f"ATTACH '{OTHER}' AS o", f"ATTACH '' || '{OTHER}' AS o", "VACUUM INTO 'new'"):
            with pytest.raises(Refused, match="cannot open other files"):
                raw.execute(sql)


def test_listings_hide_forbidden_databases(secured, connect):
    other = connect("writer", OTHER, begin="immediate")
    other.acquire_lock(OTHER)
    other.execute("UPDATE kept SET x = 8")
    about = (
        "SELECT dqlite_sizes(0), dqlite_writers(),"
        f" dqlite_writers('{OTHER}'), iif(dqlite_size('{OTHER}'), '{OTHER}', '')"
    )
    with secured.raw("reader") as wide, secured.raw("shop-writer", database=OWN) as narrow:
        assert all(OTHER in each for each in wide.read_copy("", about)[0])
        assert OTHER not in str(narrow.read_copy("", about))
        assert json.loads(narrow.query("SELECT dqlite_locks()")[0][0]) == []
        assert "dqlite-users" not in str(wide.read_copy("", about))
    with secured.client("shop-writer") as client:
        assert list(client.databases()) == [OWN]
        assert OTHER not in repr(client.health(30))


def test_the_load_has_nothing_of_forbidden_databases(secured, connect):
    connect("writer", OTHER).execute("UPDATE kept SET x = 8")
    with secured.client("shop-writer") as narrow, secured.client("reader") as wide:
        own, whole = narrow.health(30).load, wide.health(30).load
    (database,) = own.databases
    assert (database.name, database.size, database.counters) == (OWN, own.size, own.counters)
    assert OTHER in {each.name for each in whole.databases}
    assert whole.counters.writes > own.counters.writes


@pytest.mark.parametrize(("who", "error"), [("writer", PermissionDenied), ("client.pem", None)])
def test_only_operators_write_to_the_members_database(connect, who, error):
    connection = connect(who, "dqlite-members", autocommit=True)
    with pytest.raises(error or NotSupportedError, match="operat"):
        connection.execute("CREATE TABLE other (x)")
    with pytest.raises(error or NotSupportedError, match="operat"):
        connection.acquire_lock("job")


def test_the_users_database_cannot_be_removed(secured):
    with secured.raw("operator", database="dqlite-users") as raw:
        raw.execute("BEGIN IMMEDIATE")
        with pytest.raises(Refused, match="cannot be removed"):
            raw.execute("PRAGMA delete_database")


# -- the work of others


@pytest.mark.parametrize(
    ("owner", "canceller", "asked"),
    [
        ("shop-reader", "shop-reader", (Request.LONG_READ, FOREVER, 0, OWN, ENDLESS, ())),
        ("client.pem", "client.pem", (Request.QUERY_SQL, 0, ENDLESS, ())),
        ("reader", "operator", (Request.QUERY_SQL, 0, ENDLESS, ())),
    ],
)
def test_only_owner_and_operators_see_and_cancel_a_statement(
    secured, eventually, owner, canceller, asked
):
    def sessions(client):
        return [each.session for each in client.inspect().statements if each.sql == ENDLESS]

    with secured.raw(owner, database=OWN) as running, secured.client(canceller) as client:
        running.send(*asked)
        eventually(lambda: sessions(client), 30)
        (session,) = sessions(client)
        for who, error in (("writer", PermissionDenied), ("backup.pem", NotSupportedError)):
            with secured.client(who) as stranger:
                assert sessions(stranger) == []
                with pytest.raises(error, match="cancelling"):
                    stranger.cancel(session)
        assert sessions(client) == [session]
        client.cancel(session)
        with pytest.raises(Refused, match="cancelled"):
            running.read()


def test_a_write_lock_shows_its_statement_to_its_owner_and_operators(secured, connect):
    sql = "UPDATE kept SET x = 1234"
    holder = connect("writer")
    holder.execute(sql)
    for who, shown in (("writer", sql), ("operator", sql), ("shop-writer", ""), ("client.pem", "")):
        with secured.raw(who) as raw:
            ((listed,),) = raw.read_copy("", "SELECT dqlite_writers(?)", OWN)
            assert [each["sql"] for each in json.loads(listed)] == [shown]
    with secured.client("shop-writer") as client, pytest.raises(PermissionDenied):
        client.drop_database(OWN, force=True)
    assert kept(holder) == [(1234,)]


def test_other_users_can_neither_read_a_commit_receipt_nor_close_its_connection(secured):
    with ExitStack() as stack:
        own, asker, *others = (
            stack.enter_context(secured.raw(who, database=OWN))
            for who in ("writer", "writer", "shop-writer", "operator", "client.pem", "secret")
        )
        client = Enrolled(own)
        client.write("CREATE TABLE receipts (x)")
        assert {client.ask(each) for each in others} == {Outcome(UNKNOWN)}
        assert client.write("DROP TABLE receipts") == client.outcome(asker)
        assert {client.ask(each, n) for each in others for n in (0, 1)} == {Outcome(UNKNOWN)}


@pytest.mark.parametrize(("owner", "similar"), [("client.pem", "client"), ("writer", "writer2")])
def test_user_with_a_similar_name_sees_neither_statements_nor_receipts(secured, owner, similar):
    """The subject of `client.pem` is "client"."""
    secured.add_user(similar)
    with secured.raw(owner, database=OWN) as own, secured.raw(similar, database=OWN) as other:
        client = Enrolled(own)
        own.execute("BEGIN IMMEDIATE")
        client.write("UPDATE kept SET x = 1234")
        ((listed,),) = other.read_copy("", "SELECT dqlite_writers(?)", OWN)
        assert [each["sql"] for each in json.loads(listed)] == [""]
        assert client.ask(other) == Outcome(UNKNOWN)
        own.execute("ROLLBACK")


def test_request_still_buffered_in_tls_is_settled_as_not_applied(secured):
    with secured.raw("writer", database=OWN) as own, secured.raw("writer", database=OWN) as asker:
        client = Enrolled(own)
        client.write("CREATE TABLE unread (x)")
        asker.execute("BEGIN IMMEDIATE")
        for number in range(3):
            client.send("INSERT INTO unread VALUES (?)", number)
        assert client.outcome(asker, -2).status == NOT_APPLIED
        asker.execute("COMMIT")
        assert asker.query("DELETE FROM unread RETURNING x") == []
        asker.execute("DROP TABLE unread")
