"""The less common settings that the pools share with psycopg_pool."""

from __future__ import annotations

import asyncio
import threading

import pytest

from dqlite_dbapi import Connection, ConnectionPool, InterfaceError, PoolTimeout, TooManyRequests
from dqlite_dbapi.aio import AsyncConnection
from tests.support.pools import count_rows
from tests.support.waiting import wait_until


def test_kwargs_are_options_of_the_connections(single, database):
    kwargs = {"database": database, "timeout": 7, "autocommit": True}
    pool = ConnectionPool(conninfo=single.addresses[0], kwargs=kwargs, min_size=1, timeout=20)
    with pool, pool.connection() as db:
        assert (pool.timeout, db.timeout, db.autocommit) == (20, 7, True)
        assert db.options.database == database


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"kwargs": {"autocommit": True}, "autocommit": False}, "autocommit: given both"),
        ({"kwargs": {"colour": 1}}, "colour"),
        ({"kwargs": dict}, "must be a dict"),
        ({"num_workers": 0}, "num_workers is 0"),
        ({"connection_class": dict}, "connection_class"),
    ],
)
def test_wrong_settings_are_refused(pool_of, settings, text):
    with pytest.raises(InterfaceError, match=text):
        pool_of(**settings)


def test_connections_have_the_given_class(pool_of, capabilities):
    class Own(Connection if capabilities == "sync" else AsyncConnection):
        is_own = True

    pool = pool_of(min_size=1, connection_class=Own)
    connection = pool.getconn()
    assert connection.is_own
    pool.putconn(connection)


def test_workers_open_connections_at_the_same_time(pool_of, capabilities):
    all_three = threading.Barrier(3, timeout=30)

    def configure(_connection):
        return all_three.wait() if capabilities == "sync" else asyncio.to_thread(all_three.wait)

    pool = pool_of(min_size=3, num_workers=3, configure=configure)
    pool.wait()
    assert pool.get_stats()["connections_num"] == 3


@pytest.mark.slow
@pytest.mark.parametrize("is_awaited", [False, True])
def test_reconnect_failed_is_called_once_for_an_outage(new_pool, proxy, capabilities, is_awaited):
    calls = []

    def failed(pool):
        calls.append(pool.name)
        raise ZeroDivisionError  # which must not end the pool's work

    async def awaited(pool):
        failed(pool)

    proxy.is_cut = True
    hook = awaited if is_awaited and capabilities == "aio" else failed
    settings = {"min_size": 1, "reconnect_timeout": 0, "connect_timeout": 0.1}
    pool = new_pool([proxy.address], reconnect_failed=hook, **settings)

    def has_failed_twice():
        with pytest.raises(PoolTimeout):
            pool.getconn(0.1)
        return pool.get_stats()["connections_errors"] >= 2

    wait_until(has_failed_twice)
    assert calls == [pool.name]
    proxy.is_cut = False
    pool.putconn(pool.getconn())


def test_close_returns_option_makes_close_return_the_connection(pool_of):
    pool = pool_of(min_size=1, close_returns=True)
    with pool.connection() as first:
        first.execute("CREATE TABLE t (a)")
    second = pool.getconn()
    second.execute("INSERT INTO t VALUES (1)")
    second.close()
    second.close()
    assert (second == first, second.closed, count_rows(pool)) == (True, False, 0)
    third = pool.getconn()
    pool.close()
    third.close()
    assert third.closed


def test_full_wait_queue_raises_too_many_requests(pool_of):
    pool = pool_of(min_size=1, max_waiting=1)
    lent = pool.getconn()
    waiter = threading.Thread(target=lambda: pool.putconn(pool.getconn()))
    waiter.start()
    wait_until(lambda: pool.get_stats()["requests_waiting"])
    with pytest.raises(TooManyRequests):
        pool.getconn()
    pool.putconn(lent)
    waiter.join()
