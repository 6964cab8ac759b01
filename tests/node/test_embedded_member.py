"""Processes share the member of a directory, by `App` and by `SharedMember`."""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from sqlalchemy import create_engine, text

import dqlite_dbapi
from dqlite_dbapi.util.data_directory import member_folder
from dqlite_node import App, ClusterJoinError, Node, NodeError, NodeStartError, channel
from dqlite_node.control.member_process import MemberProcess
from dqlite_node.data.lineage import read_origin
from dqlite_node.embedded_member import SharedMember
from tests.support.hosts import is_process
from tests.support.namespaces import OWN_PROCESSES

pytestmark = pytest.mark.slow

NOBODY = 65534
#: Starts after a line of input, prints the member's pid, and ends without `close` with its input.
USER = """
import sys
from dqlite_node import App
app = App(*sys.argv[1:])
print(flush=True)
sys.stdin.readline()
app.start()
print(app.node.pid, flush=True)
sys.stdin.read()
"""


@pytest.fixture
def data(tmp_path):
    return tmp_path / "data"


@pytest.fixture
def start(data):
    """Start an `App`, by default in `data`; it is closed after the test."""
    with ExitStack() as stack:
        yield lambda *place, directory=data, **options: stack.enter_context(
            App(directory, *place, **options)
        )


@pytest.fixture
def other_user(data):
    """Start another process that uses the member; returns it and the member's pid.

    `before` is called when Python has started, which may take longer than an unused member waits.
    """
    with ExitStack() as stack:

        def make(*address, before=lambda: None):
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
            user = stack.enter_context(
                subprocess.Popen([sys.executable, "-c", USER, data, *address], **pipes)
            )
            user.stdout.readline()
            before()
            user.stdin.write(b"\n")
            return user, int(user.stdout.readline())

        yield make


def add(app, name):
    with closing(app.connect("shop", autocommit=True)) as connection:
        connection.execute("CREATE TABLE IF NOT EXISTS item (name)")
        connection.execute("INSERT INTO item VALUES (?)", [name])


def names(app):
    with closing(app.connect("shop")) as connection:
        return [name for (name,) in connection.execute("SELECT name FROM item")]


def run(script, *words, launcher=()):
    command = [*launcher, sys.executable, "-c", script, *words]
    return subprocess.run(
        command, check=True, timeout=100, stdout=subprocess.PIPE, text=True
    ).stdout


def test_the_last_close_stops_the_member(start):
    first, second = start(), start()
    pid = first.node.pid
    add(first, "tea")
    first.close()
    assert (second.node.pid, names(second)) == (pid, ["tea"])
    second.close()
    assert not is_process(pid)


def test_member_outlives_its_starter_and_ends_when_the_last_process_is_killed(
    other_user, addresses, eventually
):
    starter, pid = other_user(addresses[0])
    last, same = other_user(addresses[0], before=lambda: (starter.kill(), starter.wait()))
    assert same == pid
    last.kill()
    eventually(lambda: not is_process(pid))


@pytest.mark.parametrize(
    "launcher", [(), pytest.param(OWN_PROCESSES, marks=pytest.mark.root)], ids=["host", "container"]
)
def test_the_only_worker_is_replaced_without_a_restart(start, data, addresses, tmp_path, launcher):
    script = """
import os, sys
from dqlite_node import App
for number in range(2):
    if not os.fork():
        app = App(*sys.argv[1:])
        app.start()
        db = app.connect("shop", autocommit=True)
        db.execute("CREATE TABLE IF NOT EXISTS item (name)")
        db.execute("INSERT INTO item VALUES (?)", [number])
        print(app.node.pid, flush=True)
        sys.exit()
    os.wait()
"""
    old, new = run(script, data, addresses[0], launcher=launcher).split()
    assert old == new
    App(data).close()
    assert channel.connect(data) is None
    assert names(start(directory=shutil.copytree(data, tmp_path / "copy"))) == [0, 1]


def test_closing_an_unstarted_app_neither_starts_nor_stops_a_member(start, data, addresses):
    App(data).close()
    assert not data.exists()
    with Node(addresses[0], data) as node:
        App(data).close()
        node.wait_ready()
    app = start(addresses[0])
    pid = app.node.pid
    App(data).close()
    add(app, "tea")
    assert app.node.pid == pid


@pytest.mark.crashes
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
def test_any_attached_process_restarts_a_dead_member(other_user, start, eventually, number):
    starter, pid = other_user()
    app = start()
    add(app, "tea")
    starter.communicate()
    os.kill(pid, number)
    eventually(lambda: app.node.pid not in (None, pid))
    assert names(app) == ["tea"]


@pytest.mark.parametrize("is_last", [True, False])
def test_app_can_be_closed_by_a_destructor_at_interpreter_exit(start, data, eventually, is_last):
    script = """
import sys
from dqlite_node import App
class Store:
    def __del__(self):
        self.app.close()
store = Store()
store.app = App(sys.argv[1])
store.app.start()
print(store.app.node.pid)
"""
    other = None if is_last else start()
    pid = int(run(script, data))
    if other:
        add(other, "tea")
        assert other.node.pid == pid
    else:
        eventually(lambda: not is_process(pid))


def test_node_and_app_cannot_share_a_directory(start, data, addresses, monkeypatch):
    monkeypatch.setattr("dqlite_node.control.attach_or_start.DETACH_TIMEOUT", 0.5)
    with Node(addresses[0], data), pytest.raises(NodeStartError, match="in use"):
        start(addresses[0])
    start(addresses[0])
    with pytest.raises(NodeStartError, match="in use"):
        Node(addresses[0], data).start()


def test_node_takes_over_the_directory_of_an_abandoned_member(data, addresses):
    script = "import os, sys, dqlite_node; dqlite_node.App(*sys.argv[1:]).start(); os._exit(0)"
    run(script, data, addresses[0])
    with Node(addresses[0], data) as node:
        node.wait_ready()


def test_member_log_reaches_an_attached_process(other_user, start, data, caplog, eventually):
    other_user()
    app = start()
    with open(f"/proc/{app.node.pid}/fd/2", "ab") as log:
        log.write(b"<30>something to know\n")
    line = ("dqlite_node", logging.WARNING, f"member in {data}: something to know")
    eventually(lambda: line in caplog.record_tuples)


def test_changed_options_are_logged_and_applied_once_the_old_apps_close(start, caplog, eventually):
    old, new = start(statement_timeout=5), start(statement_timeout=7)
    assert "runs with statement_timeout=5, not 7" in caplog.text
    add(new, "tea")
    pid = old.node.pid
    old.close()
    eventually(lambda: new.node.pid not in (None, pid))
    assert new.node.known_cluster.options["statement_timeout"] == 7
    assert names(new) == ["tea"]


def test_an_option_with_its_default_value_is_applied(start, caplog, eventually):
    old, new = start(voters=5), start(voters=3)
    assert "runs with roles={'voters': 5}, not {'voters': 3}" in caplog.text
    old.close()
    eventually(lambda: new.node.known_cluster.options["roles"]["voters"] == 3)


def test_attaching_to_a_member_of_another_release_is_logged(start, caplog, monkeypatch):
    start()
    monkeypatch.setattr("dqlite_node.control.supervisor.__version__", "99.0")
    start()
    assert f"release {dqlite_dbapi.__version__}, not 99.0" in caplog.text


def test_attaching_with_a_different_address_is_refused(start, addresses, monkeypatch):
    monkeypatch.setattr("dqlite_node.control.attach_or_start.DETACH_TIMEOUT", 0.0)
    start(addresses[0])
    with pytest.raises(NodeStartError, match=f"{addresses[0]}', not '{addresses[1]}"):
        start(addresses[1])


@pytest.mark.crashes
def test_app_without_options_restarts_the_member_with_its_previous_options(
    start, addresses, eventually
):
    first, bare = start(addresses[0], statement_timeout=5), start()
    pid = first.node.pid
    first.close()
    os.kill(pid, signal.SIGKILL)
    eventually(lambda: bare.node.pid not in (None, pid))
    assert bare.address == addresses[0]
    assert bare.node.known_cluster.options["statement_timeout"] == 5


def test_the_same_directory_grows_into_a_cluster(start, addresses, tmp_path, eventually):
    with App(tmp_path / "2") as alone:
        add(alone, "tea")
    apps = [start(a, addresses, directory=tmp_path / str(n)) for n, a in enumerate(addresses)]
    eventually(lambda: [member.role for member in apps[0].members] == [0, 0, 0], 60)
    for app in apps:
        app.ready()
    apps[2].close()
    assert names(apps[0]) == ["tea"]
    with pytest.raises(NodeStartError, match=f"address={addresses[2]}"):
        start(directory=tmp_path / "2")


def test_two_directories_with_data_are_never_merged(start, addresses, tmp_path):
    for name in ("a", "b"):
        with App(tmp_path / name) as alone:
            add(alone, name)
    add(first := start(addresses[0], addresses, directory=tmp_path / "a"), "more")
    second = SharedMember(tmp_path / "b", addresses[1], addresses)
    both = f"{addresses[0]}.*{addresses[1]}.*empty directories"
    with closing(second), pytest.raises(ClusterJoinError, match=both):
        second.start()
    first.close()
    for name, address, rows in zip("ab", addresses, (["a", "more"], ["b"]), strict=False):
        with App(tmp_path / name, address) as alone:
            assert names(alone) == rows


def test_sole_member_switches_between_network_and_private_address(start, data, addresses):
    with Node(addresses[0], data, node_id=1) as node:
        node.wait_ready()
    add(private := start(), "tea")
    assert private.address.startswith("@")
    private.close()
    with (
        Node(addresses[0], data, node_id=1),
        closing(dqlite_dbapi.connect(addresses[0], "shop")) as db,
    ):
        assert db.execute("SELECT name FROM item").fetchall() == [("tea",)]


def test_app_with_bootstrap_takes_over_from_a_member_waiting_for_peers(start, addresses):
    waiting, founder = (
        start(addresses[0], addresses),
        start(addresses[0], addresses, bootstrap=True),
    )
    waiting.close()
    founder.ready()


def test_functions_module_that_starts_its_own_member_fails_instead_of_hanging(
    start, data, tmp_path, monkeypatch
):
    code = f"import dqlite_node; dqlite_node.App({str(data)!r}).start()"
    (tmp_path / "starts_it.py").write_text(code)
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(NodeError, match="would wait for itself"):
        start(functions=["twice/1=starts_it:twice"])


def test_a_copy_is_another_database_and_can_be_recovered(start, data, tmp_path, addresses):
    add(original := start(), "tea")
    original.node.pause()
    for name in ("copy", "saved"):
        shutil.copytree(data, tmp_path / name)
    original.node.resume()
    add(copy := start(directory=tmp_path / "copy"), "milk")
    assert (names(original), names(copy)) == (["tea"], ["tea", "milk"])
    original.close()
    recover = [sys.executable, "-m", "dqlite_node", "recover", tmp_path / "saved"]
    subprocess.run(recover, check=True, capture_output=True)
    assert names(start(directory=tmp_path / "saved")) == ["tea"]


def test_a_recovered_member_keeps_its_origin_at_a_new_address(start, data, addresses):
    add(lost := start(addresses[0]), "tea")
    lost_id = lost.id
    lost.close()
    recover = [sys.executable, "-m", "dqlite_node", "recover", data]
    subprocess.run(recover, check=True, capture_output=True)
    moved = start(addresses[1])
    assert names(moved) == ["tea"]
    origin = read_origin(data, moved.id)
    assert (origin.founder, origin.ids) == (moved.id, (lost_id,))


@pytest.mark.crashes
def test_a_member_ends_when_its_directory_is_deleted(start, data, eventually):
    app = start()
    app.ready()
    data.rename(data.with_name("gone"))
    eventually(lambda: not app.node.is_running and app.node.trouble)


def test_restart_after_the_directory_is_deleted_gives_an_empty_database(data):
    with closing(SharedMember(data)) as member:
        member.start()
        pid = member.pid
        member.start()
        assert member.pid == pid
        member.pause()
        shutil.rmtree(data)
        member.start()
        with closing(dqlite_dbapi.connect(member.addresses, "shop")) as connection:
            assert connection.execute("SELECT count(*) FROM sqlite_master").fetchone() == (0,)


@pytest.mark.parametrize("options", [{"votes": 3}, {"voters": 2}, {"cluster": ["127.0.0.1:1"]}])
def test_invalid_url_options_are_refused_before_the_directory_is_created(data, options):
    with pytest.raises(NodeError, match=next(iter(options))):
        SharedMember(data, **options).start()
    assert not data.exists()


def test_joining_a_running_member_imports_little(start, data):
    start()
    script = """
import sys
from dqlite_node.embedded_member import SharedMember
SharedMember(sys.argv[1]).start()
print(*sys.modules)
"""
    heavy = {"subprocess", "ssl", "yaml", "_cffi_backend", "dqlite_node.settings"}
    assert not heavy & set(run(script, data).split())


@pytest.mark.parametrize("kind", ["connect", "engine", "client"])
def test_connections_clients_and_engines_keep_the_member_alive_without_the_app(
    data, kind, eventually
):
    app = App(data)
    app.start()
    node = app.node.pid
    made = app.client() if kind == "client" else getattr(app, kind)("shop")
    del app
    gc.collect()
    with App(data) as second:  # it would stop a member without other users
        assert second.node.pid == node
    assert is_process(node)
    made.dispose() if kind == "engine" else made.close()
    del made
    gc.collect()
    App(data).__enter__().close()
    eventually(lambda: not is_process(node))


def test_the_url_leads_to_the_database(start, addresses):
    add(app := start(addresses[0]), "tea")
    assert app.url("shop") == f"dqlite://{addresses[0]}/shop"
    engine = create_engine(app.engine("shop").url)
    with engine.connect() as connection:
        assert connection.scalar(text("SELECT name FROM item")) == "tea"
    engine.dispose()


def test_app_works_with_async_with_and_an_async_engine(data):
    async def main():
        async with App(data) as app:
            engine = app.async_engine("shop")
            async with engine.connect() as connection:
                assert await connection.scalar(text("SELECT 7")) == 7
            await engine.dispose()
        return app.node.status

    assert asyncio.run(main()) == "closed"


@pytest.mark.parametrize(
    ("options", "arguments", "seconds"),
    [({}, (), 10), ({"handover_timeout": 1}, (), 1), ({"handover_timeout": 1}, (10.0,), 10)],
)
def test_close_uses_the_given_or_configured_handover_timeout(
    start, monkeypatch, options, arguments, seconds
):
    app, stop, given = start(**options), MemberProcess.stop, []
    monkeypatch.setattr(MemberProcess, "stop", lambda *a: (given.append(a[2]), stop(*a)))
    app.close(*arguments)
    assert given == [seconds]


@pytest.mark.parametrize(
    "prelude",
    [
        "import os; fork = os.fork",
        "import ctypes, sys; fork = ctypes.PyDLL(None).fork; sys.executable = '/usr/bin/uwsgi'",
        "import os, socket; fork = os.fork; socket.setdefaulttimeout(0.5)",
        "from gevent import monkey; monkey.patch_all(); from os import fork",
        "import eventlet; eventlet.monkey_patch(); from os import fork",
    ],
    ids=["python", "uwsgi", "timeout", "gevent", "eventlet"],
)
def test_forked_workers_use_the_member_and_leave_it_running(data, prelude):
    if "event" in prelude:
        pytest.importorskip("gevent")
    script = f"""
{prelude}
import os, sys
from dqlite_node import App
with App(sys.argv[1]) as app:
    app.ready()
    pid = app.node.pid
    for is_used in (True, False):
        if not (worker := fork()):
            if is_used:
                rows = app.connect("shop").execute("SELECT 7").fetchall()
                print(app.node.status, app.node.pid == pid, rows, flush=True)
            app.close()
            os._exit(0)
        os.waitpid(worker, 0)
    print(app.node.pid == pid, app.node.crash)
"""
    assert run(script, data) == "serving True [(7,)]\nTrue None\n"


@pytest.mark.root
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_member_run_by_root_refuses_other_users_and_preserves_file_ownership():
    script = """
import os, sys, encodings.idna, dqlite_dbapi
address, user, seconds = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
dqlite_dbapi.connect(address, "shop").execute("SELECT 1")  # imports what is needed
os.setuid(user)
try:
    connection = dqlite_dbapi.connect(address, "shop", connect_timeout=seconds)
    print(connection.execute("SELECT 7").fetchone())
except dqlite_dbapi.Error:
    print("refused")
"""
    with tempfile.TemporaryDirectory() as folder:
        os.chown(folder, NOBODY, NOBODY)
        (foreign := Path(folder) / "root.yaml").touch()
        with App(folder) as app:
            add(app, "tea")
            assert run(script, app.address, str(NOBODY), "30") == "(7,)\n"
            assert run(script, app.address, str(NOBODY - 1), "1") == "refused\n"
        assert foreign.stat().st_uid == 0
        foreign.unlink()
        assert (member_folder(folder) / channel.LOCK_FILE).is_file()
        assert {path.stat().st_uid for path in Path(folder).rglob("*")} == {NOBODY}
