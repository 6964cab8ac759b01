"""An idle leader sends fewer heartbeats, but only to followers that expect that."""

from __future__ import annotations

import socket
import time
from contextlib import ExitStack

import pytest

from dqlite_dbapi import Role
from dqlite_dbapi.wire.constants import Request
from dqlite_node import LocalCluster
from tests.support import raft
from tests.support.raw import RawClient
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

#: The features in a follower's answers.
OF_0_2_0 = 1 << 63 | 1 << 61 | 1 << 60
KNOWS_IDLE = 1 << 59
#: In half a second, an idle leader sends 7 heartbeats and a busy one 22.
WINDOW, FEW, MANY = 0.5, 9, 14


def test_idle_heartbeats_slow_down_only_for_followers_that_support_it():
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        (leader,) = stack.enter_context(LocalCluster(1)).addresses
        client = stack.enter_context(RawClient(leader))
        client.ask(Request.ADD, 2, "{}:{}".format(*listener.getsockname()))
        client.ask(Request.ASSIGN, 2, int(Role.STANDBY))
        messages = stack.enter_context(raft.accept_leader(listener))
        answers = stack.enter_context(raft.connect_as(2, listener, leader))

        def count_heartbeats(features):
            count, end = 0, time.monotonic() + WINDOW
            while time.monotonic() < end:
                sent = raft.read_append_entries(messages)
                answer = raft.words(sent.term, 0, sent.previous + sent.entries, features)
                answers.sendall(raft.message(raft.APPEND_ENTRIES_RESULT, answer))
                count += 1
            return count

        wait_until(lambda: count_heartbeats(OF_0_2_0 | KNOWS_IDLE) <= FEW, 30)
        wait_until(lambda: count_heartbeats(OF_0_2_0) >= MANY, 30)
