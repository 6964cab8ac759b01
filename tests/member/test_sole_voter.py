"""The only voter of a cluster begins a new term at each start, so that its standby can follow."""

from __future__ import annotations

from contextlib import closing

import pytest

from dqlite_dbapi import Client, Role, connect
from dqlite_dbapi.wire.constants import Request
from dqlite_node import LocalCluster
from dqlite_node.data.log.segments import open_segments
from tests.faults.replicas import replicas_agree
from tests.support.raw import RawClient, Refused
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

ROWS = "SELECT a FROM orders UNION ALL SELECT a FROM payments"


@pytest.fixture
def pair(interposer):
    """A voter and a standby, with two empty tables."""
    with LocalCluster(2, launcher=interposer.launcher, network_latency_ms=200) as cluster:
        first = cluster.leader_index()
        voter, standby = cluster.members[first], cluster.members[1 - first]
        with Client(cluster.addresses) as client:
            client.assign(standby.id, Role.STANDBY)
        with RawClient(voter.address, "app") as raw:
            raw.execute("CREATE TABLE orders (a); CREATE TABLE payments (a)")
        yield voter, standby


def has_stored(member, text):
    return any(text in path.read_bytes() for path in open_segments(member.data_dir))


def test_standby_discards_an_entry_that_the_killed_voter_never_stored(pair, interposer):
    voter, standby = pair
    with RawClient(voter.address, "app") as raw, interposer("hanging log", voter.pid):
        raw.send(Request.EXEC_SQL, 0, "INSERT INTO orders VALUES ('never acknowledged')", ())
        wait_until(lambda: has_stored(standby, b"never acknowledged"))
        voter.kill()
    voter.start()
    with closing(connect(voter.address, "app", autocommit=True, timeout=30)) as db:
        db.execute("INSERT INTO payments VALUES ('acknowledged')")
        assert db.execute(ROWS).fetchall() == [("acknowledged",)]
    assert replicas_agree([voter.address, standby.address], "app")


def test_the_standby_is_up_to_date_again_without_a_write(pair):
    """It trusts the commit index only of a leader that has committed an entry of its own term."""
    voter, standby = pair
    standby.kill()
    voter.kill()
    voter.start()
    standby.start()

    def is_up_to_date():
        with RawClient(standby.address) as raw:
            try:
                return raw.read_copy("app", ROWS, age=60_000) == []
            except Refused:
                return False

    wait_until(is_up_to_date)


@pytest.mark.release
def test_a_leader_that_is_killed_while_it_demotes_the_other_voter_leads_again(pair, interposer):
    """Had the other one stored that entry alone, it would neither vote nor stand for election."""
    addresses = [each.address for each in pair]
    with Client(addresses) as client:
        client.assign(pair[1].id, Role.VOTER)
        leader, other = sorted(pair, key=lambda each: each.address != client.leader())
        with RawClient(leader.address) as raw, interposer("hanging log", leader.pid):
            raw.send(Request.ASSIGN, other.id, int(Role.STANDBY))
            wait_until(lambda: Role.STANDBY in [it.role for it in client.cluster(leader.address)])
            client.health(1)  # some round trips, in which the other one would store the entry
            leader.kill()
    leader.start()
    with closing(connect(addresses, "app", autocommit=True, connect_timeout=60)) as db:
        db.execute("INSERT INTO payments VALUES ('acknowledged')")
        assert db.execute(ROWS).fetchall() == [("acknowledged",)]
