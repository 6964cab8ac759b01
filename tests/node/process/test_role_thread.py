"""The thread that keeps the roles in a member's process."""

from __future__ import annotations

import threading

import pytest

from dqlite_dbapi import Client, Role
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.process.role_thread import RoleThread

pytestmark = pytest.mark.slow


def test_roles_are_managed_after_an_unexpected_error(hosts, eventually, monkeypatch):
    """Such as a limit of threads that is reached for a moment."""
    (app,) = hosts(1).start()
    start, failures, reports = threading.Thread.start, [], []
    settings = app.node._settings
    roles = RoleThread(
        settings, MemberList(settings), lambda: True, lambda *news: reports.append(news)
    )

    def fail(thread):
        if threading.current_thread().name == "dqlite_node roles":
            failures.append(thread)
            raise RuntimeError("can't start new thread")
        start(thread)

    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", fail)
        roles.start(app.id)
        eventually(lambda: failures)
        assert not reports
    eventually(lambda: reports)
    ((members, is_settled),) = reports
    assert [each.id for each in members] == [app.id]
    assert is_settled
    roles.stop()


def test_roles_are_managed_although_a_listed_address_has_another_cluster(hosts, eventually):
    """The machine of a removed member may serve a larger cluster by now."""
    site = hosts(5)
    own, other = site.addresses[:2], site.addresses[2:]
    (first,) = site.start([0], cluster=own[:1])
    site.start([1], cluster=own)
    first.close(0)
    site.start([2, 3, 4], cluster=other)
    site.start([0])
    with Client(own, timeout=60) as client:
        follower = next(each for each in client.cluster() if not each.is_leader)
        client.assign(follower.id, Role.SPARE)
        eventually(lambda: all(each.role != Role.SPARE for each in client.cluster()), 60)
