from __future__ import annotations

import errno
import logging
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
import venv
from pathlib import Path

import cffi
import pytest
import sqlite_vec

import dqlite_dbapi
import dqlite_node
from dqlite_node import LocalCluster, NodeCrashed, NodeStartError
from tests.support.hosts import is_process
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.spawn]

OWNER = """
import sys, time
from dqlite_node import Node
node = Node(sys.argv[1], sys.argv[2], 1)
node.start()
print(node.pid, flush=True)
if "pause" in sys.argv:
    node.pause()
if "wait" in sys.argv:
    time.sleep(60)
"""

FOLDER = """
import sys
from dqlite_node import Node
with Node(sys.argv[1], "data", extensions=["./vec0.so"]) as node:
    node.open_db("app")
    assert node.query("SELECT vec_length('[1, 2]') AS n") == [{"n": 2}]
"""


@pytest.fixture
def own(port, tmp_path):
    """Start a process that owns a member; returns the process and the member's pid."""
    owners = []

    def start(*words):
        owner = subprocess.Popen(
            [sys.executable, "-c", OWNER, f"127.0.0.1:{port}", tmp_path / "member", *words],
            stdout=subprocess.PIPE,
            text=True,
        )
        owners.append(owner)
        return owner, int(owner.stdout.readline())

    yield start
    for owner in owners:
        owner.kill()
        owner.communicate()


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
def test_a_parent_that_dies_leaves_no_child(own, eventually, number):
    owner, child = own("wait")
    assert is_process(child)
    owner.send_signal(number)
    owner.wait()
    eventually(lambda: not is_process(child))


@pytest.mark.parametrize("words", [[], ["pause"]])
def test_a_parent_that_forgets_to_close_leaves_no_child(own, eventually, words):
    owner, child = own(*words)
    assert owner.wait() == 0
    eventually(lambda: not is_process(child))


def test_member_resolves_relative_import_and_extension_paths_like_its_parent(tmp_path, port):
    # Packages in a folder of the application, named by relative paths; an extension beside it.
    venv.create(tmp_path / "env")
    shutil.copy(f"{sqlite_vec.loadable_path()}.so", tmp_path)
    places = {Path(module.__file__).parents[1] for module in (cffi, dqlite_dbapi, dqlite_node)}
    subprocess.run(
        [tmp_path / "env" / "bin" / "python", "-c", FOLDER, f"127.0.0.1:{port}"],
        cwd=tmp_path,
        env={"PYTHONPATH": ":".join(os.path.relpath(place, tmp_path) for place in places)},
        check=True,
    )


def test_second_process_cannot_start_a_node_in_a_used_directory(own, make_node, monkeypatch):
    monkeypatch.setattr("dqlite_node.control.attach_or_start.DETACH_TIMEOUT", 0.5)
    own("wait")
    with pytest.raises(NodeStartError):
        make_node("127.0.0.1:1").start()


def test_ctrl_c_does_not_reach_the_child(make_node):
    with make_node() as node:
        assert os.getsid(node.pid) == node.pid


@pytest.mark.crashes
def test_sigterm_stops_the_member_cleanly(make_node, eventually):
    node = make_node()
    node.start()
    os.kill(node.pid, signal.SIGTERM)
    eventually(lambda: not node.is_running)
    assert node.crash.exitcode == 0
    node.start()


@pytest.mark.crashes
def test_standard_error_is_logged_and_kept(make_node, caplog):
    caplog.set_level(logging.INFO, "dqlite_node")
    script = "echo first >&2; echo '<40>second' >&2; exit 3; #"
    node = make_node(launcher=["sh", "-c", script])
    with pytest.raises(NodeCrashed) as caught:
        node.start()
    assert caught.value.exitcode == 3
    assert caught.value.last_lines == ("first", "second")
    own = [level for _, level, text in caplog.record_tuples if node.address in text]
    levels = [level for level in own if level != logging.WARNING]
    assert levels[:2] == [logging.INFO, logging.ERROR]
    assert not node.is_running


def test_start_fails_after_the_start_timeout(make_node):
    node = make_node(launcher=["sh", "-c", "exec sleep 30"], start_timeout=0.3)
    with pytest.raises(NodeStartError):
        node.start()
    assert not node.is_running


def test_start_timeout_may_be_infinite(make_node):
    node = make_node(start_timeout=float("inf"))
    node.start()
    assert node.is_running


def test_missing_launcher_fails_the_start(make_node):
    node = make_node(launcher=["/no/such/loader"])
    with pytest.raises(NodeStartError):
        node.start()


def test_a_forked_child_that_exits_leaves_the_members_to_its_parent(tmp_path):
    """As the workers of a preforking server do."""
    script = """
import os, sys, time
from dqlite_node import LocalCluster
with LocalCluster(1) as cluster:
    member = cluster.members[0]
    if os.fork() == 0:
        sys.exit()
    os.wait()
    time.sleep(0.5)
    assert member.is_running and member.data_dir.exists()
    cluster.restart(0)
assert not member.data_dir.parent.exists()
"""
    subprocess.run([sys.executable, "-c", script], check=True, timeout=100)


def test_member_stops_after_a_burst_of_reload_signals(make_node, certificates, tmp_path):
    node = make_node(tls=certificates.copy(tmp_path / "own"), stop_timeout=30)
    node.start()
    for _ in range(80):
        node.reload_tls()
        time.sleep(0.0003)
    node.stop()


def test_node_starts_with_closed_standard_streams(port, tmp_path):
    """Such as a daemon that has closed them."""
    script = (
        "import os, sys; from dqlite_node import Node; os.closerange(0, 3);"
        " node = Node(sys.argv[1], sys.argv[2]); node.start(); node.close()"
    )
    command = [sys.executable, "-c", script, f"127.0.0.1:{port}", tmp_path / "member"]
    subprocess.run(command, check=True, timeout=100)


def test_killed_member_is_restarted_even_if_sigchld_is_ignored(port, tmp_path):
    """Nobody can tell then how a member's process has ended: it is started again."""
    script = """
import os, signal, sys, time
from dqlite_node import Node
signal.signal(signal.SIGCHLD, signal.SIG_IGN)
with Node(sys.argv[1], sys.argv[2]) as node:
    lost, deadline = node.pid, time.monotonic() + 30
    os.kill(lost, signal.SIGKILL)
    while node.pid in (None, lost):
        assert time.monotonic() < deadline, node
        time.sleep(0.02)
"""
    command = [sys.executable, "-c", script, f"127.0.0.1:{port}", tmp_path / "member"]
    subprocess.run(command, check=True, timeout=100)


def test_restart_is_retried_after_running_out_of_descriptors(make_node, eventually, monkeypatch):
    failures = []

    def fail():
        failures.append(1)
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    with make_node() as node:
        with monkeypatch.context() as patch:
            patch.setattr(socket, "socketpair", fail)
            os.kill(node.pid, signal.SIGKILL)
            eventually(lambda: failures)
        eventually(lambda: node.is_running)


@pytest.mark.crashes
def test_restarts_are_given_up_if_the_python_executable_was_removed(
    make_node, eventually, monkeypatch
):
    """So the service exits, and its manager starts the new release."""
    with make_node() as node:
        monkeypatch.setattr(sys, "executable", f"{sys.prefix}/removed/python")
        os.kill(node.pid, signal.SIGKILL)
        eventually(lambda: node.is_lost)


def test_long_stderr_file_is_truncated_and_logging_continues(make_node, eventually, caplog):
    with make_node() as node, open(f"/proc/{node.pid}/fd/2", "ab", buffering=0) as log:
        log.write(b"<10>filler\n" * 4000)
        eventually(lambda: os.fstat(log.fileno()).st_size < 4000)
        log.write(b"<30>the next line\n")
        eventually(lambda: "the next line" in caplog.text)


def test_the_debug_level_reaches_the_member(caplog):
    """Without a quorum its periodic tasks fail, and say why."""
    caplog.set_level(logging.DEBUG, "dqlite_node")
    with LocalCluster(2) as cluster:
        cluster.kill(0)
        wait_until(lambda: logging.DEBUG in {record.levelno for record in caplog.records}, 60)
