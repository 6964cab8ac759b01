"""Clients that work as fast as they can: threads that share a pool of SQLAlchemy, or cursors.

Usage: writers.py driver|concurrent|postgres ADDRESSES DATABASE. In an order, `n` is the time at
which counting begins, in ms of the monotonic clock, and `m` the number of threads. It ends as much
later as the last order `window` has said. PROCESS is the number of this process, and BENCH_LOGIN,
if set, the `user:password@` of the URL.
"""

from __future__ import annotations

import gc
import itertools
import os
import random
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from typing import Any

import harness
import sqlalchemy as sa
from harness import Reply
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from dqlite_dbapi import Busy

ACCOUNTS = 1000
LINES = 3
#: Seconds for which a service's requests wait for others.
CALL = 0.02
SLOW_CALL = 1.0
SLEEP = 10.0
PROCESS = int(os.environ["PROCESS"])
URLS = {
    "driver": "dqlite://{}/{}",
    "concurrent": "dqlite://{}/{}?begin=concurrent",
    "postgres": "postgresql+psycopg://postgres@{}/{}",
}
TEXT = "x" * 40
SELECT = "SELECT id, orders FROM account WHERE id = ?"
INSERT = "INSERT INTO account_order (account, text) VALUES (?, ?)"
_STANDBYS = sa.text("SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'")


class Base(DeclarativeBase):
    """Of the mapped tables."""

    __table_args__ = harness.TABLE_OPTIONS


class Account(Base):
    """Has a number of orders."""

    __tablename__ = "account"
    id: Mapped[int] = mapped_column(primary_key=True)
    orders: Mapped[int]


class Order(Base):
    """Each commit adds one, unless it adds lines."""

    __tablename__ = "account_order"
    id: Mapped[int] = mapped_column(primary_key=True)
    account: Mapped[int]
    text: Mapped[str]


class Line(Base):
    """A commit adds `LINES` of them, or none."""

    __tablename__ = "line"
    id: Mapped[int] = mapped_column(primary_key=True)
    writer: Mapped[int] = mapped_column(index=True)


_BY_KEY = sa.select(Account.__table__).filter_by(id=sa.bindparam("key"))


def _select(engine: sa.Engine) -> None:
    with engine.connect() as connection:
        connection.execute(_BY_KEY, {"key": random.randrange(ACCOUNTS)}).one()


class Cursors:
    """The driver of an engine without SQLAlchemy; threads share its cursors."""

    def __init__(self, engine: sa.Engine, url: str, *, autocommit: bool) -> None:
        self._autocommit = autocommit
        self._module = engine.dialect.loaded_dbapi
        self._url = url.replace("+psycopg", "")
        mark = "%s" if engine.name == "postgresql" else "?"
        self._select, self._insert = (sql.replace("?", mark) for sql in (SELECT, INSERT))
        self._idle: list[Any] = []

    def open(self, count: int) -> None:
        """Make a connection and a cursor for each of so many threads, unless they exist."""
        self._idle += [self._connect().cursor() for _ in range(count - len(self._idle))]

    def connect(self) -> None:
        """Connect, read a row, and close."""
        with closing(self._connect()) as connection:
            connection.execute(self._select, (0,)).fetchall()

    def select(self) -> None:
        """Read a row by its key."""
        cursor = self._idle.pop()
        cursor.execute(self._select, (random.randrange(ACCOUNTS),)).fetchall()
        self._idle.append(cursor)

    def insert(self) -> None:
        """Add a row."""
        cursor = self._idle.pop()
        cursor.execute(self._insert, (0, TEXT))
        if not self._autocommit:
            cursor.connection.commit()
        self._idle.append(cursor)

    def _connect(self) -> Any:
        return self._module.connect(self._url, autocommit=self._autocommit)


def _place_order(session: Session) -> None:
    """Get an object, change it, and add another one."""
    account = session.get_one(Account, random.randrange(ACCOUNTS))
    account.orders += 1
    session.add(Order(account=account.id, text=TEXT))


def _eight_statements(session: Session) -> None:
    """Four SELECTs, two of them after the first write; three UPDATEs and an INSERT."""
    one, other = sorted(random.sample(range(ACCOUNTS), 2))  # PostgreSQL would have deadlocks
    first, second = session.get_one(Account, one), session.get_one(Account, other)
    order = Order(account=one, text=TEXT)
    first.orders += 1
    session.add(order)
    session.refresh(second)  # flushes first
    second.orders += 1
    session.flush()
    order.text = session.scalars(sa.select(Order.text).filter_by(id=order.id)).one().upper()


def _add_lines(session: Session) -> None:
    """Add a row and count this thread's rows, three times. With ordered keys, that takes turns."""
    writer = threading.get_native_id()
    for _ in range(LINES):
        session.add(Line(writer=writer))
        session.scalar(sa.select(sa.func.count(Line.id)).filter_by(writer=writer))  # flushes first


def _order_and_wait(session: Session, seconds: float) -> None:
    _place_order(session)
    session.flush()
    time.sleep(seconds)


class Contestant:
    """One engine, and an operation a method."""

    def __init__(self, url: str) -> None:
        self._engine = sa.create_engine(url, pool_size=16, max_overflow=0)
        self._unpooled = sa.create_engine(url, poolclass=sa.NullPool)
        self._cursors = Cursors(self._engine, url, autocommit=True)
        self._committing_cursors = Cursors(self._engine, url, autocommit=False)

        self._window = 0.0  # seconds
        self._failures: list[Exception] = []
        self._requests = itertools.count(25 * PROCESS)  # so that slow ones do not come together

        self._unordered = self._engine
        if "begin=concurrent" in url:
            self._unordered = sa.create_engine(
                f"{url}&ordered_keys=false", pool_size=16, max_overflow=0
            )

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
        for engine in (self._engine, self._unordered):
            with ExitStack() as stack:
                for _ in range(threads):
                    stack.enter_context(engine.connect())

        self._insert()
        self._unit_of_work()
        gc.freeze()
        return {"made": 2}

    def window(self, milliseconds: int, _m: int) -> Reply:
        """Set for how long the next orders count."""
        self._window = milliseconds / 1000
        return {}

    def count(self, _n: int, _m: int) -> Reply:
        """Count the commits that the database has kept."""
        orders, lines = (self._scalar(sa.select(sa.func.count(key))) for key in (Order.id, Line.id))
        return {"rows": orders + lines // LINES}

    def insert(self, begin: int, threads: int) -> Reply:
        """One INSERT in `engine.begin()`."""
        return self._repeat(self._insert, begin, threads)

    def connect(self, begin: int, threads: int) -> Reply:
        """Read a row on a new connection."""
        return self._read(lambda: _select(self._unpooled), begin, threads)

    def select(self, begin: int, threads: int) -> Reply:
        """Read a row by its key, in `engine.connect()`."""
        return self._read(lambda: _select(self._engine), begin, threads)

    def cursor_connect(self, begin: int, threads: int) -> Reply:
        """As `connect`, without SQLAlchemy."""
        return self._read(self._cursors.connect, begin, threads)

    def cursor_select(self, begin: int, threads: int) -> Reply:
        """As `select`, without SQLAlchemy."""
        self._cursors.open(threads)
        return self._read(self._cursors.select, begin, threads)

    def cursor_insert(self, begin: int, threads: int) -> Reply:
        """One INSERT in autocommit, without SQLAlchemy."""
        self._cursors.open(threads)
        return self._repeat(self._cursors.insert, begin, threads)

    def cursor_commit(self, begin: int, threads: int) -> Reply:
        """One INSERT and `commit()`, without SQLAlchemy."""
        self._committing_cursors.open(threads)
        return self._repeat(self._committing_cursors.insert, begin, threads)

    def orm(self, begin: int, threads: int) -> Reply:
        """Get an object, change it, add another one, and commit."""
        return self._repeat(self._unit_of_work, begin, threads)

    def service_orm(self, begin: int, threads: int) -> Reply:
        """The same across a network, like all work of a service."""
        return self._serve(_place_order, begin, threads)

    def service_eight(self, begin: int, threads: int) -> Reply:
        """Eight statements."""
        return self._serve(_eight_statements, begin, threads)

    def service_call(self, begin: int, threads: int) -> Reply:
        """Call another service between flush and COMMIT."""
        return self._serve(lambda session: _order_and_wait(session, CALL), begin, threads)

    def service_slow(self, begin: int, threads: int) -> Reply:
        """One request in 100 makes a slow call between flush and COMMIT."""

        def request(session: Session) -> None:
            _order_and_wait(session, 0 if next(self._requests) % 100 else SLOW_CALL)

        return self._serve(request, begin, threads)

    def service_lines(self, begin: int, threads: int) -> Reply:
        """Three INSERTs, each with a read of that table."""
        return self._serve(_add_lines, begin, threads, self._unordered)

    def service_sleeper(self, begin: int, threads: int) -> Reply:
        """The first process has one request that sleeps after its flush; the others are timed."""
        if PROCESS:
            return self._serve(_place_order, begin, threads)
        time.sleep(max(begin / 1000 - time.monotonic(), 0))
        self._request(lambda session: _order_and_wait(session, SLEEP), self._engine)
        return {"made": 1, "calls": 0, "laps": []}

    def _serve(
        self,
        work: Callable[[Session], object],
        begin: int,
        threads: int,
        engine: sa.Engine | None = None,
    ) -> Reply:
        self._failures.clear()
        reply = self._repeat(lambda: self._request(work, engine or self._engine), begin, threads)
        return {**reply, "repeated": len(self._failures)}

    def _request(self, work: Callable[[Session], object], engine: sa.Engine) -> None:
        """Commit `work`; repeat it after a conflict, or if the database was locked."""
        while True:
            try:
                with Session(engine) as session, session.begin():
                    work(session)
                return
            except sa.exc.OperationalError as error:
                if not isinstance(error.orig, Busy):
                    raise
                self._failures.append(error)

    def _repeat(self, action: Callable[[], None], begin: int, threads: int) -> Reply:
        return _repeat(action, begin / 1000, begin / 1000 + self._window, threads)

    def _read(self, action: Callable[[], None], begin: int, threads: int) -> Reply:
        return {**self._repeat(action, begin, threads), "made": 0}

    def _scalar(self, query: sa.Executable) -> int:
        with self._engine.connect() as connection:
            return connection.scalar(query)

    def _insert(self) -> None:
        with self._engine.begin() as connection:
            connection.execute(sa.insert(Order), {"account": 0, "text": TEXT})

    def _unit_of_work(self) -> None:
        with Session(self._engine) as session:
            _place_order(session)
            session.commit()


def _repeat(action: Callable[[], None], begin: float, end: float, threads: int) -> Reply:
    """`calls` ended within the window. `laps` has those, and the ones that it left waiting."""

    def work(_number: int) -> list[tuple[float, float]]:
        spans = []
        while (started := time.monotonic()) < end:
            action()
            spans.append((started, time.monotonic()))
        return spans

    before = time.process_time()
    with ThreadPoolExecutor(threads) as pool:
        spans = [span for found in pool.map(work, range(threads)) for span in found]
    return {
        "made": len(spans),
        "cpu": (time.process_time() - before) / max(len(spans), 1),
        "calls": sum(begin <= ended < end for _, ended in spans),
        "laps": [ended - started for started, ended in spans if ended >= begin],
    }


def main(kind: str, addresses: str, database: str) -> None:
    """Obey orders until the input ends."""
    server = os.environ.get("BENCH_LOGIN", "") + addresses.split(",", maxsplit=1)[0]
    harness.serve(Contestant(URLS[kind].format(server, database)))


if __name__ == "__main__":
    main(*sys.argv[1:])
