"""`drop_database` of the cluster clients, sync and asyncio, and what connections notice of it."""

from __future__ import annotations

import sqlite3
from contextlib import closing

import pytest

from dqlite_dbapi import (
    Busy,
    CommitUnknown,
    ConnectionLost,
    InterfaceError,
    LockLost,
    NotSupportedError,
    OperationalError,
    connect,
)
from dqlite_dbapi import sqlite3 as drop_in
from dqlite_dbapi.protocol import drop_database
from dqlite_dbapi.snapshot import dump, snapshot
from dqlite_node import LocalCluster
from tests.dbapi.test_cluster import new_client  # noqa: F401 - a fixture
from tests.support.plain import plain
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def client(new_client, cluster):  # noqa: F811
    return new_client(cluster.addresses)


@pytest.fixture
def tenant(cluster, database):
    """A connection to a database with a table `t` of one row."""
    with closing(connect(cluster.addresses, database)) as connection:
        create(connection, "old")
        yield connection


def create(connection, value):
    connection.execute("CREATE TABLE t (a)")
    connection.execute("INSERT INTO t VALUES (?)", [value])
    connection.commit()


def test_dropped_database_disappears_from_all_members_and_can_be_recreated(
    cluster, client, tenant, database
):
    assert client.drop_database(database) is True
    assert database not in client.databases()
    wait_until(lambda: all(database not in client.databases(each) for each in cluster.addresses))
    with pytest.raises(OperationalError, match="no such table"):
        tenant.execute("INSERT INTO t VALUES (1)")
    tenant.rollback()
    assert database not in client.databases()
    create(tenant, "new")  # the name can be used again, also by a connection of before
    assert tenant.execute("SELECT * FROM t").fetchall() == [("new",)]
    assert client.databases()[database] == 8192


@pytest.mark.parametrize("was_written", [True, False], ids=["removed", "never written"])
def test_backup_of_an_open_but_missing_database_fails_and_keeps_the_old_file(
    cluster, client, database, tmp_path, was_written
):
    backup = tmp_path / "backup.db"
    with closing(sqlite3.connect(backup)) as file:
        create(file, "good")
    with closing(connect(cluster.addresses, database)) as application:
        if was_written:
            create(application, "old")
            client.drop_database(database)
        with pytest.raises(OperationalError, match="no such table"):
            application.execute("SELECT * FROM t")
        for make_backup in (
            lambda: dump(application, backup, check=True),
            lambda: dump(application, backup, address=client.leader()),
            lambda: snapshot(application, path=backup),
            lambda: dump(application, tmp_path / "new.db"),
        ):
            with pytest.raises(OperationalError, match=f"no database '{database}'"):
                make_backup()
        url = f"dqlite://{client.leader()}/{database}"
        with closing(drop_in.connect(url)) as source, closing(sqlite3.connect(backup)) as file:
            with pytest.raises(OperationalError, match=f"no database '{database}'"):
                source.backup(file)
            assert file.execute("SELECT * FROM t").fetchall() == [("good",)]


def test_a_database_that_is_not_yet_written_has_empty_copies(cluster, client, database, tmp_path):
    with closing(connect(cluster.addresses, database)) as application:
        for path in (None, tmp_path / "new.db"):
            with snapshot(application, path=path) as copy:
                assert copy.execute("SELECT * FROM sqlite_master").fetchall() == []
        assert list(application.iterdump()) == ["BEGIN TRANSACTION;", "COMMIT;"]
        assert client.dump(database)[0][1].startswith(b"SQLite format 3")
    with closing(drop_in.connect(f"dqlite://{client.leader()}/{database}")) as source:
        with closing(sqlite3.connect(tmp_path / "other.db")) as file:
            source.backup(file)
        with closing(sqlite3.connect(":memory:")) as memory:
            create(memory, "scratch")
            source.backup(memory)
            assert memory.execute("SELECT * FROM sqlite_master").fetchall() == []


@pytest.mark.parametrize("mark", ["user_version", "application_id"])
def test_snapshot_of_a_database_without_tables_keeps_header_pragmas(cluster, database, mark):
    with closing(connect(cluster.addresses, database, autocommit=True)) as application:
        application.execute(f"PRAGMA {mark} = 7")
        with snapshot(application) as copy:
            assert copy.execute(f"PRAGMA {mark}").fetchall() == [(7,)]


def test_dropping_a_missing_database_fails_without_missing_ok(client, database):
    with pytest.raises(OperationalError, match=f"no database '{database}'") as caught:
        client.drop_database(database)
    assert caught.value.code == 1002
    assert client.drop_database(database, missing_ok=True) is False
    assert database not in client.databases()


def test_empty_and_internal_database_names_are_refused(client):
    with pytest.raises(InterfaceError):
        client.drop_database("")
    with pytest.raises(NotSupportedError, match="members need it"):
        client.drop_database("dqlite-members")


@pytest.mark.parametrize("consistency", ["leader", "linearizable", "session", "stale"])
def test_a_select_creates_no_database(cluster, client, database, consistency):
    with closing(connect(cluster.addresses, database, consistency=consistency)) as connection:
        assert connection.execute("SELECT * FROM sqlite_schema").fetchall() == []
        assert database not in client.databases()


def test_drop_database_in_sql_names_the_remedy(tenant, database):
    with pytest.raises(OperationalError, match="syntax error") as caught:
        tenant.execute(f"DROP DATABASE {database}")
    assert "Client.drop_database()" in caught.value.hint


def test_drop_aborts_an_open_transaction(client, tenant, database):
    tenant.execute("BEGIN")
    tenant.execute("SELECT * FROM t").fetchall()
    client.drop_database(database)
    with pytest.raises(ConnectionLost, match="removed"):
        tenant.execute("INSERT INTO t VALUES (1)")


def test_drop_waits_for_a_writer_unless_forced(cluster, client, new_client, tenant, database):  # noqa: F811
    tenant.execute("INSERT INTO t VALUES (1)")
    with pytest.raises(Busy, match="was not removed") as caught:
        new_client(cluster.addresses, timeout=4).drop_database(database)
    assert "force=True" in caught.value.hint
    assert client.drop_database(database, force=True)
    with pytest.raises(OperationalError) as caught:
        tenant.commit()
    assert caught.value.is_disconnect
    assert database not in client.databases()


def test_create_false_does_not_recreate_a_dropped_database(cluster, client, tenant, database):
    with closing(connect(cluster.addresses, database, create=False)) as connection:
        assert connection.execute("SELECT * FROM t").fetchall() == [("old",)]
        client.drop_database(database)
        for _ in range(2):
            with pytest.raises(OperationalError, match="there is no database"):
                connection.execute("CREATE TABLE u (a)")
        with pytest.raises(OperationalError, match="there is no database"):
            connect(cluster.addresses, database, create=False)
        create(tenant, "new")
        assert connection.execute("SELECT * FROM t").fetchall() == [("new",)]


def test_a_lock_ends_with_its_database(client, tenant, database):
    tenant.acquire_lock("job")
    client.drop_database(database)
    with pytest.raises(LockLost):
        tenant.execute("CREATE TABLE u (a)")


def lose_the_answer(monkeypatch, meanwhile):
    remove = drop_database.remove

    def lost(session):
        yield from remove(session)
        meanwhile()
        raise ConnectionLost("the member closed the connection")

    monkeypatch.setattr(drop_database, "remove", lost)


def test_drop_succeeds_although_its_answer_is_lost(client, tenant, database, monkeypatch):
    lose_the_answer(monkeypatch, lambda: None)
    assert client.drop_database(database)


def test_drop_with_a_lost_answer_spares_a_recreated_database(client, tenant, database, monkeypatch):
    """It would remove the database that has got the name meanwhile."""
    lose_the_answer(monkeypatch, lambda: create(tenant, "new"))
    with pytest.raises(CommitUnknown, match="remove it again"):
        client.drop_database(database)
    assert tenant.execute("SELECT * FROM t").fetchall() == [("new",)]


def test_failover_during_a_drop_raises_commit_unknown(new_client, victims, database, monkeypatch):  # noqa: F811
    with closing(connect(victims.addresses, database)) as connection:
        create(connection, "old")
    lock, leaders = drop_database.lock, [victims.leader_index()]

    def lock_and_kill(*arguments, **options):
        exists = yield from lock(*arguments, **options)
        while leaders:
            victims.kill(leaders.pop())
        return exists

    monkeypatch.setattr(drop_database, "lock", lock_and_kill)
    client = new_client(victims.addresses)
    with pytest.raises(CommitUnknown):
        client.drop_database(database)
    assert client.drop_database(database)


def test_drop_works_on_a_plain_libdqlite_leader(new_client):  # noqa: F811
    with LocalCluster(1, launcher=plain()) as cluster:
        client = new_client(cluster.addresses)
        with closing(connect(cluster.addresses, "app")) as connection:
            create(connection, "old")
            assert client.drop_database("app")
            assert not client.drop_database("app", missing_ok=True)
            assert connection.execute("SELECT * FROM sqlite_schema").fetchall() == []
