"""LINEARIZABLE_QUERY is answered only after a majority of the voters has confirmed the leader."""

from __future__ import annotations

import select
from contextlib import ExitStack, closing

import pytest

from dqlite_dbapi import Client, Role, connect
from dqlite_dbapi.errors import NOT_LEADER, STATEMENT_ENDED, ConnectionLost
from dqlite_dbapi.wire.constants import Request
from dqlite_dbapi.wire.requests import frame
from dqlite_node import LocalCluster
from tests.faults.lost_entries import PATIENCE, depose
from tests.support.leaders import wait_for_tokens
from tests.support.plain import beside_plain
from tests.support.raw import RawClient, Refused

pytestmark = pytest.mark.slow

CHANCE = 0.2  #: seconds that a member gets to give an answer which it must not give
READ = "SELECT v FROM t"


def ask(client, sql=READ):
    client.send(Request.LINEARIZABLE_QUERY, 0, sql, ())
    return client


def rows(client):
    found = []
    while client.read_part(found):
        pass
    return found


def waits(*clients):
    return not select.select([each.socket for each in clients], [], [], CHANCE)[0]


class Scene:
    """A database with one row, and the members around its leader."""

    def __init__(self, cluster, database, stack):
        self.cluster, self._database, self._stack = cluster, database, stack
        self.leader = cluster.leader_index()
        self.followers = [each for each in range(len(cluster.members)) if each != self.leader]
        self.open().execute("CREATE TABLE t AS SELECT 1 AS v")

    def open(self, address=None):
        address = address or self.cluster.addresses[self.leader]
        return self._stack.enter_context(RawClient(address, self._database, PATIENCE))

    def freeze(self):
        for number in self.followers:
            self.cluster.pause(number)

    def thaw(self):
        for number in self.followers:
            self.cluster.resume(number)


@pytest.fixture
def scene(patient_cluster, database):
    with ExitStack() as stack:
        stack.callback(patient_cluster.heal, PATIENCE)
        yield Scene(patient_cluster, database, stack)


def test_linearizable_reads_wait_until_a_quorum_confirms_the_leader(scene):
    readers = [scene.open() for _ in range(20)]
    assert rows(ask(readers[0])) == [(1,)]  # these answers must not count again
    scene.freeze()
    assert waits(*map(ask, readers))
    assert scene.open().query(READ) == [(1,)]
    scene.cluster.resume(scene.followers[0])
    assert [rows(each) for each in readers] == [[(1,)]] * 20
    assert [rows(ask(each)) for each in readers] == [[(1,)]] * 20


def test_read_is_not_confirmed_by_replies_to_an_earlier_quorum_check(scene):
    early, late = scene.open(), scene.open()
    scene.freeze()
    assert waits(ask(early))
    scene.cluster.pause(scene.leader)
    scene.thaw()
    for number in scene.followers:  # each has answered the probe when it answers a client
        with RawClient(scene.cluster.addresses[number]) as client:
            assert waits(client)
            client.ask(Request.LEADER, 0)
    scene.freeze()
    ask(late)
    scene.cluster.resume(scene.leader)
    assert rows(early) == [(1,)]
    assert waits(late)
    scene.thaw()
    assert rows(late) == [(1,)]


@pytest.mark.parametrize("begin", ["BEGIN", "BEGIN IMMEDIATE"])
def test_each_transaction_waits_for_only_one_quorum_check(scene, begin):
    reader = scene.open()
    for _ in range(2):
        reader.execute(begin)
        if begin == "BEGIN":  # this read takes no snapshot
            assert rows(ask(reader, "SELECT 1")) == [(1,)]
        scene.freeze()
        assert waits(ask(reader))
        scene.thaw()
        assert rows(reader) == [(1,)]
        scene.freeze()
        assert rows(ask(reader)) == [(1,)]
        reader.execute("ROLLBACK")
        scene.thaw()


def test_rollback_and_begin_in_one_request_need_a_new_quorum_check(scene):
    reader = scene.open()
    reader.execute("BEGIN")
    assert rows(ask(reader)) == [(1,)]
    reader.execute("ROLLBACK; BEGIN IMMEDIATE")
    scene.freeze()
    assert waits(ask(reader))
    scene.thaw()
    assert rows(reader) == [(1,)]


def test_standby_cannot_confirm_a_read_and_a_sole_voter_needs_no_confirmation(scene):
    voter, standby = (scene.cluster.members[number] for number in scene.followers)
    reader = scene.open()
    with Client(scene.cluster.addresses) as client:
        client.assign(standby.id, Role.STANDBY)
        voter.pause()
        assert waits(ask(reader))
        voter.resume()
        assert rows(reader) == [(1,)]
        client.assign(voter.id, Role.STANDBY)
    scene.freeze()
    assert rows(ask(reader)) == [(1,)]


def test_deposed_leader_refuses_linearizable_reads(scene, database):
    reader = scene.open()
    scene.freeze()
    others = depose(scene.cluster, scene.leader)
    # The driver waits if the new leader has restarted, and has yet to compare its copy.
    with closing(connect(others, database, autocommit=True, connect_timeout=PATIENCE)) as writer:
        writer.execute("UPDATE t SET v = 2")
    scene.freeze()
    ask(reader)
    scene.cluster.resume(scene.leader)
    with pytest.raises(Refused) as caught:
        rows(reader)
    assert caught.value.code in (NOT_LEADER, 12)  # 12: it has closed the database before the read


def test_a_waiting_read_can_be_cancelled(scene):
    reader, other = scene.open(), scene.open()
    [(session,)] = reader.query("SELECT dqlite_session()")
    scene.freeze()
    assert waits(ask(reader))
    other.read_copy("", "SELECT dqlite_cancel(?)", session)
    with pytest.raises(Refused) as caught:
        rows(reader)
    assert caught.value.code == STATEMENT_ENDED
    scene.thaw()
    assert rows(ask(reader)) == [(1,)]


def test_waiting_read_completes_after_other_waiting_clients_disconnect(scene):
    readers = [scene.open() for _ in range(3)]
    scene.freeze()
    assert waits(*map(ask, readers))
    readers[0].close()
    readers[1].close()
    scene.thaw()
    assert rows(readers[2]) == [(1,)]


@pytest.mark.release
def test_a_leader_stops_while_reads_wait(scene):
    reader = scene.open()
    scene.freeze()
    assert waits(ask(reader))
    scene.cluster.members[scene.leader].stop()
    assert scene.cluster.members[scene.leader].crash is None
    with pytest.raises((Refused, ConnectionLost, OSError)):
        rows(reader)


def test_plain_libdqlite_follower_confirms_reads_without_log_writes(database):
    with beside_plain(2) as cluster, ExitStack() as stack:
        scene = Scene(cluster, database, stack)
        reader = scene.open()
        [(before,)] = reader.query("SELECT dqlite_index()")
        assert all(rows(ask(reader)) == [(1,)] for _ in range(100))
        [(after,)] = reader.query("SELECT dqlite_index()")
        assert after - before < 50  # members write now and then by themselves
        scene.freeze()
        assert waits(ask(reader))
        scene.thaw()
        assert rows(reader) == [(1,)]


def test_bad_requests_are_refused(raw, victim):
    with RawClient(victim.address) as unopened, pytest.raises(Refused, match="no database"):
        rows(ask(unopened))
    raw.send(Request.LINEARIZABLE_QUERY, 0, "SELECT 1", (), schema=7)
    with pytest.raises(Refused, match="schema"):
        rows(raw)
    raw.socket.sendall(frame(Request.LINEARIZABLE_QUERY, bytes(8) + b"no end.."))
    with pytest.raises(ConnectionLost):
        rows(raw)


def test_a_change_of_the_members_waits_for_the_first_commit_of_a_leader(interposer):
    with (
        LocalCluster(3, launcher=interposer.launcher, network_latency_ms=200) as cluster,
        Client(cluster.addresses) as client,
    ):
        wait_for_tokens(cluster.addresses)
        at = cluster.leader_index()
        old, new, away = (cluster.members[(at + each) % 3] for each in range(3))
        away.kill()
        with RawClient(new.address) as changer, RawClient(new.address) as observer:
            with interposer("hanging log", old.pid):  # it votes, but stores no entry
                client.transfer(new.id)
                changer.send(Request.ADD, 77, "@absent")
                assert waits(changer)
                assert len(observer.ask(Request.CLUSTER, 1).members) == 3
            changer.read()
            assert len(observer.ask(Request.CLUSTER, 1).members) == 4
