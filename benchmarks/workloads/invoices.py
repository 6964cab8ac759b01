"""Rows of a usual model, which Core and the ORM read and write.

Each has two decimals, two aware times, a UUID, an enum, JSON and a Boolean.
"""

from __future__ import annotations

import enum
import random
import uuid
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any

import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from benchmarks.workloads.database import Database, require

STORED = 10_000  #: rows with which the table starts


class State(enum.Enum):
    """Of an invoice."""

    NEW = enum.auto()
    SENT = enum.auto()
    PAID = enum.auto()


class Base(DeclarativeBase):
    """Of the model."""


class Invoice(Base):
    """The model."""

    __tablename__ = "invoice"
    id: Mapped[int] = mapped_column(primary_key=True)
    net: Mapped[Decimal] = mapped_column(sa.Numeric(12, 2))
    tax: Mapped[Decimal] = mapped_column(sa.Numeric(12, 2))
    created: Mapped[datetime] = mapped_column(sa.DateTime(timezone=True))
    due: Mapped[datetime] = mapped_column(sa.DateTime(timezone=True))
    reference: Mapped[uuid.UUID]
    state: Mapped[State]
    details: Mapped[dict[str, Any]] = mapped_column(sa.JSON)
    is_printed: Mapped[bool]


_TABLE = Base.metadata.tables["invoice"]
_IN_RANGE = _TABLE.c.id.between(sa.bindparam("first"), sa.bindparam("last"))
_ROWS, _OBJECTS = (sa.select(each).where(_IN_RANGE) for each in (_TABLE, Invoice))


def _engine(database: Database) -> sa.Engine:
    return sa.create_engine(database.url.replace("postgresql:", "postgresql+psycopg:", 1))


def _new_row() -> dict[str, object]:
    created = datetime.now(UTC) - timedelta(seconds=random.uniform(0, 1e7))
    return {
        "net": Decimal(random.randrange(10**6)).scaleb(-2),
        "tax": Decimal(random.randrange(10**5)).scaleb(-2),
        "created": created,
        "due": created + timedelta(days=30),
        "reference": uuid.uuid4(),
        "state": random.choice(list(State)),
        "details": {"channel": "web", "lines": random.randrange(9)},
        "is_printed": random.random() < 0.5,
    }


def load(database: Database) -> None:
    """Make the table, and fill it."""
    engine = _engine(database)
    with engine.begin() as connection:
        Base.metadata.create_all(connection)
        connection.execute(_TABLE.insert(), [_new_row() for _ in range(STORED)])
        connection.exec_driver_sql("ANALYZE invoice")
    engine.dispose()


def audit(database: Database) -> dict[str, int]:
    """Count the inserted rows."""
    return {"rows": database.count("invoice") - STORED}


class Clerk:
    """Each call reads or adds `rows` invoices, in a transaction of its own."""

    def __init__(
        self, database: Database, _number: int, *, rows: int, by_orm: bool, writes: bool
    ) -> None:
        """Make the rows to add beforehand."""
        self._database, self._count, self._by_orm = database, rows, by_orm
        self._engine = _engine(database)
        self._new = [_new_row() for _ in range(rows * writes)]

    def __call__(self) -> None:
        """Do one operation."""
        if self._new:
            self._add()
            self._database.confirmed["rows"] += self._count
        else:
            require(len(self._read()) == self._count, "all rows come")

    def _read(self) -> Any:
        first = random.randint(1, STORED - self._count)
        keys = {"first": first, "last": first + self._count - 1}
        if self._by_orm:
            with Session(self._engine) as session:
                return session.scalars(_OBJECTS, keys).all()
        with self._engine.connect() as connection:
            return connection.execute(_ROWS, keys).all()

    def _add(self) -> None:
        if self._by_orm:
            with Session(self._engine) as session, session.begin():
                session.add_all(Invoice(**row) for row in self._new)
        else:
            with self._engine.begin() as connection:
                connection.execute(_TABLE.insert(), self._new)

    def close(self) -> None:
        """Close the connection."""
        self._engine.dispose()
