"""The thread that keeps the roles in a member's process."""

from __future__ import annotations

import threading

import pytest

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
