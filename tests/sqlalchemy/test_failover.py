"""What SQLAlchemy's pool and transactions do when the leader dies, or their connection."""

from __future__ import annotations

import threading
import time
from contextlib import suppress

import pytest
import sqlalchemy as sa
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session, registry, sessionmaker

from sqlalchemy_dqlite import run_transaction
from tests.support.waiting import wait_until

pytestmark = pytest.mark.oldest

ITEMS = sa.Table("items", sa.MetaData(), sa.Column("id", sa.Integer, primary_key=True))


class Item:
    """Mapped to `items`."""


registry().map_imperatively(Item, ITEMS)


@pytest.fixture
def make_items(victims, url_for, scheme, create):
    def make(**options):
        engine = create(url_for(victims.addresses, scheme), **options)
        ITEMS.metadata.create_all(engine)
        return engine

    return make


@pytest.fixture
def proxied(proxy, url_for, scheme, create):
    """An engine that loses its connections by `proxy.cut()`."""
    engine = create(url_for([proxy.address], scheme))
    ITEMS.metadata.create_all(engine)
    return engine


def leader_of(connection):
    return connection.connection.dbapi_connection.server.address


def stored(engine):
    with engine.connect() as connection:
        return connection.scalars(sa.select(ITEMS.c.id).order_by(ITEMS.c.id)).all()


@pytest.mark.slow
def test_leader_loss_discards_the_open_transaction_and_invalidates_the_connection(
    make_items, kill_leader
):
    engine = make_items()
    with engine.connect() as idle, engine.connect() as connection:
        idle.execute(sa.text("SELECT 1"))
        connection.execute(ITEMS.insert(), {"id": 1})
        dead = kill_leader()
        with pytest.raises(DBAPIError) as caught:
            connection.execute(ITEMS.insert(), {"id": 2})
        assert caught.value.connection_invalidated
        assert caught.value.orig.is_disconnect
        connection.rollback()
        connection.execute(ITEMS.insert(), {"id": 3})
        connection.commit()
        assert leader_of(connection) != dead
    assert stored(engine) == [3]


@pytest.mark.slow
def test_pre_ping_makes_a_failover_invisible(make_items, kill_leader):
    engine = make_items(pool_pre_ping=True)
    with engine.begin() as connection:
        connection.execute(ITEMS.insert(), {"id": 1})
    kill_leader()
    with engine.begin() as connection:
        connection.execute(ITEMS.insert(), {"id": 2})
    assert stored(engine) == [1, 2]


@pytest.mark.slow
def test_every_pooled_connection_recovers(make_items, kill_leader):
    engine = make_items()
    connections = [engine.connect() for _ in range(4)]
    for connection in connections:
        connection.execute(sa.text("SELECT 1"))
        connection.close()
    kill_leader()
    failures = []
    for number in range(1, 5):
        for _ in range(2):
            try:
                with engine.begin() as connection:
                    connection.execute(ITEMS.insert(), {"id": number})
                break
            except DBAPIError as error:
                failures.append(error.orig)
    assert stored(engine) == [1, 2, 3, 4]
    assert all(failure.is_retryable for failure in failures)


def test_savepoints_are_lost_with_their_transaction(proxied, proxy):
    with proxied.connect() as connection:
        connection.execute(ITEMS.insert(), {"id": 1})
        outer = connection.begin_nested()
        connection.execute(ITEMS.insert(), {"id": 2})
        inner = connection.begin_nested()
        proxy.cut()
        with pytest.raises(DBAPIError):
            connection.execute(ITEMS.insert(), {"id": 3})
        inner.rollback()
        outer.rollback()
        connection.rollback()
        with connection.begin_nested():
            connection.execute(ITEMS.insert(), {"id": 4})
        connection.commit()
    assert stored(proxied) == [4]


@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_a_savepoint_cannot_outlive_its_transaction(proxied, proxy, end):
    with proxied.connect() as connection:
        connection.execute(ITEMS.insert(), {"id": 1})
        lost = connection.begin_nested()
        connection.execute(ITEMS.insert(), {"id": 2})
        proxy.cut()
        if end == "commit":
            with pytest.raises(DBAPIError) as caught:
                lost.commit()
            assert caught.value.orig.is_retryable
        else:
            with suppress(DBAPIError):
                lost.rollback()
        connection.rollback()
        kept = connection.begin_nested()
        connection.execute(ITEMS.insert(), {"id": 3})
        with connection.begin_nested() as undone:
            connection.execute(ITEMS.insert(), {"id": 4})
            undone.rollback()
        with connection.begin_nested():
            connection.execute(ITEMS.insert(), {"id": 5})
        kept.commit()
        connection.commit()
    assert stored(proxied) == [3, 5]


def test_session_is_usable_after_a_lost_connection_and_a_rollback(proxied, proxy):
    with Session(proxied) as session:
        session.add(Item(id=1))
        session.flush()
        proxy.cut()
        session.add(Item(id=2))
        with pytest.raises(DBAPIError):
            session.commit()
        session.rollback()
        session.add(Item(id=3))
        session.commit()
    assert stored(proxied) == [3]


def test_run_transaction_applies_each_write_once_across_a_failover_under_load(
    victims, url_for, kill_leader
):
    engine = sa.create_engine(url_for(victims.addresses), pool_size=4)
    ITEMS.metadata.create_all(engine)
    maker = sessionmaker(engine)
    is_over = threading.Event()
    done = []

    def work(first):
        for number in range(first, 10**9, 4):
            run_transaction(maker, lambda session, key=number: session.add(Item(id=key)))
            done.append(number)
            if is_over.is_set():
                return

    threads = [threading.Thread(target=work, args=(first,)) for first in range(1, 5)]
    for thread in threads:
        thread.start()
    wait_until(lambda: done)
    kill_leader()
    before = len(done)
    while len(done) < before + 20 and any(thread.is_alive() for thread in threads):
        time.sleep(0.05)
    is_over.set()
    for thread in threads:
        thread.join()
    assert stored(engine) == sorted(done)
    engine.dispose()
