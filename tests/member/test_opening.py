"""Clients create databases, while other threads of the member open the files of theirs."""

from __future__ import annotations

import random
from concurrent.futures import ThreadPoolExecutor

import pytest

from dqlite_dbapi import Client
from dqlite_node import LocalCluster
from tests.support.raw import RawClient

pytestmark = pytest.mark.slow

CLIENTS = 4
DATABASES = 100  #: of each client
NAME = 200 * "x"  #: so that the member takes some time to compare names
USES = 8  #: of a statement, after which the member measures it in another thread


def create_many(address, client):
    for number in range(DATABASES):
        with RawClient(address, f"{NAME}{client}_{number}") as raw:
            for _ in range(USES):
                assert raw.query("SELECT count(*) FROM sqlite_schema WHERE name = ?", "t") == [(0,)]


def test_concurrent_database_creation_does_not_crash_the_member(monkeypatch):
    monkeypatch.setenv("MALLOC_PERTURB_", "165")  # so that memory which was freed is overwritten
    with LocalCluster(1) as cluster, ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(create_many, cluster.addresses * CLIENTS, range(CLIENTS)))
        assert cluster.members[0].crash is None


def test_databases_with_similar_names_stay_separate(victim, database):
    """Also while databases come and go."""
    draw = random.Random(53)
    ends = ["", "-", "-w", "-wa", "-wall", "-wal-", "-journal2", " ", "a", "a-", "é", "\x01", "~"]
    values = {}
    for step in range(150):
        name = database + draw.choice(ends)
        if name in values and draw.random() < 0.3:
            with Client(victim.address) as client:
                assert client.drop_database(name)
            del values[name]
            continue
        with RawClient(victim.address, name) as raw:
            assert raw.query("PRAGMA user_version") == [(values.get(name, 0),)]
            values[name] = step + 1
            raw.execute(f"PRAGMA user_version = {step + 1}")
