"""Which members belong to the same cluster."""

from __future__ import annotations

from contextlib import closing

import pytest

from dqlite_dbapi import Client, NodeInfo, Role
from dqlite_node import ClusterError, ClusterJoinError
from dqlite_node.binding.libdqlite import Handle
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.data.offline.salvage_log import restore_metadata
from dqlite_node.settings import Settings
from tests.support.hosts import read, write
from tests.support.launchers import with_constants

pytestmark = pytest.mark.slow

MEMBER, GONE, STRANGER = 71, 72, 73


def test_peer_with_an_outdated_member_list_is_recognised_by_its_own_id(make_node, tmp_path):
    """All others were replaced since the snapshot that it got: only its own id is known."""
    node = make_node(node_id=MEMBER)
    node.start()
    node.stop()
    with closing(Handle(MEMBER, node.address, str(tmp_path / "member"))) as handle:
        handle.recover(GONE, "127.0.0.1:1")
    restore_metadata(tmp_path / "member", 1)  # it has never voted
    node.start()
    known = MemberList(Settings("127.0.0.1:2", "127.0.0.1:2", str(tmp_path), None, 1))
    known.store([NodeInfo(MEMBER, node.address, Role.VOTER, False)])
    known.check(node.address, MEMBER)
    known.store([NodeInfo(STRANGER, node.address, Role.VOTER, False)])
    with pytest.raises(ClusterError):
        known.check(node.address, MEMBER)


def test_standalone_members_given_one_list_report_separate_clusters(hosts, eventually, caplog):
    three = hosts(3)
    for number in range(3):
        (app,) = three.start([number], cluster=[])
        write(app, f"from {number}")
        app.close()
    asks_often = with_constants({"process.peer_profiles.INTERVAL": 0.5})
    first = three.start([0], launcher=asks_often)[0]  # the others are silent, which says nothing
    for number in (1, 2):
        three.make(number, launcher=asks_often).start()
        with pytest.raises(ClusterJoinError, match=f"another cluster.* {three.addresses[0]}"):
            three.apps[number].ready(60)
    eventually(lambda: three.addresses[1] in first.node.trouble)
    eventually(lambda: "another cluster" in caplog.text)
    with Client(first.address) as client:
        assert not client.health(5).is_healthy

    for number in (1, 2):
        three.lose(number)
    three.start([1, 2])
    eventually(lambda: (first.node.status, first.node.trouble) == ("serving", ""))
    assert read(three.apps[2]) == ["from 0"]
