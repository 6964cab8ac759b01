"""Real members with a secret: the ways to give it, their users, and what has to keep working."""

from __future__ import annotations

import logging
import shutil
import threading
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path

import pytest
from sqlalchemy import text

from dqlite_dbapi import (
    AuthenticationError,
    Client,
    Error,
    NodeInfo,
    NoLeader,
    PermissionDenied,
    connect,
)
from dqlite_dbapi.tls import TLS
from dqlite_node import App, LocalCluster, Node, NodeError, NodeStartError
from dqlite_node.cli.time_format import NEWEST
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.data.directory.file_names import USERS_FILE
from dqlite_node.restore.restore import restore_file, restore_member
from tests.support.leaders import STEADY
from tests.support.logins import NEW, OLD, replace_secrets
from tests.support.netns import Network

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    """Three voters with an archive; tests leave them running."""
    archive = tmp_path_factory.mktemp("archive")
    with LocalCluster(3, secret=OLD, archive=archive, archive_interval=0.1, **STEADY) as cluster:
        cluster.archive = archive
        yield cluster


@pytest.fixture
def operator(secured):
    with Client(secured.addresses, timeout=30, **secured.client_options) as client:
        yield client


def rows(target, database, sql="SELECT 1", **options):
    with closing(connect(target, database, autocommit=True, **options)) as connection:
        cursor = connection.execute(sql)
        return cursor.description and cursor.fetchall()


def is_let_in(address, **options):
    """Whether this one member lets a client in, with or without a leader."""
    with suppress(AuthenticationError, NoLeader), Client(address, **options) as client:
        return bool(client.profile(address).id)
    return False


def test_cluster_refuses_clients_without_the_right_secret(secured, operator):
    assert {operator.profile(each).access for each in secured.addresses} == {"secured"}
    for options in ({}, {"secret": NEW}):
        with pytest.raises(AuthenticationError):
            rows(secured.addresses, "app", **options)


def test_removed_user_is_locked_out_of_all_members(secured, operator, database, eventually):
    login = {"user": "leaver", "password": operator.add_user("leaver")}
    eventually(lambda: all(is_let_in(each, **login) for each in secured.addresses))
    with closing(connect(secured.addresses, database, begin="immediate", **login)) as connection:
        connection.execute("CREATE TABLE t (x)")
        operator.remove_user("leaver")
        rows(secured.addresses, database, "CREATE TABLE t (y)", secret=OLD, timeout=30)
        with pytest.raises(Error):
            connection.commit()
    eventually(lambda: not any(is_let_in(each, **login) for each in secured.addresses))


def test_users_get_in_after_a_restart_without_a_leader(secured, operator, eventually):
    login = {"user": "ann", "password": operator.add_user("ann", role="operator")}
    path = secured.members[0].data_dir / USERS_FILE
    eventually(lambda: path.exists() and "ann" in path.read_text())
    assert path.stat().st_mode & 0o077 == 0
    assert login["password"] not in path.read_text()
    try:
        for index in range(3):
            secured.kill(index)
        secured.restart(0)
        assert is_let_in(secured.addresses[0], **login)
    finally:
        secured.heal(60)


def test_returning_member_locks_out_a_user_removed_meanwhile(secured, operator, eventually):
    login = {"user": "gone", "password": operator.add_user("gone")}
    path = secured.members[2].data_dir / USERS_FILE
    eventually(lambda: path.exists() and "gone" in path.read_text())
    secured.stop(2)
    try:
        operator.remove_user("gone")
    finally:
        secured.heal(60)
    eventually(lambda: not is_let_in(secured.addresses[2], **login))


def test_drop_verify_and_restore_work_on_a_secured_cluster(
    secured, operator, database, tmp_path, port, eventually, own_log
):
    login = {"user": "kept", "password": operator.add_user("kept", databases=[database])}
    rows(secured.addresses, database, "CREATE TABLE t AS SELECT 7", **login)
    rows(secured.addresses, f"{database}_2", "CREATE TABLE t (x)", secret=OLD)
    operator.drop_database(f"{database}_2")
    assert f"{database}_2" not in operator.databases()
    assert operator.verify(60).is_verified

    def is_archived():
        with suppress(Error):
            return restore_file(str(secured.archive), database, tmp_path / "then.db", NEWEST)

    eventually(is_archived, 60)
    address = f"127.0.0.1:{port}"
    restore_member(str(secured.archive), tmp_path / "restored", address, NEWEST)
    assert "users and passwords are those of that time" in own_log.text
    with Node(address, tmp_path / "restored", secret=NEW):
        eventually(lambda: is_let_in(address, **login))
        assert rows(address, database, "SELECT * FROM t", **login) == [(7,)]


@contextmanager
def counted_logins():
    """Give the addresses at which this thread logs in."""
    logins, log_in, thread = [], TLS.log_in, threading.current_thread()

    def count(tls, certificate, address, give_up):
        if threading.current_thread() is thread:
            logins.append(address)
        return log_in(tls, certificate, address, give_up)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(TLS, "log_in", count)
        yield logins


@pytest.mark.release
def test_reused_peer_connections_notice_a_dead_member_and_a_new_leader(
    secured, tmp_path, eventually
):
    number = secured.leader_index(30)
    lost, other = secured.addresses[number], secured.addresses[number - 1]
    known = MemberList(replace(secured.members[0]._settings, data_dir=str(tmp_path)))
    known.store([NodeInfo(each.id, each.address, 0, False) for each in secured.members])
    client = known.client(30)

    def leaders():
        return {each.address for each in client.cluster(other) if each.is_leader}

    try:
        with counted_logins() as logins:
            assert len(client.cluster(lost)) == 3
            assert client.files(lost)
            eventually(leaders, 60)
            secured.kill(number)
            with pytest.raises(Error):
                client.cluster(lost)
            eventually(lambda: leaders() - {lost}, 60)
        assert logins == [lost, other]
    finally:
        secured.heal(60)
    assert len(client.cluster(lost)) == 3


def test_the_secret_is_shown_nowhere(secured, operator):
    shown = [repr(operator.health(10)), repr(operator), repr(secured.members[0]._settings)]
    for member in secured.members:
        shown += [repr(member), repr(operator.profile(member.address))]
        shown.append(Path(f"/proc/{member.pid}/cmdline").read_text())
        for path in member.data_dir.glob("*.*"):
            with suppress(OSError):  # it was renamed meanwhile
                shown.append(path.read_text(errors="replace"))
    assert OLD not in "".join(shown)


@pytest.mark.parametrize("secret", ["", "short", "open", f"{OLD} short", OLD.encode()])
def test_invalid_secret_is_refused_without_being_shown(make_node, secret):
    with pytest.raises(NodeError, match="secret") as caught:
        make_node(secret=secret)
    assert OLD not in str(caught.value)


@pytest.mark.parametrize("name", ["DQLITE_SECRET", "DQLITE_SECRET_FILE"])
def test_empty_secret_variable_is_refused(make_node, monkeypatch, name):
    monkeypatch.setenv(name, "")
    with pytest.raises(NodeError, match=name):
        make_node()


def test_empty_secret_file_or_path_is_refused(make_node, tmp_path):
    with pytest.raises(NodeError, match="secret_file is empty"):
        make_node(secret_file="")
    node = make_node(secret_file=replace_secrets(tmp_path / "secret"))
    with pytest.raises(NodeStartError, match="is empty"):
        node.start()


def test_an_app_and_a_url_share_a_secured_member(data_dir, port, tmp_path):
    address, file = f"127.0.0.1:{port}", replace_secrets(tmp_path / "secret", OLD)
    url = f"dqlite:///app?dir={data_dir}"
    with App(data_dir, address, secret_file=file) as app:
        for each in (app.url("app"), url, f"{url}&address={address}&secret_file={file}"):
            assert rows(each, None) == [(1,)]
        with pytest.raises(Error, match="secret_file"):
            rows(f"{url}&address={address}", None)
        with app.client() as client:
            login = {"user": "reports", "password": client.add_user("reports", role="reader")}
        with closing(app.connect("app", **login)) as reader, pytest.raises(PermissionDenied):
            reader.execute("CREATE TABLE t (x)")
        for arguments in ({}, login):
            engine = app.engine("app", connect_args=arguments)
            with engine.connect() as connection:
                assert connection.scalar(text("SELECT 1")) == 1
            engine.dispose()


def test_secret_variable_secures_a_member_started_by_a_url(data_dir, port, monkeypatch):
    address = f"127.0.0.1:{port}"
    monkeypatch.setenv("DQLITE_SECRET", OLD)
    with closing(connect(f"dqlite:///app?dir={data_dir / 'public'}&address={address}")):
        assert rows(address, "app") == [(1,)]
        assert not is_let_in(address, secret=NEW)
    with App(data_dir / "private") as app, closing(app.connect("app")) as connection:
        assert connection.execute("SELECT 1").fetchall() == rows(app.url("app"), None)


def test_service_warns_while_its_secret_file_still_allows_open_access(
    managers, port, tmp_path, eventually
):
    address, file = f"127.0.0.1:{port}", replace_secrets(tmp_path / "secret", "open", OLD)
    (service,) = managers(1)
    service.start(address, "--secret-file", str(file), "--log-level", "debug")
    service.wait_for("READY=1")
    with Client(address) as client:
        assert [each for each in client.health(10).warnings if "half secured" in each]
    replace_secrets(file, OLD)
    assert not is_let_in(address)
    with Client(address, secret_file=file) as client:
        eventually(lambda: not client.health(10).warnings)
    assert service.stop() == 0
    assert OLD not in service.log()
    assert "is open: anyone" not in service.log()  # on loopback


def test_member_with_the_wrong_secret_reports_the_mismatch(secured, make_node, eventually):
    with make_node(node_id=None, cluster=secured.addresses, secret=NEW) as node:
        eventually(lambda: "does not have this secret" in node.trouble)


def test_a_wiped_member_copies_from_the_others(hosts, database, eventually):
    machines = hosts(3)
    first, *_ = machines.start(secret=OLD, **STEADY)
    with closing(first.connect(database, autocommit=True)) as connection:
        connection.execute("CREATE TABLE t AS SELECT randomblob(100000)")
    machines.apps[2].close()
    shutil.rmtree(machines.directories[2])
    machines.start([2], secret=OLD, **STEADY)
    with first.client() as client:
        eventually(lambda: database in client.databases(machines.addresses[2]), 60)


@pytest.mark.root
@pytest.mark.parametrize(("secret", "count"), [(None, 1), (f"open {OLD}", 1), (OLD, 0)])
def test_member_reachable_without_a_secret_warns_once(make_node, caplog, secret, count):
    caplog.set_level(logging.WARNING)
    node = make_node(
        "127.0.0.1:9001", bind_address="0.0.0.0:9001", secret=secret, insecure=not secret
    )
    with Network(1) as network, network.inside(1), node:
        node.wait_ready()
    assert caplog.text.count("127.0.0.1:9001 is open: anyone who can reach") == count
