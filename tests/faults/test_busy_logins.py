"""A service that is saturated by its own work opens many connections to a secured cluster.

No request may fail, with the default timeouts and without retries. Run with `-s` to see the times.
"""

from __future__ import annotations

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

from dqlite_dbapi import Client
from dqlite_node import LocalCluster
from tests.support.logins import NEW

SELECT = sa.text("SELECT 1")


class Service:
    """Each visitor sends requests until all have had an answer since the fault, if there is one."""

    def __init__(self, visitors, work, late):
        """`work`: seconds of computing in each request. `late` visitors come under full load."""
        self.delays = [3] * late + [0] * (visitors - late)
        self.visitors, self.work = visitors, work
        self.failures, self.slowest, self.served = [], 0.0, set()
        self.is_over = False

    def compute(self):
        end = time.thread_time() + self.work
        while time.thread_time() < end:
            pass

    def wait_for_all(self):
        served = self.served = set()
        while len(served) < self.visitors:
            time.sleep(0.05)

    def in_threads(self, url):
        def visit(number):
            time.sleep(self.delays[number])
            while not self.is_over:
                served, began = self.served, time.monotonic()
                try:
                    with engine.connect() as connection:
                        connection.execute(SELECT)
                        self.compute()
                except sa.exc.SQLAlchemyError as error:
                    self.failures.append(error)
                self.note(served, number, began)

        engine = sa.create_engine(f"dqlite{url}", pool_size=self.visitors)
        engine.connect().close()
        start = threading.Barrier(self.visitors)
        with ThreadPoolExecutor(self.visitors) as threads:
            list(threads.map(lambda _: visit(start.wait()), range(self.visitors)))
        engine.dispose()

    def in_tasks(self, url):
        async def visit(number):
            await asyncio.sleep(self.delays[number])
            while not self.is_over:
                served, began = self.served, time.monotonic()
                try:
                    async with engine.connect() as connection:
                        await connection.execute(SELECT)
                        self.compute()
                except sa.exc.SQLAlchemyError as error:
                    self.failures.append(error)
                self.note(served, number, began)

        async def main():
            await (await engine.connect()).close()
            await asyncio.gather(*map(visit, range(self.visitors)))
            await engine.dispose()

        engine = create_async_engine(f"dqlite+aio{url}", pool_size=self.visitors)
        asyncio.run(main())

    def note(self, served, number, began):
        served.add(number)
        self.slowest = max(self.slowest, time.monotonic() - began)


@pytest.mark.parametrize(
    ("way", "visitors", "work", "event"),
    [
        ("in_tasks", 80, 0.01, ""),
        ("in_tasks", 30, 0.01, ""),
        ("in_tasks", 60, 0.01, "kill"),
        ("in_tasks", 60, 0.01, "stop"),
        ("in_threads", 40, 0.005, ""),
        ("in_threads", 40, 0.005, "kill"),
        ("in_tasks", 100, 0.005, ""),
        ("in_tasks", 160, 0.01, "rush"),
        ("in_threads", 40, 0.005, "rush"),
    ],
)
def test_no_request_fails_when_a_busy_application_logs_in_many_connections(
    way, visitors, work, event
):
    service = Service(visitors, work, visitors // 2 if event == "rush" else 0)
    with LocalCluster(3, secret=NEW) as cluster, ThreadPoolExecutor() as threads:
        with Client(cluster.addresses, secret=NEW) as client:
            password = client.add_user("web")
        url = "://web:{}@{}/app?host={}&host={}".format(password, *cluster.addresses)
        leader = cluster.leader_index()
        running = threads.submit(getattr(service, way), url)
        try:
            service.wait_for_all()
            if event in ("kill", "stop"):
                service.slowest = 0.0
                getattr(cluster, event)(leader)
                service.wait_for_all()
        finally:
            service.is_over = True
        running.result()
    print(f"{len(service.failures)} failed; the slowest request took {service.slowest:.1f} s")
    assert service.failures == []
