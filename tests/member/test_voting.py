"""A cluster has a leader again although a promotion has not reached the promoted member."""

from __future__ import annotations

import time
from contextlib import ExitStack, closing

import pytest

from dqlite_dbapi import Client, Role, connect
from dqlite_dbapi.wire.constants import Request
from dqlite_node import Node
from tests.support.leaders import STEADY, wait_for_tokens
from tests.support.netns import Network
from tests.support.raw import RawClient
from tests.support.waiting import wait_until

pytestmark = pytest.mark.release


@pytest.mark.root
@pytest.mark.parametrize("restarts", [True, False])
def test_a_member_votes_before_it_hears_of_its_promotion(tmp_path, caplog, restarts):
    with ExitStack() as stack:
        network = stack.enter_context(Network(2))
        stack.enter_context(network.inside())
        addresses = [f"{network.host(number)}:9001" for number in (1, 2)]
        common = {**STEADY, "insecure": True}
        first = Node(addresses[0], tmp_path / "1", launcher=network.launcher(1), **common)
        options = {"cluster": addresses, "join_role": Role.STANDBY, "launcher": network.launcher(2)}
        second = Node(addresses[1], tmp_path / "2", **options, **common)
        for member in first, second:
            stack.enter_context(member).wait_ready(60)
        client = stack.enter_context(Client(addresses))
        db = stack.enter_context(closing(connect(addresses, autocommit=True, connect_timeout=60)))
        db.execute("CREATE TABLE t AS SELECT 1")

        def role_at(member):
            return {each.id: each.role for each in client.cluster(member.address)}[second.id]

        def is_log_at_rest():
            before = client.inspect(first.address).entries
            time.sleep(0.5)
            return all(client.inspect(each).entries == before for each in addresses)

        # Only a member that has the whole log is promoted at once.
        wait_for_tokens(addresses)
        wait_until(is_log_at_rest)
        caplog.clear()
        network.cut(2)
        stack.enter_context(RawClient(first.address)).send(Request.ASSIGN, second.id, Role.VOTER)
        wait_until(lambda: role_at(first) == Role.VOTER)
        # From then on the entry is no longer on its way.
        wait_until(lambda: f"peer {second.address} cannot be reached" in caplog.text)
        if restarts:
            second.kill()
            second.start()
        assert role_at(second) == Role.STANDBY
        network.heal(2)
        db.execute("INSERT INTO t VALUES (2)")
        assert db.execute("SELECT * FROM t").fetchall() == [(1,), (2,)]
        assert role_at(second) == Role.VOTER
