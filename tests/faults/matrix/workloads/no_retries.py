"""Programs that have only changed their URL: they have the driver's defaults, and never retry."""

from __future__ import annotations

import asyncio
import random
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import cycle
from typing import Any

import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from dqlite_dbapi import Error, ResultLost, aio, connect
from dqlite_node.pytest_plugin import url_of
from tests.faults.matrix.checkers import Findings
from tests.faults.matrix.checkers.writes import check_writes
from tests.faults.matrix.expected import APPLIED, FAILED, IN_DOUBT, NOT_APPLIED
from tests.faults.matrix.history import FAIL, UNKNOWN
from tests.faults.matrix.workloads.bulk import BesideBulkWorkload
from tests.faults.matrix.workloads.clients import Target

INTO = "INSERT INTO writes (process, number, part) VALUES"
INSERT = f"{INTO} (?, ?, ?)"
MAX_ROWS = 3  #: of one write


@dataclass
class Write:
    """Rows to insert, and what the program has learned of them; see `check_writes`."""

    process: int
    number: int
    size: int
    is_atomic: bool = True
    committed: int = 0
    keys: list[int] | None = None
    rowcount: int | None = None

    @property
    def rows(self) -> list[tuple[int, int, int]]:
        """The parameters of `INSERT` for each row."""
        return [(self.process, self.number, part) for part in range(self.size)]

    @property
    def statement(self) -> str:
        """One INSERT for all rows."""
        return f"{INTO} {', '.join(map(str, self.rows))}"

    @property
    def script(self) -> str:
        """One INSERT for each row."""
        return "".join(f"{INTO} {row};" for row in self.rows)


class Blocking:
    """Writes through cursors, in each of its `ways`."""

    ways = (
        *("execute", "returning", "returning_much", "executemany", "executemany_lazily"),
        *("script", "atomic_script", "transaction", "batch", "batch"),
    )
    _connect: Callable[..., Any] = staticmethod(connect)

    def __init__(self, target: Target) -> None:
        self._target = target
        self._db: Any = None

    def _wait(self, call: Any) -> Any:
        return call

    def write(self, way: str, write: Write) -> None:
        """Make one attempt, and roll back what an error has left open."""
        if self._db is None:
            addresses, database, options, *_ = self._target
            self._db = self._wait(self._connect(addresses, database, autocommit=True, **options))
        try:
            getattr(self, f"_{way}")(write)
        except Error:
            self._wait(self._db.rollback())
            raise

    def close(self) -> None:
        """Close the connection."""
        if self._db is not None:
            self._wait(self._db.close())

    def _execute(self, write: Write) -> None:
        cursor = self._wait(self._db.execute(write.statement))
        write.keys = [cursor.lastrowid - back for back in reversed(range(write.size))]
        write.rowcount = cursor.rowcount

    def _returning(self, write: Write) -> None:
        cursor = self._wait(self._db.execute(f"{write.statement} RETURNING part, id"))
        write.keys = [key for _, key in sorted(self._wait(cursor.fetchall()))]

    def _returning_much(self, write: Write) -> None:
        with suppress(ResultLost):  # says "applied": no receipt holds such an answer
            cursor = self._wait(self._db.execute(f"{write.statement} RETURNING zeroblob(3000)"))
            write.rowcount = len(self._wait(cursor.fetchall()))

    def _executemany(self, write: Write) -> None:
        write.rowcount = self._wait(self._db.executemany(INSERT, write.rows)).rowcount

    def _executemany_lazily(self, write: Write) -> None:
        def rows() -> Iterator[tuple[int, int, int]]:
            for row in write.rows:
                yield row
                write.committed += 1  # or the driver would not ask for the next one

        write.is_atomic = False
        write.rowcount = self._wait(self._db.executemany(INSERT, rows())).rowcount

    def _script(self, write: Write) -> None:
        write.is_atomic = False
        try:
            self._wait(self._db.executescript(write.script))
        except Error as error:
            if told := re.search(r"(\d+) committed", error.hint or ""):
                write.committed = int(told[1])
            raise

    def _atomic_script(self, write: Write) -> None:
        self._wait(self._db.executescript(f"BEGIN; {write.script} COMMIT"))

    def _batch(self, write: Write) -> None:
        results = self._wait(self._db.execute_batch([(INSERT, row) for row in write.rows]))
        write.keys = [each.lastrowid for each in results]
        write.rowcount = sum(each.rowcount for each in results)

    def _transaction(self, write: Write) -> None:
        self._wait(self._db.execute("BEGIN"))
        write.keys = [self._wait(self._db.execute(INSERT, row)).lastrowid for row in write.rows]
        self._wait(self._db.commit())


class Asyncio(Blocking):
    """The same with asyncio, on an event loop of its own."""

    _connect = staticmethod(aio.connect)

    def __init__(self, target: Target) -> None:
        super().__init__(target)
        self._loop = asyncio.new_event_loop()

    def _wait(self, call: Any) -> Any:
        return self._loop.run_until_complete(call)

    def close(self) -> None:
        """Close the connection and the event loop."""
        try:
            super().close()
        finally:
            self._loop.close()


class Base(DeclarativeBase):
    """The table of this workload."""


class Row(Base):
    """A part of a write."""

    __tablename__ = "writes"
    id: Mapped[int] = mapped_column(primary_key=True)
    process: Mapped[int]
    number: Mapped[int]
    part: Mapped[int]


class SQLAlchemy:
    """Writes through an engine, whose pool replaces a connection after an error."""

    ways = ("session", "autocommit")

    def __init__(self, target: Target) -> None:
        url = url_of(target.addresses, target.database)
        self._engine = sa.create_engine(url, connect_args=target.options)

    def write(self, way: str, write: Write) -> None:
        """Make one attempt."""
        values = [dict(zip(("process", "number", "part"), row, strict=True)) for row in write.rows]
        if way == "session":
            with Session(self._engine) as session:
                session.add_all(rows := [Row(**each) for each in values])
                session.flush()
                write.keys = [row.id for row in rows]
                session.commit()
        else:
            with self._engine.connect().execution_options(isolation_level="AUTOCOMMIT") as db:
                told = db.execute(sa.insert(Row).returning(Row.part, Row.id), values)
                write.keys = [key for _, key in sorted(told)]

    def close(self) -> None:
        """Close the engine's connection."""
        self._engine.dispose()


class NoRetriesWorkload(BesideBulkWorkload):
    """Each write is there once and whole, with the keys that were told, or as its error says."""

    name = "no retries"
    # The database chooses the key, so that no constraint hides a write that is applied twice.
    schema = ("CREATE TABLE writes (id INTEGER PRIMARY KEY, process, number, part)",)

    def __init__(self, target: Target, **options: Any) -> None:
        super().__init__(target, **options)
        self._interfaces = cycle((Blocking, Asyncio, SQLAlchemy))

    def make_client(self) -> Any:
        """A client of each interface in turn."""
        return next(self._interfaces)(self.target)

    def step(self, process: int, client: Any, chance: random.Random) -> None:
        """Insert the client's next rows, in any of its ways."""
        write = Write(process, self.next_number(process), chance.randint(1, MAX_ROWS))
        way = chance.choice(client.ways)
        name = f"{type(client).__name__} {way}"
        self.attempt(process, name, vars(write), lambda: client.write(way, write))

    @property
    def wants_more(self) -> bool:
        """Whether the fault has yet to cause something that is expected of it."""
        return bool(self.target.expected.missing(self._counts()))

    def judge(self) -> Findings:
        """Compare with the rows that are stored, and with what is expected under the fault."""
        rows = self.stored("SELECT id, process, number, part FROM writes")
        findings = check_writes(self.history.operations, rows)
        findings.anomalies.extend(self.target.expected.violations(self._counts()))
        return findings

    def _counts(self) -> dict[str, int]:
        outcomes = [each.outcome for each in self.history.operations]
        return {
            APPLIED: self.settled[True],
            NOT_APPLIED: self.settled[False],
            IN_DOUBT: outcomes.count(UNKNOWN),
            FAILED: outcomes.count(FAIL),
        }
