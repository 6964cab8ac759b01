"""Imitates systems on which members cannot run, in the programs that a test starts."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

CLIENT_ONLY = "import sys; sys.modules['dqlite_node._ffi'] = None"
MACOS = f"""
{CLIENT_ONLY}
# These look at the platform when they are imported.
import ctypes, os, select, selectors, socket, ssl, subprocess, sysconfig, urllib.request, uuid

sysconfig.get_config_vars()
sys.platform = "darwin"
selectors.DefaultSelector = selectors.PollSelector
only_on_linux = (
    *("epoll", "EPOLL", "POLLRDHUP", "pipe2", "fdatasync", "posix_fadvise", "O_PATH", "memfd_"),
    *("sched_getaffinity", "SO_PEERCRED", "MSG_CMSG_CLOEXEC", "TCP_KEEPIDLE", "TCP_USER_TIMEOUT"),
)
for module in (os, select, socket):
    for name in dir(module):
        if name.startswith(only_on_linux) or name == "O_DIRECT":
            delattr(module, name)
"""
#: Four tests that any cluster can serve, and one that needs its own members.
APPLICATION_TESTS = """
import asyncio

import dqlite_dbapi


def test_a_writer_is_left_open(dqlite_url):
    global left
    assert "hush" not in dqlite_url
    left = dqlite_dbapi.connect(dqlite_url)
    left.executescript("CREATE TABLE t (a); BEGIN; INSERT INTO t VALUES (1)")


def test_session(dqlite_session_url):
    db = dqlite_dbapi.connect(dqlite_session_url)
    db.executescript("CREATE TABLE t (a)")
    db.close()


def test_engine(dqlite_engine):
    with dqlite_engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE t (a)")


def test_async_engine(dqlite_async_engine):
    async def write():
        async with dqlite_async_engine.begin() as connection:
            await connection.exec_driver_sql("CREATE TABLE t (a)")

    asyncio.run(write())


def test_own_members(dqlite_url, dqlite_cluster):
    assert dqlite_cluster.addresses[0] in dqlite_url
"""


def imitate(system: str, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let each new Python first run the code `system`."""
    (folder / "sitecustomize.py").write_text(system)
    monkeypatch.setenv("PYTHONPATH", str(folder), prepend=os.pathsep)
