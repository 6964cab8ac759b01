"""The limits of what a member's own Python code keeps for those who connect to it."""

from __future__ import annotations

from contextlib import ExitStack, closing

import pytest

from dqlite_dbapi.wire.constants import Request
from dqlite_node import App, channel
from dqlite_node.process import stub_server
from dqlite_node.process.stub_server import StubServer
from tests.support.hosts import write
from tests.support.raw import RawClient


def test_waiting_member_closes_the_longest_idle_connection_at_its_limit(addresses, monkeypatch):
    monkeypatch.setattr(stub_server, "MAX_CONNECTIONS", 2)
    monkeypatch.setattr(stub_server, "IDLE_TIMEOUT", 600)

    def ask(client):
        client.send(Request.LEADER, 0)
        client.read()
        return client

    with closing(StubServer(0, 0)) as server, ExitStack() as stack:
        server.bind(addresses[0])
        server.start()
        stack.callback(server.stop)
        busy, idle = (ask(stack.enter_context(RawClient(addresses[0], None))) for _ in range(2))
        ask(busy)
        new = ask(stack.enter_context(RawClient(addresses[0], None)))
        assert idle.socket.recv(1) == b""
        ask(busy)
        ask(new)


@pytest.mark.slow
def test_member_closes_a_control_channel_whose_message_does_not_end(tmp_path):
    with closing(App(tmp_path)) as app:
        app.start()
        app.ready(60)
        with channel.connect(tmp_path) as connection:
            connection.settimeout(60)
            with pytest.raises(ConnectionError):
                connection.sendall(b" " * 4 * channel.MAX_MESSAGE)
        write(app, "row")
