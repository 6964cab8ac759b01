"""The modelled workloads run, and their checks notice damage."""

from __future__ import annotations

import asyncio
from contextlib import closing

import pytest

import dqlite_dbapi
from benchmarks.workloads import WORKLOADS
from benchmarks.workloads.client import Client
from benchmarks.workloads.database import Database, InconsistentError

pytestmark = pytest.mark.release


@pytest.fixture
def url(single, database):
    return f"dqlite://{single.addresses[0]}/{database}"


@pytest.fixture
def is_concurrent():
    return False


@pytest.fixture
def client(key, url, is_concurrent):
    workload = WORKLOADS[key]
    option = "?begin=concurrent" if is_concurrent else f"?{workload.options}"
    with (
        closing(asyncio.new_event_loop()) as loop,
        closing(Client(workload, Database(url + option, orders=100), 0, loop)) as made,
    ):
        made.load()
        yield made


@pytest.mark.parametrize(
    ("key", "is_concurrent"), [*((key, False) for key in WORKLOADS), ("tpcc", True)]
)
def test_workload_stores_exactly_the_operations_that_it_confirmed(client):
    done, stored = client.warm(23), client.audit()["stored"]
    assert len(done["laps"]) == 23
    assert stored == {name: done["confirmed"].get(name, 0) for name in stored}


@pytest.mark.parametrize(
    ("key", "damage", "condition"),
    [
        ("techempower-updates", "UPDATE world SET number = 8 WHERE id = 7", "their numbers"),
        ("sysbench", "DELETE FROM sbtest WHERE id = 7", "no row is missing"),
        ("queue", "UPDATE job SET state = 'done', runs = 2 WHERE id = 7", "has run once"),
        ("sale", "INSERT INTO sale DEFAULT VALUES", "two lines"),
        ("sale", "UPDATE stock SET amount = 0 WHERE id = 7", "one item"),
        ("tpcc", "UPDATE warehouse SET ytd = 0; UPDATE district SET ytd = 1", "1, 8, 9$"),
        ("tpcc", "DELETE FROM new_order WHERE o IN (99, 150)", "2, 3, 5, 11$"),
        ("tpcc", "UPDATE order_line SET delivered = 'now' WHERE o = 99", "7, 10, 12$"),
        ("tpcc", "UPDATE orders SET lines = 1; UPDATE stock SET ytd = 1", "4, 6, stock$"),
    ],
)
def test_workload_audit_detects_corrupted_data(client, url, damage, condition):
    with closing(dqlite_dbapi.connect(url)) as db:
        db.executescript(damage)
    with pytest.raises(InconsistentError, match=condition):
        client.audit()
