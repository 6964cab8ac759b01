"""Containers that share a directory share its member, and leave it in good order."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, closing

import pytest

from dqlite_dbapi import Error, aio, connect
from dqlite_dbapi.network.local_accounts import Peer
from dqlite_dbapi.network.sockets import connect_to_file
from dqlite_node import App, channel
from tests.support.namespaces import OWN_NETWORK, OWN_PROCESSES, main_process
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.hosting, pytest.mark.timeout(180)]

SECRET = "s3" * 32
NOBODY = 65534
PROGRAM = """
import sys, dqlite_dbapi
db = dqlite_dbapi.connect(sys.argv[1], autocommit=True)
for line in sys.stdin:
    cursor = db.execute(line)
    print(cursor.fetchall() if cursor.description else [], flush=True)
"""


class Container(subprocess.Popen):
    """Its main process runs statements without retries, and exits without `close`."""

    def __init__(self, url, launcher):
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        super().__init__([*launcher, sys.executable, "-c", PROGRAM, url], text=True, **pipes)

    def run(self, sql):
        print(sql, file=self.stdin, flush=True)
        return self.stdout.readline().strip() or pytest.fail(self.stderr.read())

    def stop(self):
        self.stdin.close()
        errors = self.stderr.read()
        assert self.wait() == 0, errors
        return errors

    def crash(self):
        os.kill(main_process(self), signal.SIGKILL)
        self.wait()


@pytest.fixture
def data(tmp_path):
    return tmp_path / ("longer than the path of a socket " * 4).replace(" ", "_")


@pytest.fixture
def start(data):
    def start(options="", launcher=OWN_NETWORK):
        container = stack.enter_context(Container(url(data) + options, launcher))
        stack.callback(container.kill)
        return container

    with ExitStack() as stack:
        yield start


def url(data):
    return f"dqlite:///shop?dir={data}&connect_timeout=60"


def after(command):
    """Return the launcher of a container that runs a shell command first."""
    return (*OWN_NETWORK, "sh", "-c", f'{command} && exec "$@"', "sh")


def sockets(data):
    return list(data.glob("*/member.*socket*"))


@pytest.mark.parametrize("end", [Container.stop, Container.crash])
def test_surviving_container_restarts_the_shared_member(start, data, end):
    web = start()
    web.run("CREATE TABLE t AS SELECT 1 AS n")
    assert not sockets(data)
    workers = start(), start()
    for worker in workers:
        worker.run("INSERT INTO t VALUES (10)")
    end(web)
    for worker in workers:
        worker.run("INSERT INTO t VALUES (100)")
    assert workers[0].run("SELECT sum(n) FROM t") == "[(221,)]"
    for worker in workers:
        assert ("crashed" in worker.stop()) is (end is Container.crash)
    assert not sockets(data)


def test_clean_stop_lets_transactions_of_another_container_finish(start, monkeypatch):
    monkeypatch.setenv("DQLITE_HANDOVER_WAIT_MS", "60000")
    web, count = start(), 0
    web.run("CREATE TABLE t (n)")
    worker = start()
    worker.run("SELECT 1")
    web.stdin.close()
    while web.poll() is None:
        worker.run("BEGIN")
        worker.run("INSERT INTO t VALUES (1)")
        time.sleep(0.05)  # so that a transaction is open nearly all the time
        worker.run("COMMIT")
        count += 1
    assert worker.run("SELECT count(*) FROM t") == f"[({count},)]"


def test_container_with_another_mount_path_keeps_the_members_identity(start, data, tmp_path):
    other = tmp_path / "other"
    other.mkdir()
    data.mkdir()
    web = start(launcher=after(f"mount --bind {other} {data}"))
    web.run("CREATE TABLE t AS SELECT 1 AS n")
    with App(other) as app, closing(app.connect("shop", connect_timeout=60)) as db:
        before = app.id, app.address
        web.stop()
        assert db.execute("SELECT n FROM t").fetchall() == [(1,)]
        wait_until(lambda: app.node.is_running, 60)
        assert (app.id, app.address) == before


def test_container_without_the_archive_volume_gets_a_warning(start, data, tmp_path):
    archive = tmp_path / "archive"
    archive.mkdir()
    with App(data, archive=archive):
        assert start().stop() == ""
        errors = start(launcher=after(f"mount -t tmpfs none {archive}")).stop()
    assert f"has another folder at {archive}" in errors


def test_a_directory_can_be_copied_after_a_kill_and_one_more_run(start, data, tmp_path):
    async def insert():
        db = await aio.connect(url(data), autocommit=True)
        await db.execute("INSERT INTO t VALUES (1)")
        await db.close()

    web = start()
    web.run("CREATE TABLE t (n)")
    asyncio.run(insert())
    with channel.connect(data) as member:  # or it may notice the end, and remove the files
        os.kill(Peer.of(member).pid, signal.SIGSTOP)
    web.crash()
    assert sockets(data)
    start().stop()
    with closing(connect(url(shutil.copytree(data, tmp_path / "copy")))) as copy:
        assert copy.execute("SELECT n FROM t").fetchall() == [(1,)]


def test_a_directory_is_never_taken_for_its_copy(start, data, tmp_path, monkeypatch):
    monkeypatch.setattr("dqlite_node.control.attach_or_start.DETACH_TIMEOUT", 0)
    start().stop()
    copy = shutil.copytree(data, tmp_path / "copy")
    mounted = after(f"mount --bind {copy} {data}")
    start(launcher=mounted).run("CREATE TABLE t AS SELECT 'copy'")
    with closing(connect(url(data))), pytest.raises(Error, match="already uses a copy"):
        connect(url(copy))
    with closing(connect(url(copy))) as db:
        assert db.execute("SELECT * FROM t").fetchall() == [("copy",)]


def test_the_permissions_of_the_files_keep_other_users_out(start, data, monkeypatch):
    start(launcher=after("umask 0")).run("SELECT 1")
    start().stop()
    files = sockets(data)
    assert len(files) == 2
    files[0].parent.chmod(0o755)
    monkeypatch.chdir(files[0].parent)
    for file in files:
        code = f"import os, socket; os.setuid({NOBODY}); socket.socket(socket.AF_UNIX).connect"
        words = [sys.executable, "-c", f"{code}({file.name!r})"]
        assert b"PermissionError" in subprocess.run(words, capture_output=True, check=False).stderr
        with socket.socket(socket.AF_UNIX) as owner:
            connect_to_file(owner, file)


def test_sharing_a_networked_member_between_containers_fails_with_working_advice(
    start, data, addresses, monkeypatch
):
    monkeypatch.setenv("DQLITE_SECRET", SECRET)
    web = start(f"&address={addresses[0]}", OWN_PROCESSES)
    web.run("CREATE TABLE t AS SELECT 1 AS n")
    error = start().stderr.read()
    assert "Containers share only a private member" in error
    assert "dqlite://ADDRESS/DATABASE" in error
    assert not sockets(data)
    worker = start(launcher=OWN_PROCESSES)
    assert worker.run("SELECT n FROM t") == "[(1,)]"
    web.stop()
    worker.run("SELECT 1")
    with closing(connect(f"dqlite://{addresses[0]}/shop")) as db:
        assert db.execute("SELECT n FROM t").fetchall() == [(1,)]


def test_a_read_only_mount_is_refused(start, data):
    start().run("CREATE TABLE t AS SELECT 1 AS n")
    worker = start()
    assert worker.run("SELECT n FROM t") == "[(1,)]"
    mount = 'mount --bind -o ro "$0" "$0" && exec "$@"'
    reader = start(launcher=("unshare", "--mount", "--net", "sh", "-c", mount, str(data)))
    reader.stdin.close()
    assert "read-only" in reader.stderr.read().lower()
    assert reader.wait() == 1
