"""What a restored member concludes from rounds of answers, while another one is restored, too."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from dqlite_dbapi import ConnectionLost
from dqlite_dbapi.protocol.profile import Profile
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.cluster.membership import fencing
from dqlite_node.cluster.membership.fencing import POLL_TIMEOUT, TAKEOVER_DELAY, Fencing
from dqlite_node.data.lineage import RESTORED, Origin, write_lineage
from dqlite_node.settings import Settings

OWN, OTHER = "127.0.0.1:1", "127.0.0.1:2"
REFUSED = ConnectionLost("cannot connect: Connection refused")
SILENT = ConnectionLost("no connection within 2 s")
UNDECIDED = Profile(id=2, halt={"reason": "it was restored", "is_undecided": True})
DECIDED = Profile(id=2)  # libdqlite does not run yet


@pytest.fixture
def waits(tmp_path, monkeypatch):
    """Lets so many seconds pass and gives the other's answer; whether the member still waits."""
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr(fencing, "time", SimpleNamespace(monotonic=lambda: clock.now))
    settings = Settings(OWN, OWN, str(tmp_path), None, 1, (OWN, OTHER))
    write_lineage(tmp_path, 1, Origin.begin(RESTORED, 1, [7, 8], []))
    member = Fencing(settings, MemberList(settings), 1)

    def waits(seconds, answer):
        clock.now += seconds
        member.decide({OTHER: answer}, lambda _: "")
        return member.is_pending

    return waits


@pytest.mark.parametrize("answer", [REFUSED, DECIDED], ids=["refused", "decided"])
def test_takeover_needs_more_than_one_round_of_polling(waits, answer):
    assert waits(0, answer)
    assert waits(TAKEOVER_DELAY / 2, answer)
    assert not waits(TAKEOVER_DELAY / 2, answer)


def test_objection_restarts_the_takeover_delay(waits):
    assert waits(0, REFUSED)
    assert waits(POLL_TIMEOUT, UNDECIDED)
    assert waits(POLL_TIMEOUT, REFUSED)
    assert not waits(TAKEOVER_DELAY, REFUSED)


def test_silent_member_delays_the_takeover_until_the_poll_timeout(waits):
    assert waits(0, SILENT)
    assert waits(TAKEOVER_DELAY, SILENT)
    assert not waits(POLL_TIMEOUT - TAKEOVER_DELAY, SILENT)
