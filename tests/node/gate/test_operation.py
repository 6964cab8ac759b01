"""A secured member keeps working while its secret's file and its users change."""

from __future__ import annotations

import shutil
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path

import pytest

from dqlite_dbapi import AuthenticationError, Client, Error, PermissionDenied, User, connect
from dqlite_dbapi.options import split_address
from dqlite_dbapi.protocol.login import pack
from dqlite_dbapi.tls import login_context
from dqlite_dbapi.wire.constants import Response
from dqlite_node import LocalCluster
from dqlite_node.data.directory.secured_flag import is_secured
from tests.support.logins import NEW, OLD, replace_secrets

pytestmark = pytest.mark.slow
ENDLESS = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c) SELECT count(*) FROM c"


@pytest.fixture(scope="module")
def address():
    with LocalCluster(1, secret=OLD, pool_threads=2) as cluster:
        yield cluster.addresses[0]


@pytest.fixture
def operator(address):
    with Client(address, secret=OLD, timeout=30) as client:
        yield client


def add(operator, name, **rights):
    return {"user": name, "password": operator.add_user(name, **rights)}


def test_grants_keep_connections_open_and_demotion_restores_database_limits(address, operator):
    login = add(operator, "web", databases=["one"])
    with closing(connect(address, "one", **login)) as connection:
        connection.execute("CREATE TABLE t (x)")
        operator.change_user("web", databases=["one", "two"])
        connect(address, "two", **login).close()
        operator.change_user("web", role="operator")
        assert User("web", "operator", None, False) in operator.users()
        connect(address, "three", **login).close()
        connection.commit()
    operator.change_user("web", role="client")
    with pytest.raises(PermissionDenied, match=r'"three": check the name.* has "one", "two" \('):
        connect(address, "three", **login)


def test_a_long_list_of_databases_is_cut_in_the_error(address, operator):
    login = add(operator, "many", databases=[each * 255 for each in "abc"])
    with pytest.raises(PermissionDenied, match=r'has "a{255}" and more'):
        connect(address, "other", **login)


@pytest.mark.parametrize("role", ["reader", "client"])
def test_removing_a_user_cancels_their_running_queries(
    address, operator, database, role, eventually
):
    login = add(operator, role, role=role)
    with ExitStack() as stack, ThreadPoolExecutor(2) as pool:
        writer, *busy = (
            stack.enter_context(closing(connect(address, database, timeout=60, **each)))
            for each in ({"secret": OLD}, login, login)
        )
        queries = [pool.submit(each.execute, ENDLESS) for each in busy]
        threads = 1 if role == "reader" else 2
        eventually(lambda: str(operator.inspect().statements).count("RECURSIVE") >= threads)
        if role == "reader":
            writer.execute("CREATE TABLE t (x)")
            writer.commit()
        assert not any(each.done() for each in queries)
        operator.remove_user(role)
        assert all(isinstance(each.exception(), Error) for each in queries)
        eventually(lambda: "RECURSIVE" not in str(operator.inspect().statements))


@pytest.mark.parametrize("first", ["n,,n=web,r=abc", "p=tls-exporter,,n=web,r=abc", "nonsense"])
def test_unsupported_login_mechanism_gets_a_failure_response(address, first):
    with login_context().wrap_socket(socket.create_connection(split_address(address), 30)) as peer:
        peer.sendall(pack(first))
        answer = peer.recv(1024)
    assert answer[4] == Response.FAILURE
    assert b"tls-server-end-point" in answer


def test_comments_and_errors_in_the_secret_file_are_reported(
    make_node, tmp_path, eventually, caplog
):
    file = replace_secrets(tmp_path / "secret", OLD, f"#{NEW}")
    with make_node(secret_file=file) as node:
        eventually(lambda: "a comment in line 2 of its secret" in caplog.text)
        with pytest.raises(AuthenticationError):
            connect(node.address, secret=f"#{NEW}")
        replace_secrets(file, "short")
        eventually(lambda: "keeps its old secrets" in node.trouble)
        replace_secrets(file, f"#{NEW}")
        connect(node.address, secret_file=file).close()
        replace_secrets(file, f"#{NEW}", OLD)
        eventually(lambda: "now looks like a comment" in node.trouble)
        for secret in (f"#{NEW}", OLD):
            connect(node.address, secret=secret).close()
        replace_secrets(file, f"#{OLD}", NEW)
        eventually(lambda: "a comment in line 1 of its secret" in caplog.text)
        eventually(lambda: not node.trouble)
        with pytest.raises(AuthenticationError):
            connect(node.address, secret=OLD)


def test_missing_certificate_file_is_reported_until_it_returns(
    make_node, certificates, tmp_path, eventually
):
    cert = Path(shutil.copy(certificates.path("member.pem"), tmp_path))
    with make_node(tls=replace(certificates.member(), cert=cert)) as node:
        assert is_secured(node.data_dir)
        moved = cert.rename(tmp_path / "moved")
        eventually(lambda: "keeps its old certificate" in node.trouble)
        moved.rename(cert)
        eventually(lambda: not node.trouble)
