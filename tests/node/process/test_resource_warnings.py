"""A member that is short of something says so, and goes on as long as it can."""

from __future__ import annotations

import os
import signal
from contextlib import ExitStack, closing, suppress

import pytest

from dqlite_dbapi import OperationalError, connect
from dqlite_node import NodeCrashed

pytestmark = pytest.mark.slow


def test_running_out_of_file_descriptors_is_reported_until_clients_leave(make_node, eventually):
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
def test_abort_and_kill_messages_name_resource_limits_as_a_cause(make_node, eventually, caplog):
    """libuv ends it without a word, and the system does so with SIGKILL."""
    with pytest.raises(NodeCrashed, match=r"Aborted.*ulimit -v"):
        make_node(launcher=["sh", "-c", "kill -ABRT $$; #"]).start()
    with make_node() as node:
        os.kill(node.pid, signal.SIGKILL)
        eventually(lambda: "Killed, by a user, or by the system" in caplog.text)
