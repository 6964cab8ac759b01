"""How pools begin, grow, shrink, renew and end; one body for threads and for tasks."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from math import inf

import pytest

import dqlite_dbapi
from dqlite_dbapi import Error, InterfaceError
from dqlite_dbapi.aio.pool import AsyncConnectionPool
from dqlite_dbapi.errors import PoolClosed, PoolTimeout
from dqlite_dbapi.pool import ConnectionPool
from tests.support.pools import sockets
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

PSYCOPG_STATS = {
    *("pool_min", "pool_max", "pool_size", "pool_available", "requests_waiting"),
    *("usage_ms", "requests_num", "requests_queued", "requests_wait_ms", "requests_errors"),
    *("returns_bad", "connections_num", "connections_ms", "connections_errors"),
    "connections_lost",
}


def test_configure_prepares_each_connection(pool_of, hook):
    seen = []
    pool = pool_of(min_size=2, configure=hook("PRAGMA recursive_triggers = 1", seen))
    pool.wait(10)
    assert len(seen) == 2
    for _ in range(2):
        with pool.connection() as connection:
            assert connection.execute("PRAGMA recursive_triggers").fetchone() == (1,)
    assert len(seen) == 2


@pytest.mark.parametrize("sql", ["SELECT * FROM missing", "BEGIN"])
def test_an_error_of_configure_reaches_the_waiters(pool_of, hook, sql):
    pool = pool_of(min_size=1, configure=hook(sql))
    for wait in (pool.getconn, pool.wait):
        with pytest.raises(Error) as caught:
            wait(timeout=20)
        assert not isinstance(caught.value, PoolTimeout)
    assert pool.get_stats()["connections_errors"] >= 1


@pytest.mark.parametrize(("sql", "is_kept"), [("SELECT 1", True), ("BEGIN", False), ("X", False)])
def test_reset_decides_whether_a_connection_is_kept(pool_of, hook, sql, is_kept, caplog):
    seen = []
    pool = pool_of(min_size=1, reset=hook(sql, seen))
    connection = pool.getconn()
    pool.putconn(connection)
    assert len(seen) == 1
    with pool.connection() as other:
        assert (other == connection) is is_kept
    assert ("SQLITE_ERROR" in caplog.text) is (sql == "X")


def test_check_on_checkout_replaces_a_dead_connection(pool_of, capabilities):
    kind = ConnectionPool if capabilities == "sync" else AsyncConnectionPool
    pool = pool_of(min_size=1, check=kind.check_connection)
    connection = pool.getconn()
    pool.putconn(connection)
    with pool.connection() as again:
        assert again == connection
    connection.close()
    with pool.connection() as other:
        assert other != connection
    assert pool.get_stats()["connections_lost"] == 1


def test_the_timeout_of_a_request_holds_for_its_checks(pool_of, capabilities):
    endless = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT max(i) FROM n"
    pool = pool_of(min_size=3, check=lambda connection: connection.execute(endless))
    pool.wait()
    with pytest.raises(PoolTimeout, match="failed its check: no answer within 0"):
        pool.getconn(0.9)
    assert pool.get_stats()["connections_lost"] == 1


def test_timeout_of_a_check_does_not_stay_on_the_connection(pool_of, capabilities):
    kind = ConnectionPool if capabilities == "sync" else AsyncConnectionPool
    pool = pool_of(min_size=1, check=kind.check_connection)
    with pool.connection(timeout=10) as connection:
        assert (connection._io._limit, connection.executor.needs_slow_path) == (30, False)


def test_check_leaves_no_transaction_open_with_begin_immediate(pool_of):
    pool = pool_of(min_size=2, begin="immediate", busy_timeout=0.01)
    pool.wait()
    pool.check()
    assert pool.get_stats()["connections_lost"] == 0
    with pool.connection() as connection, pool.connection() as other:
        assert (connection.in_transaction, other.in_transaction) == (False, False)


def test_pool_check_replaces_only_dead_idle_connections(pool_of):
    pool = pool_of(min_size=2)
    lent = [pool.getconn(), pool.getconn()]
    for connection in lent:
        pool.putconn(connection)
    lent[0].close()
    pool.check()
    assert pool.get_stats()["connections_lost"] == 1
    wait_until(lambda: pool.get_stats()["pool_available"] == 2)
    with pool.connection() as connection, pool.connection() as other:
        assert lent[0] not in (connection, other)
        assert lent[1] in (connection, other)


# --- growing old ----------------------------------------------------------------------------------


def test_old_connections_are_replaced(pool_of):
    pool = pool_of(min_size=1, max_lifetime=0.1)
    with pool.connection() as connection:
        time.sleep(0.12)
    with pool.connection() as other:
        assert other != connection
    wait_until(lambda: connection.closed)
    wait_until(lambda: pool.get_stats()["connections_num"] > 2)  # idle ones, too


def test_idle_connections_are_closed(pool_of):
    pool = pool_of(min_size=1, max_size=3, max_idle=0.1)
    lent = [pool.getconn() for _ in range(3)]
    for connection in lent:
        pool.putconn(connection)
    wait_until(lambda: pool.get_stats()["pool_size"] == 1)
    wait_until(lambda: [connection.closed for connection in lent] == [True, True, False])


def test_resize_shrinks_and_grows_the_pool(pool_of):
    pool = pool_of(min_size=2)
    pool.wait(10)
    pool.resize(0, 1)
    wait_until(lambda: pool.get_stats()["pool_size"] == 1)
    with pool.connection(), pytest.raises(PoolTimeout):
        pool.getconn(timeout=0.01)
    pool.resize(3)
    pool.wait(10)
    assert pool.get_stats()["pool_available"] == 3
    with pytest.raises(InterfaceError):
        pool.resize(3, 2)


def test_drain_replaces_every_connection(pool_of):
    pool = pool_of(min_size=2)
    pool.wait(10)
    lent, idle = pool.getconn(), pool.getconn()
    pool.putconn(idle)
    pool.drain()
    wait_until(lambda: idle.closed)
    assert lent.execute("SELECT 1").fetchone() == (1,)
    pool.putconn(lent)
    wait_until(lambda: lent.closed)
    pool.wait(10)


# --- opening and closing --------------------------------------------------------------------------


def test_a_closed_pool_refuses_checkouts(pool):
    connection = pool.getconn()
    pool.close()
    pool.close()
    assert pool.closed
    for call in (pool.getconn, pool.wait, pool.connection().__enter__):
        with pytest.raises(PoolClosed):
            call()
    assert connection.execute("SELECT 1").fetchone() == (1,)
    pool.putconn(connection)
    wait_until(lambda: connection.closed)


def test_closing_fails_waiters_with_pool_closed(pool_of):
    pool = pool_of(min_size=1)
    with ThreadPoolExecutor(1) as executor, pool.connection():
        waiting = executor.submit(pool.getconn, 60)
        wait_until(lambda: pool.get_stats()["requests_waiting"])
        pool.close()
        with pytest.raises(PoolClosed):
            waiting.result(10)


def test_pool_can_be_opened_late_and_reopened(pool_of):
    pool = pool_of(min_size=1, open=False)
    assert pool.closed
    with pytest.raises(PoolClosed):
        pool.getconn()
    for _ in range(2):
        pool.open(wait=True, timeout=10)
        with pool.connection() as connection:
            assert connection.execute("SELECT 1").fetchone() == (1,)
        pool.close()


def test_pool_times_out_without_a_reachable_cluster(new_pool):
    pool = new_pool("127.0.0.1:1", min_size=1, open=False, connect_timeout=0.1)
    with pytest.raises(PoolTimeout) as caught:
        pool.open(wait=True, timeout=2)
    assert isinstance(caught.value.__cause__, dqlite_dbapi.NoLeader)
    assert pool.closed
    pool.open()
    with pytest.raises(PoolTimeout):
        pool.getconn(timeout=0.05)


def test_reopened_pool_connects_again_after_the_reconnect_timeout(new_pool, proxy):
    proxy.is_cut = True
    pool = new_pool([proxy.address], min_size=1, reconnect_timeout=0, connect_timeout=2)
    pool.open()
    wait_until(lambda: pool.get_stats()["connections_errors"], pause=0.05)
    pool.close()
    proxy.is_cut = False
    pool.open(wait=True, timeout=20)
    assert pool.get_stats()["pool_available"] == 1


def test_infinite_timeouts_and_lifetimes_are_accepted(pool_of):
    pool = pool_of(min_size=1, max_size=2, timeout=inf, max_idle=inf, max_lifetime=inf)
    pool.wait(inf)
    time.sleep(0.05)  # the pool has nothing to do now, and waits for ever
    with pool.connection(), pool.connection():
        assert pool.get_stats()["pool_size"] == 2


def test_an_unknown_setting_is_refused(new_pool):
    with pytest.raises(InterfaceError):
        new_pool("127.0.0.1:1", min_sice=1)


def test_stats_have_the_names_of_psycopg_pool(pool):
    with pool.connection():
        pass
    stats = pool.get_stats()
    assert set(stats) == PSYCOPG_STATS
    assert {type(value) for value in stats.values()} == {int}
    assert pool.pop_stats()["requests_num"] == 2
    stats = pool.get_stats()
    assert (stats["requests_num"], stats["connections_num"], stats["pool_size"]) == (0, 0, 1)


def test_pool_has_a_unique_name_unless_one_is_given(pool_of):
    first, second = pool_of(min_size=0, max_size=1), pool_of(min_size=0, max_size=1)
    assert first.name != second.name
    assert pool_of(min_size=0, max_size=1, name="mine").name == "mine"


def test_closed_pool_leaves_no_socket_open(pool_of):
    before = sockets()
    for _ in range(3):
        pool = pool_of(min_size=2, max_size=3)
        with pool.connection(), pool.connection(), pool.connection():
            assert sockets() > before
        pool.close()
    wait_until(lambda: sockets() <= before)
