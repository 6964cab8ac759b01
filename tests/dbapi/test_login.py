"""Users and passwords on secured members, in every place that takes a URL; both drivers."""

from __future__ import annotations

import asyncio
import json
import socket
import ssl
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from urllib.parse import quote

import pytest
import scramp
import sqlalchemy as sa
from click.testing import CliRunner
from sqlalchemy.ext.asyncio import create_async_engine

import dqlite_dbapi
import dqlite_dbapi.aio
import dqlite_dbapi.sqlite3
from dqlite_dbapi import (
    AuthenticationError,
    Client,
    IntegrityError,
    InterfaceError,
    Interrupted,
    NoLeader,
    NotSupportedError,
    OperationalError,
    PermissionDenied,
    User,
)
from dqlite_dbapi.cli.main import cli
from dqlite_dbapi.drop_in.link_files import write_link
from dqlite_dbapi.protocol import login, users
from dqlite_dbapi.tls import login_context
from dqlite_node import LocalCluster
from tests.support.certificates import Certificates
from tests.support.fakeserver import FakeServer
from tests.support.tlsproxy import Authority
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

SECRET = "the-secret-of-these-three-members"
ODD = "p@ss:/w?o#r%d +,&=ü and more"
ENDLESS = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT max(i) FROM n"


@pytest.fixture(scope="module", autouse=True)
def patience():
    """A stall of the machine must not end the wait for a member."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("dqlite_dbapi.core.cluster._PROPAGATION_TIMEOUT", 60)
        patch.setattr("dqlite_dbapi.protocol.users._ANSWER_TIMEOUT", 60)
        patch.setattr("dqlite_dbapi.protocol.leader.search.REFUSAL_GRACE", 60)
        yield


@pytest.fixture(scope="module")
def secured():
    """Three members with a secret, and the user `odd` of all databases."""
    with LocalCluster(3, secret=SECRET, network_latency_ms=60) as cluster:
        with Client(cluster.addresses, secret=SECRET) as client:
            client.add_user("odd", ODD)
        yield cluster


@pytest.fixture(params=["sync", "aio"])
def operator(request, secured):
    if request.param == "sync":
        client = Client(secured.addresses, secret=SECRET)
    else:
        loop = request.getfixturevalue("loop_thread")
        client = loop.call(dqlite_dbapi.aio.AsyncClient, secured.addresses, secret=SECRET)
    with closing(client):
        yield client


@pytest.fixture
def name(database):
    """The name of a user who does not exist yet."""
    return database.lower()


@pytest.fixture
def url(secured, database):
    first, *others = secured.addresses
    return f"dqlite://odd:{quote(ODD, safe='')}@{first}/{database}?host={','.join(others)}"


def works_everywhere(cluster, user, password):
    """Whether each member takes the login now; they must agree."""
    answers = set()
    for address in cluster.addresses:
        with Client(address, user=user, password=password) as client:
            try:
                answers.add(bool(client.describe(address)))
            except AuthenticationError:
                answers.add(False)
    (answer,) = answers
    return answer


# -- where a login works


def test_logged_in_connection_works_and_never_shows_its_password(driver_connect, url, caplog):
    caplog.set_level("DEBUG", "dqlite_dbapi")
    with closing(driver_connect(url, autocommit=True)) as db, ThreadPoolExecutor() as threads:
        db.execute("CREATE TABLE t AS SELECT 7 AS a")
        for consistency in ("leader", "linearizable", "session"):
            assert db.execute("SELECT a FROM t", consistency=consistency).fetchall() == [(7,)]
        running = threads.submit(db.execute, ENDLESS)
        with Client(url) as client:
            wait_until(lambda: any(each.sql == ENDLESS for each in client.inspect().statements))
        db.cancel()
        assert isinstance(running.exception(), Interrupted)
        assert ODD not in f"{db!r} {db.options!r} {caplog.text}"


def test_sync_and_async_sqlalchemy_engines_log_in(secured, database):
    host, port = secured.addresses[0].split(":")
    url = sa.URL.create("dqlite", "odd", ODD, host, int(port), database)

    async def select(url):
        engine = create_async_engine(url)
        async with engine.connect() as connection:
            found = await connection.scalar(sa.text("SELECT 7"))
        await engine.dispose()
        return found

    assert asyncio.run(select(url.set(drivername="dqlite+aio"))) == 7
    for given, arguments in (
        (url.render_as_string(hide_password=False), {}),
        (f"dqlite://odd@{host}:{port}/{database}", {"password": lambda: ODD}),
    ):
        engine = sa.create_engine(given, connect_args=arguments)
        with engine.connect() as connection:
            assert connection.scalar(sa.text("SELECT 7")) == 7
        engine.dispose()
    with pytest.raises(sa.exc.OperationalError) as caught:
        sa.create_engine(url.set(password="wrong")).connect()
    assert isinstance(caught.value.orig, AuthenticationError)
    with pytest.raises(sa.exc.InterfaceError, match="no password"):
        sa.create_engine(f"dqlite://odd@{host}:{port}/{database}").connect()


@pytest.mark.programs
def test_alembic_migrates_with_a_password_in_the_url(url, tmp_path):
    from alembic import command, config

    settings = config.Config(tmp_path / "alembic.ini")
    command.init(settings, str(tmp_path / "migrations"))
    text = (tmp_path / "alembic.ini").read_text()
    line = next(each for each in text.splitlines() if each.startswith("sqlalchemy.url"))
    (tmp_path / "alembic.ini").write_text(
        text.replace(line, f"sqlalchemy.url = {url.replace('%', '%%')}")
    )
    command.revision(config.Config(tmp_path / "alembic.ini"), rev_id="first")
    subprocess.run([sys.executable, "-m", "alembic", "upgrade", "head"], cwd=tmp_path, check=True)
    with closing(dqlite_dbapi.connect(url)) as db:
        assert db.execute("SELECT * FROM alembic_version").fetchall() == [("first",)]


def test_link_files_and_commands_log_in_without_showing_the_password(url, tmp_path):
    write_link(tmp_path / "app.db", url)
    with closing(dqlite_dbapi.sqlite3.connect(tmp_path / "app.db")) as db:
        db.executescript("CREATE TABLE t AS SELECT 7 AS a")
    for words in (
        ["sql", url, "SELECT a FROM t"],
        ["cluster", "ready", url, "--timeout", "30"],
        ["dump", url, str(tmp_path / "copy.db")],
        ["link", str(tmp_path / "other.db"), url],
    ):
        done = CliRunner().invoke(cli, words)
        assert done.exit_code == 0, done.output
        assert "p%40ss" not in done.output


def test_a_coroutine_function_gives_the_password(secured, database):
    async def password():
        return ODD

    async def select():
        options = {"user": "odd", "password": password}
        async with dqlite_dbapi.aio.AsyncConnectionPool(
            secured.addresses, database, min_size=1, **options
        ) as pool, pool.connection() as db:  # fmt: skip
            return await (await db.execute("SELECT 7")).fetchall()

    assert asyncio.run(select()) == [(7,)]


def test_login_works_with_unpatched_scramp(secured, monkeypatch):
    monkeypatch.setattr(login, "load_scram", lambda: scramp)
    assert [works_everywhere(secured, "odd", each) for each in (ODD, "wrong")] == [True, False]


def test_passwords_are_unicode_normalised(secured, name):
    with Client(secured.addresses, secret=SECRET) as client:
        client.add_user(name, "cafe\u0301\u00a0au lait, with\u00ad sugar")
    assert works_everywhere(secured, name, "caf\u00e9 au lait, with sugar")


def test_secret_is_checked_even_with_a_client_certificate(tmp_path):
    certificates = Certificates(tmp_path)
    with LocalCluster(1, secret=SECRET, tls=certificates.member()) as cluster:
        with Client(cluster.addresses, secret=SECRET, **certificates.options()) as client:
            assert client.users() == []
        with pytest.raises(AuthenticationError):
            dqlite_dbapi.connect(cluster.addresses, secret="x" * 32, **certificates.options())


# -- refusals


def test_password_masked_by_sqlalchemy_gets_a_hint(secured):
    shown = str(sa.make_url(f"dqlite://hidden:password@{secured.addresses[0]}/db"))
    with pytest.raises(AuthenticationError) as caught:
        dqlite_dbapi.connect(shown, connect_timeout=1000)
    assert "hide_password=False" in caught.value.hint


@pytest.mark.parametrize("password", ["two\nlines", "\N{GRINNING FACE}"])
def test_password_with_prohibited_characters_is_refused(secured, password):
    with pytest.raises(InterfaceError, match="characters that a login cannot have"):
        dqlite_dbapi.connect(secured.addresses, user="odd", password=password, connect_timeout=1000)


@pytest.mark.parametrize(
    "options", [{"user": "odd", "password": "wrong"}, {"user": "nobody", "password": ODD}, {}]
)
def test_a_wrong_login_is_not_retried(driver_connect, secured, database, options):
    with pytest.raises(AuthenticationError) as caught:
        driver_connect(secured.addresses, database, connect_timeout=1000, **options)
    assert not caught.value.is_retryable
    assert not isinstance(caught.value, NoLeader)


def test_pool_and_cli_report_a_wrong_password(secured):
    url = f"dqlite://somebody:wrong@{secured.addresses[0]}/db"
    with dqlite_dbapi.ConnectionPool(url, min_size=1, timeout=1000) as pool:  # noqa: SIM117
        with pytest.raises(AuthenticationError):
            pool.getconn()
    done = CliRunner().invoke(cli, ["sql", url, "SELECT 1"])
    assert (done.exit_code, "was refused" in done.stderr) == (1, True)


def test_login_succeeds_although_one_listed_server_refuses_it(driver_connect, secured, database):
    def refuse(peer):
        peer.recv(login.MAX_MESSAGE)
        peer.sendall(login.pack("no challenge"))

    with FakeServer(refuse, Authority().server("127.0.0.1")) as other:
        addresses = [other.address, *secured.addresses]
        with closing(driver_connect(addresses, database, user="odd", password=ODD)) as db:
            assert db.server.address in secured.addresses


def test_a_proxy_that_ends_tls_gets_no_password_and_no_request(driver_connect, secured):
    seen = []

    def relay(client):
        host, port = secured.addresses[0].split(":")
        with (
            socket.create_connection((host, int(port))) as raw,
            login_context().wrap_socket(raw) as member,
            suppress(ssl.SSLError),
        ):
            while data := client.recv(65536):
                seen.append(data)
                member.sendall(data)
                client.sendall(member.recv(65536))

    with (
        FakeServer(relay, Authority().server("127.0.0.1")) as proxy,
        pytest.raises(AuthenticationError, match="proxy"),
    ):
        driver_connect(proxy.address, "payroll", user="odd", password=ODD)
    messages = [login.unpack(data) for data in seen]
    assert {message[:2] for message in messages} == {"p=", "c="}
    assert not any(word in "".join(messages) for word in (ODD, "payroll"))


def test_member_without_a_secret_refuses_logins_and_new_users(single):
    with pytest.raises(NoLeader, match="TLS"):
        dqlite_dbapi.connect(single.addresses, user="odd", password=ODD, connect_timeout=3)
    with Client(single.addresses) as client:
        with pytest.raises(NotSupportedError, match="no secret"):
            client.add_user("ann")
        assert client.users() == []


# -- users


def test_adding_changing_and_removing_a_user_takes_effect(operator, secured, name, database):
    password = operator.add_user(name, role="reader", databases=[database])
    assert User(name, "reader", (database,), False) in operator.users()
    assert works_everywhere(secured, name, password)
    options = {"user": name, "password": password, "autocommit": True, "connect_timeout": 1000}
    with pytest.raises(PermissionDenied):
        dqlite_dbapi.connect(secured.addresses, "another", **options)
    with Client(secured.addresses, **options) as own, pytest.raises(PermissionDenied):
        own.change_user(name, role="operator")
    with closing(dqlite_dbapi.connect(secured.addresses, database, **options)) as db:
        with pytest.raises(PermissionDenied):
            db.execute("CREATE TABLE t (a)")
        assert db.execute("SELECT 7").fetchall() == [(7,)]
    operator.change_user(name, role="client")
    assert User(name, "client", (database,), False) in operator.users()
    with closing(dqlite_dbapi.connect(secured.addresses, database, **options)) as db:
        db.execute("CREATE TABLE t (a)")
        operator.remove_user(name)

        def is_refused():
            try:
                db.execute("SELECT 7")
            except OperationalError as error:
                return isinstance(error, AuthenticationError)

        wait_until(is_refused)
    assert "dqlite-users" not in operator.databases()


def test_pool_keeps_working_through_a_password_rotation(secured, name, database, tmp_path):
    file = tmp_path / "password"
    with ExitStack() as stack:
        operator = stack.enter_context(Client(secured.addresses, secret=SECRET))
        file.write_text(old := operator.add_user(name))
        options = {"min_size": 1, "user": name, "password_file": file}
        pool = stack.enter_context(
            dqlite_dbapi.ConnectionPool(secured.addresses, database, **options)
        )

        def write(sql):
            dqlite_dbapi.run_transaction(pool, lambda db: db.execute(sql))

        write("CREATE TABLE t (a)")
        new = operator.rotate_password(name)
        assert all(works_everywhere(secured, name, each) for each in (old, new))
        with pytest.raises(OperationalError, match="two passwords already"):
            operator.rotate_password(name)
        file.write_text(new)
        write("INSERT INTO t VALUES (1)")
        operator.finish_rotation(name)
        assert not works_everywhere(secured, name, old)
        write("INSERT INTO t VALUES (2)")
        with closing(dqlite_dbapi.connect(secured.addresses, database, secret=SECRET)) as db:
            assert db.execute("SELECT a FROM t").fetchall() == [(1,), (2,)]


def test_invalid_user_changes_are_refused(operator):
    for kind, problem, call in (
        (IntegrityError, "exists already", lambda: operator.add_user("odd")),
        (InterfaceError, "cannot be the name", lambda: operator.add_user("dqlite-member")),
        (InterfaceError, "16 characters", lambda: operator.add_user("ann", "short")),
        (InterfaceError, "control characters", lambda: operator.add_user("ann", "x" * 16 + "\n")),
        (InterfaceError, "role is", lambda: operator.add_user("ann", role="root")),
        (InterfaceError, "not 0", lambda: operator.add_user("ann", databases=[])),
        (InterfaceError, "belongs to", lambda: operator.add_user("a", databases=["dqlite-users"])),
        (
            InterfaceError,
            "access to all",
            lambda: operator.add_user("a", role="operator", databases="a"),
        ),
        (InterfaceError, "nothing", lambda: operator.change_user("odd")),
        (OperationalError, "no previous", lambda: operator.finish_rotation("odd", undo=True)),
        (OperationalError, "no user 'ann'", lambda: operator.remove_user("ann")),
        (NotSupportedError, "members need it", lambda: operator.drop_database("dqlite-users")),
    ):
        with pytest.raises(kind, match=problem):
            call()


def test_a_change_whose_answer_is_lost_is_made_once(secured, name, monkeypatch):
    execute, lost = users._execute, []

    def lose_the_answer(session, sql, *values):
        yield from execute(session, sql, *values)
        if sql == "COMMIT":
            lost.append(sql)
            if len(lost) % 2:
                raise dqlite_dbapi.ConnectionLost("the answer was lost")

    monkeypatch.setattr(users, "_execute", lose_the_answer)
    with Client(secured.addresses, secret=SECRET) as operator:
        first = operator.add_user(name)
        operator.rotate_password(name)
        operator.finish_rotation(name, undo=True)
        assert works_everywhere(secured, name, first)
        operator.remove_user(name)
    assert len(lost) >= 8


def test_user_change_warns_of_a_member_that_refuses_the_operator(
    secured, name, monkeypatch, caplog
):
    greet, odd_one, cut = Client._greet, secured.addresses[2], set()

    def refuse_at_one(client, address, *rest):
        if address not in cut:  # as when the change ends the connection during its greeting
            cut.add(address)
            raise dqlite_dbapi.ConnectionLost("the server has closed the connection")
        if address == odd_one:
            raise AuthenticationError("the member does not have this secret")
        return greet(client, address, *rest)

    monkeypatch.setattr(Client, "_greet", refuse_at_one)
    with Client(secured.addresses, secret=SECRET) as client:
        password = client.add_user(name, role="operator")
    assert f"{odd_one} may not have received the change" in caplog.text
    assert caplog.text.count("may not have received") == 1
    caplog.clear()
    with Client(secured.addresses, user=name, password=password) as client:
        client.remove_user(name)  # now a refusal is the proof
    assert "may not have received" not in caplog.text


def test_user_change_warns_of_members_of_an_older_release(secured, name, monkeypatch, caplog):
    read = users.profile.read

    def as_older(session):
        return replace((yield from read(session)), access="", users_revision=None)

    monkeypatch.setattr(users.profile, "read", as_older)
    with Client(secured.addresses, secret=SECRET) as client:
        client.remove_user(name, missing_ok=True)
    assert caplog.text.count("it is a plain libdqlite member") == len(secured.addresses)


def test_user_command_adds_rotates_changes_and_lists_users(secured, name, monkeypatch):
    monkeypatch.setenv("DQLITE_URL", f"dqlite://{secured.addresses[0]}")
    monkeypatch.setenv("DQLITE_SECRET", SECRET)

    def run(*words, text=None):
        done = CliRunner().invoke(cli, ["user", *words], input=text)
        assert done.exit_code == 0, done.output
        return done.stdout

    assert run("add", name, "--database", "a", "--password-stdin", text=f"{ODD}\n") == ""
    assert works_everywhere(secured, name, ODD)
    new = json.loads(run("rotate", name, "--now", "--json"))["password"]
    assert [works_everywhere(secured, name, each) for each in (ODD, new)] == [False, True]
    assert f"{name}: client of a\n" in run("list")
    run("change", name, "--all-databases")
    listed = {"name": name, "role": "client", "databases": None, "is_rotating": False}
    assert listed in json.loads(run("list", "--json"))


def test_the_status_warns_until_the_cluster_is_secured(tmp_path):
    file = tmp_path / "secret"
    file.write_text(f"open\n{SECRET}\n")
    with (
        LocalCluster(1, secret_file=file) as cluster,
        Client(cluster.addresses, secret=SECRET) as client,
    ):
        assert "half secured" in "".join(client.health(30).warnings)
        file.write_text(SECRET)
        wait_until(lambda: client.health(30).members[0].access == "secured")
        assert "half secured" not in "".join(client.health(30).warnings)


def test_login_reuses_the_last_password_if_its_function_fails(secured, driver_connect):
    function = [f"{ODD}\n"].pop
    for _ in range(2):
        connection = driver_connect(secured.addresses, user="odd", password=function)
        assert connection.execute("SELECT 1").fetchall() == [(1,)]
        connection.close()
