"""When a member tries to take a new copy."""

from __future__ import annotations

from dqlite_dbapi import NodeInfo, Role
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.cluster.replica.resync import Resync
from dqlite_node.data.directory.contents import write_cluster
from dqlite_node.data.resync_request import ResyncRequest, read_resync
from dqlite_node.errors import ClusterError
from dqlite_node.settings import Settings

OWN, OTHER = "127.0.0.1:9001", "127.0.0.1:9002"


def test_failed_resync_keeps_the_data_and_reports_why(tmp_path):
    def fail(why):
        attempts.append(why)
        raise ClusterError("the disk is too small")

    write_cluster(tmp_path, [NodeInfo(2, OTHER, Role.VOTER, False)])
    settings, attempts = Settings(OWN, OWN, str(tmp_path), None, 1), []
    resync = Resync(settings, MemberList(settings), fail)
    resync.tick(ResyncRequest("damage, which may pass"), is_serving=True)
    resync.tick(differs := ResyncRequest("its copy differs", (OTHER,)), is_serving=True)
    assert (attempts, read_resync(tmp_path)) == ([differs], None)
    assert "the disk is too small" in resync.trouble
    resync.tick(None, is_serving=True)
    assert resync.trouble == ""


def test_resync_after_damage_resumes_after_a_restart(tmp_path, monkeypatch):
    monkeypatch.setattr("dqlite_node.cluster.replica.resync.DAMAGE_TIMEOUT", 0)
    write_cluster(tmp_path, [NodeInfo(2, OTHER, Role.VOTER, False)])
    settings, attempts = Settings(OWN, OWN, str(tmp_path), None, 1), []
    running = Resync(settings, MemberList(settings), attempts.append)
    running.tick(damage := ResyncRequest("its log is damaged"), is_serving=True)
    Resync(settings, MemberList(settings), attempts.append).tick(None, is_serving=False)
    assert attempts == [damage, damage]
    running.tick(None, is_serving=True)  # the damage has passed
    assert read_resync(tmp_path) is None
