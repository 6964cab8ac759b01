"""Models with each of SQLAlchemy's generic types, and rows with usual, empty and NULL values."""

from __future__ import annotations

import enum
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from uuid import UUID

import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase


class Base(DeclarativeBase):
    """Holds the tables."""


class Size(enum.Enum):
    """PostgreSQL sorts these by position, and SQLite by name."""

    SMALL = 1
    LARGE = 2


class Document(sa.TypeDecorator):
    """An application's own type for JSON."""

    impl = sa.JSON
    cache_ok = True


KEY = UUID("123e4567-e89b-12d3-a456-426614174000")
#: In the hour that Berlin's clocks repeat.
MOMENT = datetime(2024, 10, 27, 2, 30, 0, 250, timezone(timedelta(hours=2)))
MIDNIGHT = datetime.fromisoformat("1970-01-01")
#: For each column: its type, a usual value, and an empty one.
COLUMNS = {
    "big": (sa.BigInteger, 2**63 - 1, 0),
    "flag": (sa.Boolean, True, False),
    "day": (sa.Date, date(2026, 3, 14), date.min),
    "naive": (sa.DateTime, MOMENT.replace(tzinfo=None), MIDNIGHT),
    "aware": (sa.DateTime(timezone=True), MOMENT, MIDNIGHT.replace(tzinfo=UTC)),
    "double": (sa.Double, 0.1 + 0.2, 0.0),
    "size": (sa.Enum(Size), Size.LARGE, Size.SMALL),
    "ratio": (sa.Float, float("inf"), 0.0),
    "number": (sa.Integer, -(2**31), 0),
    "span": (sa.Interval, timedelta(days=-3, microseconds=7), timedelta()),
    "details": (sa.JSON, {"a": [1.5, None, "ä"]}, {}),
    "document": (Document, 10**30, None),
    "content": (sa.LargeBinary, b"\0\xff", b""),
    "price": (sa.Numeric(15, 2), Decimal("1234567890123.45"), Decimal(0)),
    "pickled": (sa.PickleType, {1, 2}, ()),
    "small": (sa.SmallInteger, 32767, 0),
    "code": (sa.String(20), "007", ""),
    "body": (sa.Text, 'a,"b"\r\n\\N', ""),
    "clock": (sa.Time, time(23, 59, 59, 999999), time()),
    "title": (sa.Unicode(20), "Ä \N{TEACUP WITHOUT HANDLE}", ""),
    "story": (sa.UnicodeText, " NULL ", ""),
    "uuid": (sa.Uuid, KEY, UUID(int=0)),
    "uuid_text": (sa.Uuid(as_uuid=False), str(KEY), str(UUID(int=0))),
}
things = sa.Table(
    "things",
    Base.metadata,
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("parent", sa.ForeignKey("things.id")),
    sa.Column("twice", sa.Integer, sa.Computed("id * 2", persisted=True)),
    *(sa.Column(name, kind) for name, (kind, _, _) in COLUMNS.items()),
)
sizes = sa.Table("sizes", Base.metadata, sa.Column("size", sa.Enum(Size), primary_key=True))
keyless = sa.Table("keyless", Base.metadata, sa.Column("Log Line", sa.Text, key="line", default=""))


def fill(connection: sa.Connection) -> None:
    """Create the tables. Thing 1 has the usual values, 2 the empty ones, and 3 only NULL."""
    Base.metadata.create_all(connection)
    usual = {name: value for name, (_, value, _) in COLUMNS.items()}
    empty = {name: value for name, (_, _, value) in COLUMNS.items()}
    connection.execute(things.insert(), {"id": 3})
    connection.execute(things.insert(), {"id": 2, "parent": 2, **empty})
    connection.execute(things.insert(), {"id": 1, "parent": 3, **usual})
    connection.execute(sizes.insert(), [{"size": size} for size in Size])
    connection.execute(keyless.insert(), [{"line": line} for line in ("b", None, "a", "b")])
