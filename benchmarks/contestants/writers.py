"""Clients that commit through SQLAlchemy as fast as they can: threads that share a pool.

Usage: writers.py driver|postgres ADDRESSES DATABASE. In an order, `n` is the time at which counting
begins, in ms of the monotonic clock, and `m` the number of threads. It ends WINDOW_MS later.
"""

from __future__ import annotations

import gc
import os
import random
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import harness
import sqlalchemy as sa
from harness import Reply
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

ACCOUNTS = 1000
TEXT = "x" * 40
_STANDBYS = sa.text("SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'")


class Base(DeclarativeBase):
    """Of the mapped tables."""


class Account(Base):
    """Has a number of orders."""

    __tablename__ = "account"
    id: Mapped[int] = mapped_column(primary_key=True)
    orders: Mapped[int]


class Order(Base):
    """Each commit adds one."""

    __tablename__ = "account_order"
    id: Mapped[int] = mapped_column(primary_key=True)
    account: Mapped[int]
    text: Mapped[str]


class Contestant:
    """One engine, and an operation a method."""

    def __init__(self, url: str) -> None:
        self._engine = sa.create_engine(url, pool_size=16, max_overflow=0)

    def prepare(self, _n: int, _m: int) -> Reply:
        """Make the tables, when the server has all its copies."""
        deadline = time.monotonic() + 30
        while self._engine.name == "postgresql" and self._scalar(_STANDBYS) != 2:
            if time.monotonic() > deadline:
                raise TimeoutError("the primary does not have two synchronous standbys")
            time.sleep(0.05)
        Base.metadata.create_all(self._engine)
        with Session(self._engine) as session:
            session.add_all(Account(id=number, orders=0) for number in range(ACCOUNTS))
            session.commit()
        return {}

    def warm(self, _n: int, threads: int) -> Reply:
        """Open the connections, and let SQLAlchemy compile its statements."""
        with ExitStack() as stack:
            for _ in range(threads):
                stack.enter_context(self._engine.connect())
        self._insert()
        self._unit_of_work()
        gc.freeze()
        return {"made": 2}

    def count(self, _n: int, _m: int) -> Reply:
        """Count the commits that the database has kept."""
        return {"rows": self._scalar(sa.select(sa.func.count(Order.id)))}

    def insert(self, begin: int, threads: int) -> Reply:
        """One INSERT in `engine.begin()`."""
        return _repeat(self._insert, begin / 1000, threads)

    def orm(self, begin: int, threads: int) -> Reply:
        """Get an object, change it, add another one, and commit."""
        return _repeat(self._unit_of_work, begin / 1000, threads)

    def _scalar(self, query: sa.Executable) -> int:
        with self._engine.connect() as connection:
            return connection.scalar(query)

    def _insert(self) -> None:
        with self._engine.begin() as connection:
            connection.execute(sa.insert(Order), {"account": 0, "text": TEXT})

    def _unit_of_work(self) -> None:
        with Session(self._engine) as session:
            account = session.get_one(Account, random.randrange(ACCOUNTS))
            account.orders += 1
            session.add(Order(account=account.id, text=TEXT))
            session.commit()


def _repeat(action: Callable[[], None], begin: float, threads: int) -> Reply:
    """`calls` ended within the window. `laps` has those, and the ones that it left waiting."""
    end = begin + int(os.environ["WINDOW_MS"]) / 1000

    def work(_number: int) -> list[tuple[float, float]]:
        spans = []
        while (started := time.monotonic()) < end:
            action()
            spans.append((started, time.monotonic()))
        return spans

    with ThreadPoolExecutor(threads) as pool:
        spans = [span for found in pool.map(work, range(threads)) for span in found]
    return {
        "made": len(spans),
        "calls": sum(begin <= ended < end for _, ended in spans),
        "laps": [ended - started for started, ended in spans if ended >= begin],
    }


def main(kind: str, addresses: str, database: str) -> None:
    """Obey orders until the input ends."""
    scheme = "dqlite://" if kind == "driver" else "postgresql+psycopg://postgres@"
    harness.serve(Contestant(f"{scheme}{addresses.split(',', maxsplit=1)[0]}/{database}"))


if __name__ == "__main__":
    main(*sys.argv[1:])
