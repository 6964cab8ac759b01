"""LOCK requests, as any client may send them (native/member/server/locks.c)."""

from __future__ import annotations

import json
from contextlib import ExitStack

import pytest

from dqlite_dbapi.errors import LEADERSHIP_LOST, NOT_LEADER, ConnectionLost
from dqlite_dbapi.wire import responses
from dqlite_dbapi.wire.constants import LockOperation, Request
from dqlite_dbapi.wire.requests import frame
from dqlite_node import LocalCluster
from tests.support.raw import FOREVER, RawClient, Refused
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

RELEASE, ACQUIRE, QUEUE = LockOperation
DEPOSED = (NOT_LEADER, LEADERSHIP_LOST, 12)


def send(client, operation, name="job", ms=0):
    client.send(Request.LOCK, operation, ms, name, "test")


def result(client):
    return bool(responses.decode(client.read()).rows_affected)


def ask(client, operation, name="job", ms=0):
    send(client, operation, name, ms)
    return result(client)


def claims(client):
    return json.loads(client.query("SELECT dqlite_locks()")[0][0])


def test_waiters_take_no_thread_and_are_served_in_order(raw, connect):
    assert ask(raw, ACQUIRE)
    waiters = [connect(timeout=30) for _ in range(100)]  # more than the member has threads
    for waiter in waiters:
        assert not ask(waiter, QUEUE)
        send(waiter, QUEUE, ms=FOREVER)
    raw.execute("UPDATE t SET a = randomblob(100000)")
    assert ask(raw, RELEASE)
    for waiter in waiters:
        assert result(waiter)
        waiter.close()
    wait_until(lambda: claims(raw) == [])


def test_a_waiter_that_does_not_ask_again_loses_its_place(raw, connect):
    silent, patient = connect(), connect(timeout=30)
    assert ask(raw, ACQUIRE)
    assert not ask(silent, QUEUE)
    assert ask(raw, RELEASE)
    assert not ask(patient, ACQUIRE)
    assert ask(patient, ACQUIRE, ms=FOREVER)


def test_client_queues_for_one_lock_at_a_time_and_can_leave_the_queue(raw, connect):
    waiter = connect()
    for name in "ab":
        assert ask(raw, ACQUIRE, name)
        assert not ask(waiter, QUEUE, name)
    assert [claim["name"] for claim in claims(raw) if not claim["granted"]] == ["b"]
    assert ask(waiter, RELEASE, "b")
    assert not ask(waiter, RELEASE, "a")
    assert [claim["granted"] for claim in claims(raw)] == [True, True]


def test_lock_passes_on_only_after_the_previous_holders_commit_has_settled(raw, connect):
    for number in range(20):
        holder = connect()
        assert ask(holder, ACQUIRE, ms=FOREVER)
        holder.execute("BEGIN")
        holder.execute("INSERT INTO t (a) VALUES (randomblob(200000))")
        send(raw, ACQUIRE, ms=FOREVER)
        holder.send(Request.EXEC_SQL, 0, "COMMIT", ())
        holder.close()
        assert result(raw)
        seen = raw.query("SELECT count(*) FROM t")
        raw.execute("UPDATE t SET a = ? WHERE id = 1", number)  # after any other writer
        assert raw.query("SELECT count(*) FROM t") == seen
        assert ask(raw, RELEASE)


@pytest.mark.release
def test_the_number_of_locks_is_bounded(raw):
    for number in range(1000):
        assert ask(raw, ACQUIRE, f"{number:255}")
    with pytest.raises(Refused, match="at most 1000 locks"):
        ask(raw, ACQUIRE)
    assert ask(raw, ACQUIRE, f"{0:255}")
    assert len(claims(raw)) == 1000


@pytest.mark.parametrize(("name", "client"), [("", ""), ("x" * 256, ""), ("job", "x" * 256)])
def test_bad_names_are_refused(raw, name, client):
    with pytest.raises(Refused, match="255"):
        raw.ask(Request.LOCK, ACQUIRE, 0, name, client)


@pytest.mark.parametrize("body", [bytes(8), bytes(16) + b"no end..", b"\3" + bytes(31)])
def test_a_malformed_request_ends_the_connection_and_its_locks(raw, connect, body):
    assert ask(raw, ACQUIRE)
    raw.socket.sendall(frame(Request.LOCK, body))
    with pytest.raises(ConnectionLost):
        raw.read()
    assert ask(connect(), ACQUIRE, ms=FOREVER)


def test_a_lock_needs_an_open_database(victim):
    with RawClient(victim.address) as client, pytest.raises(Refused, match="no database"):
        ask(client, ACQUIRE)


def test_member_stops_while_clients_hold_and_wait_for_locks(database):
    with LocalCluster(1) as cluster, ExitStack() as stack:
        holder, waiter, queued = (
            stack.enter_context(RawClient(cluster.addresses[0], database)) for _ in range(3)
        )
        assert ask(holder, ACQUIRE)
        send(waiter, QUEUE, ms=FOREVER)
        assert not ask(queued, QUEUE)
        wait_until(lambda: len(claims(holder)) == 3)
        cluster.stop(0)
        with pytest.raises((ConnectionLost, ConnectionError)):
            waiter.read()


def test_leader_without_a_quorum_grants_no_lock(victims, database):
    leader = victims.leader_index()
    with RawClient(victims.addresses[leader], database) as client:
        for follower in {0, 1, 2} - {leader}:
            victims.kill(follower)
        with pytest.raises(Refused) as caught:
            ask(client, ACQUIRE)
        assert caught.value.code in DEPOSED


def test_leader_deposed_while_frozen_refuses_lock_requests_and_holders_reads(victims, database):
    """The requests are in its sockets before it hears of its successor."""
    leader = victims.leader_index()
    with ExitStack() as stack:
        reader, releaser, newcomer = (
            stack.enter_context(RawClient(victims.addresses[leader], database)) for _ in range(3)
        )
        assert ask(reader, ACQUIRE, "a")
        assert ask(releaser, ACQUIRE, "b")
        assert reader.query("SELECT 1") == [(1,)]
        victims.pause(leader)
        reader.send(Request.QUERY_SQL, 0, "SELECT 1", ())
        send(releaser, RELEASE, "b")
        send(newcomer, ACQUIRE, "c")
        wait_until(lambda: victims.leader_index() != leader)
        victims.resume(leader)
        for client in (reader, releaser, newcomer):
            with pytest.raises(Refused) as caught:
                client.read()
            assert caught.value.code in DEPOSED
