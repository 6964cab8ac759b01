"""A server's main process stops the member that its workers have left running."""

from __future__ import annotations

import subprocess
import sys

import pytest

from dqlite_node import App, channel

pytestmark = pytest.mark.slow

#: The kernel closes an exiting member's descriptors one by one. This stub widens that gap.
SLOW_EXIT = """
import socket, sys, time
from dqlite_node import channel
with open(sys.argv[1], "w+b") as lock, socket.socket(socket.AF_UNIX) as listener:
    listener.bind(channel.socket_name(lock.fileno()))
    listener.listen()
    print(flush=True)
    with listener.accept()[0] as connection:
        connection.recv(channel.CHUNK)
        connection.sendall(channel.encode({"event": sys.argv[2]}))
    time.sleep(0.3)
"""


@pytest.mark.parametrize("event", ["stopped", "failed"])
def test_close_returns_after_the_members_process_has_exited(tmp_path, event):
    command = [sys.executable, "-c", SLOW_EXIT, tmp_path / channel.LOCK_FILE, event]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as member:
        member.stdout.readline()
        App(tmp_path).close()
        assert member.poll() == 0
