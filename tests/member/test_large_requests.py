"""All connections share one limit for their large messages."""

from __future__ import annotations

from contextlib import contextmanager, suppress
from select import select
from threading import Event

import pytest

import dqlite_dbapi
import dqlite_dbapi.aio
from dqlite_dbapi import Busy, ConnectionLost, Interrupted, OperationalError
from dqlite_dbapi.wire.constants import Request
from dqlite_dbapi.wire.requests import encode
from tests.support.parking import BUSY
from tests.support.raw import Refused
from tests.support.small_member import (
    IN_MEMORY,
    SECRET,
    STORE,
    VALUE,
    Crowd,
    finish,
    small_cluster,
)
from tests.support.twins import LoopThread
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.sanitizer]
UPLOAD = encode(Request.EXEC_SQL, 0, STORE, (VALUE,))
HEAD = 1000  # bytes of it, after which a client stalls
# Not None for the secret: pytest would take that for no parameter, and reuse the other member.
also_without_a_secret = pytest.mark.parametrize("small", ["secret", "open"], indirect=True)


@pytest.fixture(scope="module")
def small(request):
    with small_cluster(None if getattr(request, "param", "") == "open" else SECRET) as cluster:
        yield cluster


@pytest.fixture
def crowd(small, database):
    with Crowd(small, database) as clients:
        clients.wait_for(waiting=0, arriving=0, bytes=0)
        yield clients


@pytest.fixture(params=["sync", "aio"])
def opener(request, crowd):
    if request.param == "sync":
        return dqlite_dbapi.connect
    loop = crowd.enter_context(LoopThread())
    return lambda *args, **options: loop.call(dqlite_dbapi.aio.connect, *args, **options)


@also_without_a_secret
def test_waiting_uploads_hold_up_only_the_uploads_to_their_database(crowd):
    crowd.db.execute("BEGIN IMMEDIATE")
    uploads = crowd.fill()

    crowd.db.execute(STORE, [VALUE])  # the holder of the write lock
    reader = crowd.connect()
    assert reader.execute("SELECT count(*) FROM t").fetchall() == [(0,)]
    assert reader.execute("SELECT length(?)", [bytes(200_000)]).fetchall() == [(200_000,)]
    other = crowd.connect(database=f"{crowd.database}_other")
    other.execute("CREATE TABLE t (a)")
    other.execute(STORE, [VALUE])
    assert not any(each.done() for each in uploads)

    crowd.db.execute("COMMIT")
    finish(uploads)
    assert crowd.stored() == len(uploads) + 1


def test_request_that_waits_too_long_is_refused_and_its_transaction_goes_on(crowd, opener):
    hasty = crowd.connect(opener, busy_timeout=0.1, autocommit=False)
    crowd.db.execute("BEGIN IMMEDIATE")
    uploads = crowd.fill()
    with pytest.raises(Busy, match="database is locked") as caught:
        hasty.execute(STORE, [VALUE])
    assert not caught.value.is_ambiguous
    with pytest.raises(Busy, match="busy with other large messages"):
        hasty.execute("SELECT length(?)", [VALUE])

    crowd.db.execute("COMMIT")
    finish(uploads)
    hasty.execute("PRAGMA busy_timeout = 50000")
    hasty.execute(STORE, ["later"])
    hasty.commit()
    assert crowd.db.execute("SELECT count(*) FROM t").fetchall() == [(len(uploads) + 1,)]


def test_cancel_ends_the_wait_for_room(crowd):
    crowd.db.execute("BEGIN IMMEDIATE")
    uploads = crowd.fill(IN_MEMORY)
    db = crowd.connect()
    call = crowd.threads.submit(db.execute, STORE, [VALUE])
    crowd.wait_for(waiting=1)
    db.cancel()
    with pytest.raises(Interrupted):
        call.result()
    crowd.db.execute("COMMIT")
    finish(uploads)
    assert crowd.stored() == IN_MEMORY


@also_without_a_secret
def test_client_that_disconnects_leaves_the_queue(crowd):
    crowd.db.execute("BEGIN IMMEDIATE")
    uploads = crowd.fill(IN_MEMORY)
    client = crowd.raw()
    client.socket.sendall(UPLOAD[:HEAD])
    crowd.wait_for(waiting=1)
    client.close()
    crowd.wait_for(waiting=0)
    assert not any(each.done() for each in uploads)
    crowd.db.execute("COMMIT")
    finish(uploads)


def test_requests_that_are_larger_than_the_limit_run_one_by_one(crowd):
    large = bytes(28 << 20)
    clients = [crowd.connect() for _ in range(3)]
    calls = [crowd.threads.submit(db.execute, "SELECT length(?)", [large]) for db in clients]
    assert [call.result().fetchall() for call in calls] == [[(len(large),)]] * 3


def test_parked_transaction_does_not_wait_behind_the_uploads_of_others(crowd):
    """They could be waiting for its rows or its keys."""
    parked = crowd.raw()
    parked.execute("BEGIN /*concurrent*/ DEFERRED")
    parked.execute(STORE, "first")
    crowd.db.execute("BEGIN IMMEDIATE")
    uploads = crowd.fill()

    call = crowd.threads.submit(parked.execute, STORE, VALUE)
    wait_until(lambda: crowd.messages()["bytes"] > (IN_MEMORY + 1) * len(VALUE))
    crowd.wait_for(waiting=len(uploads) - IN_MEMORY, arriving=0)
    crowd.db.execute("COMMIT")
    with suppress(Refused):  # a conflict
        call.result()
    parked.execute("ROLLBACK")
    finish(uploads)


@also_without_a_secret
def test_clients_that_stall_in_a_request_lose_their_room_but_not_their_connections(crowd):
    stalled = [crowd.raw() for _ in range(IN_MEMORY)]
    for client in stalled:
        client.socket.sendall(UPLOAD[:HEAD])
    crowd.wait_for(arriving=IN_MEMORY)
    crowd.db.execute(STORE, [VALUE])

    refused = 0
    for client in stalled:
        client.socket.sendall(UPLOAD[HEAD:])
        try:
            client.read()
        except Refused as error:
            refused += error.code == BUSY
        assert client.query("SELECT 1") == [(1,)]
    assert refused > 0
    assert crowd.stored() == 1 + IN_MEMORY - refused


def test_request_does_not_wait_until_all_stalled_ones_before_it_have_had_their_turn(crowd):
    stalled = [crowd.raw() for _ in range(60)]  # first, since logins are slow on a busy machine
    for client in stalled:
        client.socket.sendall(UPLOAD[:HEAD])
    wait_until(lambda: crowd.messages()["waiting"] > 40)
    crowd.db.execute(STORE, [VALUE])
    assert crowd.messages()["waiting"] > 0


@pytest.mark.parametrize("small", ["open"], indirect=True)
def test_time_on_a_slow_link_is_not_taken_from_the_wait_for_the_write_lock(crowd):
    slow, hasty = crowd.raw(patience=2000), crowd.raw(patience=300)
    crowd.db.execute("BEGIN IMMEDIATE")
    slow.socket.sendall(UPLOAD[:HEAD])
    crowd.wait_for(arriving=1)
    with pytest.raises(Refused):  # the link has now taken longer than the patience
        crowd.raw(patience=2000).execute(STORE, "small")

    hasty.send(Request.EXEC_SQL, 0, STORE, ("small",))
    slow.socket.sendall(UPLOAD[HEAD:])
    with pytest.raises(Refused, match="database is locked"):
        slow.read()
    assert select([hasty.socket], [], [], 0)[0], "the slow client was refused first"


def test_uploads_over_slow_links_do_not_wait_for_each_other(crowd):
    is_fast = Event()

    def upload(client):
        for start in range(0, len(UPLOAD), 1 << 15):
            client.socket.sendall(UPLOAD[start : start + (1 << 15)])
            is_fast.wait(0.2)
        with suppress(Refused):  # on a busy machine, it can seem to have stalled
            return client.read()

    uploads = crowd.threads.map(upload, [crowd.raw() for _ in range(5 * IN_MEMORY)])
    try:
        wait_until(lambda: crowd.messages()["arriving"] > IN_MEMORY, 60)
    finally:
        is_fast.set()
    assert sum(each is not None for each in uploads) == crowd.stored()


@contextmanager
def _slow_upload(crowd):
    """Fill the room with a request that arrives only after the block."""
    is_fast = Event()

    def upload(client):
        for start in range(0, len(request), 1 << 12):
            client.socket.sendall(request[start : start + (1 << 12)])
            is_fast.wait(0.02)
        with suppress(Refused):  # on a busy machine, it can seem to have stalled
            client.read()

    request = encode(Request.QUERY_SQL, 0, "SELECT length(?)", (bytes(28 << 20),))
    call = crowd.threads.submit(upload, crowd.raw())
    try:
        crowd.wait_for(arriving=1)
        yield
    finally:
        is_fast.set()
    call.result()


def test_wait_behind_slow_uploads_is_no_wait_for_a_lock(crowd):
    other = f"{crowd.database}_other"
    holder, clock = (crowd.connect(database=other, busy_timeout=1) for _ in range(2))
    holder.execute("BEGIN IMMEDIATE")
    with _slow_upload(crowd):
        call = crowd.threads.submit(crowd.connect(busy_timeout=0.5).execute, STORE, [VALUE])
        crowd.wait_for(waiting=1)
        with pytest.raises(Busy):  # so the upload has waited for longer than its busy_timeout
            clock.execute("BEGIN IMMEDIATE")
    assert call.result().rowcount == 1


def test_writer_beside_slow_uploads_is_refused_while_its_database_is_locked(crowd):
    crowd.db.execute("BEGIN IMMEDIATE")
    with _slow_upload(crowd):
        with pytest.raises(Busy, match="database is locked"):
            crowd.connect(busy_timeout=0.3).execute(STORE, [VALUE])
        assert crowd.messages()["arriving"] > 0


def test_idle_connections_that_hold_all_memory_keep_only_very_large_messages_out(crowd):
    """Each has its own copy of the schema."""
    crowd.db.execute(STORE, [VALUE])
    for number in range(4):
        crowd.db.execute(f"CREATE TABLE wide{number} (a DEFAULT '{'x' * 250_000}')")
    for _ in range(50):
        crowd.connect().execute("SELECT * FROM wide0")

    db = crowd.connect(busy_timeout=0.1)
    with pytest.raises(Busy, match="keep fewer connections open"):
        db.execute("SELECT length(?)", [bytes(9 << 20)])
    assert db.execute("SELECT a FROM t").fetchall() == [(VALUE,)]
    assert db.execute(STORE, [VALUE]).rowcount == 1


def _leave_unread(crowd, size):
    crowd.raw().send(Request.QUERY_SQL, 0, "SELECT zeroblob(?)", (size,))
    wait_until(lambda: crowd.messages()["bytes"] >= size)


@also_without_a_secret
def test_client_that_does_not_read_is_disconnected_when_others_need_the_memory(crowd):
    _leave_unread(crowd, 30 << 20)
    crowd.db.execute("BEGIN IMMEDIATE")
    crowd.db.execute(STORE, [VALUE])
    assert crowd.db.execute("SELECT a FROM t").fetchall() == [(VALUE,)]
    crowd.db.execute("COMMIT")
    assert crowd.messages()["bytes"] >= 30 << 20  # the holder of the write lock has not waited

    assert crowd.db.execute("SELECT a FROM t").fetchall() == [(VALUE,)]
    crowd.wait_for(bytes=0)


def test_modest_request_does_not_wait_for_large_results(crowd):
    _leave_unread(crowd, 30 << 20)
    crowd.connect(busy_timeout=0).execute(STORE, [bytes(300_000)])
    assert crowd.messages()["bytes"] >= 30 << 20


def test_write_whose_result_finds_no_room_is_rolled_back(crowd):
    crowd.db.execute("BEGIN IMMEDIATE")
    with pytest.raises(OperationalError, match="too little memory for the result"):
        crowd.db.execute("INSERT INTO t VALUES (1) RETURNING zeroblob(?)", [50 << 20]).fetchall()
    assert not crowd.db.in_transaction
    assert crowd.db.execute("SELECT count(*) FROM t").fetchall() == [(0,)]


def test_many_downloads_at_once_take_turns(crowd, opener):
    crowd.db.execute(STORE, [VALUE])

    def download(db):
        while True:
            with suppress(ConnectionLost):  # on a busy machine, a reader can seem to have stalled
                return db.execute("SELECT a FROM t").fetchall() == [(VALUE,)]

    assert all(crowd.threads.map(download, [crowd.connect(opener) for _ in range(30)]))
