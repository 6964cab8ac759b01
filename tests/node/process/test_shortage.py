"""A member that is short of something says so, and goes on as long as it can."""

from __future__ import annotations

import os
import signal
from contextlib import ExitStack, closing, suppress

import pytest

from dqlite_dbapi import OperationalError, connect
from dqlite_node import NodeCrashed
from dqlite_node.process import shortage


def test_clients_take_all_connections(make_node, eventually):
    with make_node(launcher=["prlimit", "--nofile=64"]) as node, ExitStack() as clients:
        node.wait_caught_up()
        with suppress(OperationalError):
            while True:
                clients.enter_context(closing(connect(node.address)))
        eventually(lambda: "64 file descriptors" in node.trouble)
        assert node.has_caught_up
        clients.close()
        eventually(lambda: not node.trouble)


@pytest.mark.crashes
def test_a_process_that_gets_too_little_from_the_system(make_node, eventually, caplog):
    """libuv ends it without a word, and the system does so with SIGKILL."""
    with pytest.raises(NodeCrashed, match=r"Aborted.*ulimit -v"):
        make_node(launcher=["sh", "-c", "kill -ABRT $$; #"]).start()
    with make_node() as node:
        os.kill(node.pid, signal.SIGKILL)
        eventually(lambda: "Killed, by a user, or by the system" in caplog.text)


@pytest.mark.parametrize(
    ("groups", "folder"),
    [
        ("0::/books\n", "books"),
        ("4:memory:/books\n1:cpu:/\n0::/\n", "memory/books"),
        ("4:memory:/docker/1234\n", "memory"),
    ],
    ids=["version 2", "version 1", "version 1 in a container"],
)
def test_the_limit_of_a_control_group(tmp_path, groups, folder):
    (tmp_path / folder).mkdir(parents=True)
    for name, text in {
        "max": "1000",
        "current": "900",
        "usage_in_bytes": "900",
        "stat": "inactive_file 50\nhierarchical_memory_limit 1000\n"
        "total_inactive_file 30\ntotal_active_file 20\n",
    }.items():
        (tmp_path / folder / f"memory.{name}").write_text(text)
    assert list(shortage._group_memory(groups, tmp_path)) == [(1000, 150)]
    assert not list(shortage._group_memory(groups, tmp_path / "elsewhere"))


def test_a_sandbox_that_hides_the_files_of_the_system(monkeypatch, tmp_path):
    monkeypatch.setattr(shortage, "Path", lambda name: tmp_path / name.lstrip("/"))
    assert not shortage.lack_of_memory(shortage.MIB)
    assert "MiB of memory" in shortage.lack_of_memory(2**60)
