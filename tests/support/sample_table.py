"""A table with a column of each type, and its rows, for tests of SQLAlchemy's expressions."""

from __future__ import annotations

import enum
import uuid
from datetime import date, datetime, time, timedelta
from decimal import Decimal

import pytest
import sqlalchemy as sa

Tier = enum.Enum("Tier", "bronze silver gold")
KEY = uuid.UUID(int=2**127 + 0xABC)
#: SQLAlchemy 2.1 warns of `span * 2` and `-span`, whatever the database.
SCALES_INTERVALS = pytest.mark.filterwarnings("ignore:Type object .* does not include operator")

_VALUES = {
    sa.Column("at", sa.DateTime): (
        datetime(2024, 1, 31, 23, 59, 59, 999999),
        datetime(2021, 1, 3, 13),
        datetime(1969, 12, 29),
    ),
    sa.Column("until", sa.DateTime): (
        datetime(2024, 3, 1, 0, 0, 0, 250000),
        datetime(2021, 1, 3, 13),
        None,
    ),
    sa.Column("day", sa.Date): (date(2024, 2, 29), date(2021, 1, 3), date(1969, 12, 29)),
    sa.Column("clock", sa.Time): (time(23, 30), time(9, 0, 0, 500000), time()),
    sa.Column("span", sa.Interval): (timedelta(days=1, hours=2), timedelta(seconds=90.5), None),
    sa.Column("n", sa.Integer): (7, -2, 0),
    sa.Column("price", sa.Numeric(10, 2)): (Decimal("19.99"), Decimal("0.30"), Decimal("-5.25")),
    sa.Column("flag", sa.Boolean): (True, False, None),
    sa.Column("word", sa.String): ("True", " no", "1"),
    sa.Column("stamp", sa.String): ("2024-03-01 13:00", "2024-03-01T01:02:03.5", "2024-03-01"),
    sa.Column("key", sa.Uuid): (KEY, None, None),
    sa.Column("key_text", sa.String): (str(KEY).upper(), None, None),
    sa.Column("tier", sa.Enum(Tier)): (Tier.gold, Tier.bronze, Tier.silver),
    sa.Column("doc", sa.JSON(none_as_null=True)): (
        {"on": True, "list": [1, 2, {"a": False}], "name": "é", "n": 5, "yes": "true"},
        {"on": False, "list": [], "name": None, "n": 6},
        {},
    ),
}
SAMPLE = sa.Table("sample", sa.MetaData(), sa.Column("id", sa.Integer, primary_key=True), *_VALUES)


def fill(connection: sa.Connection) -> None:
    """Create the table with the rows 1 to 3, and a row 4 that has only NULL."""
    SAMPLE.create(connection)
    rows = [
        {"id": at + 1} | {column.name: (*values, None)[at] for column, values in _VALUES.items()}
        for at in range(4)
    ]
    connection.execute(SAMPLE.insert(), rows)
