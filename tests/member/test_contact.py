"""Followers connect to each other before an election needs that."""

from __future__ import annotations

import select
import socket
import struct
from contextlib import ExitStack

import pytest

from dqlite_dbapi import Role
from dqlite_dbapi.options import split_address
from dqlite_dbapi.wire.constants import Request
from dqlite_node import LocalCluster
from tests.support import raft
from tests.support.leaders import PATIENT
from tests.support.ports import reserve_port
from tests.support.raw import RawClient
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def three():
    with LocalCluster(3, **PATIENT) as cluster:
        yield cluster


def accept_keep_alive(listener):
    """Accept connections until one begins with a refused vote of term 0; then close them all."""
    with ExitStack() as stack:
        while True:
            stream = stack.enter_context(raft.accept_leader(listener))
            kind, _, term, is_granted = struct.unpack("<4Q", stream.read(32))
            if kind == raft.REQUEST_VOTE_RESULT and term == 0:
                assert not is_granted
                return


def test_followers_reconnect_to_a_peer_after_each_dropped_connection(three):
    number = (three.leader_index() + 1) % 3
    three.kill(number)
    with socket.create_server(split_address(three.addresses[number])) as listener:
        listener.settimeout(30)
        accept_keep_alive(listener)
        accept_keep_alive(listener)


def test_nobody_connects_to_a_removed_member(caplog):
    with (
        LocalCluster(1) as cluster,
        reserve_port() as port,
        RawClient(*cluster.addresses) as client,
    ):
        client.ask(Request.ADD, 2, "{}:{}".format(*port.getsockname()))
        client.ask(Request.ASSIGN, 2, int(Role.STANDBY))
        wait_until(lambda: "cannot be reached, trying again" in caplog.text)
        client.ask(Request.REMOVE, 2)
        port.listen()

        def is_left_alone():
            if is_called := bool(select.select([port], [], [], 0.5)[0]):
                port.accept()[0].close()
            return not is_called

        wait_until(is_left_alone)
