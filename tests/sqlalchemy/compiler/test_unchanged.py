"""What SQLite's dialect gets right keeps its SQL, so that existing indexes and plans stay."""

from __future__ import annotations

from datetime import date, datetime, timedelta

import pytest
import sqlalchemy as sa
from sqlalchemy import cast, extract, func
from sqlalchemy.dialects import sqlite

from sqlalchemy_dqlite import DqliteDialect, SqliteDqliteDialect, insert
from tests.support.sample_table import SAMPLE

pytestmark = pytest.mark.oldest

c = SAMPLE.c
NOON = datetime(2024, 3, 1, 12)
OTHER = SAMPLE.alias("other")
WEIGHT = sa.column("weight", sa.Float)
ALPHABETICAL = sa.column("state", sa.Enum("a", "b"))
NOT_NATIVE = sa.column("state", sa.Enum("b", "a", native_enum=False))
FOR_ALL = [
    sa.select(SAMPLE).where(c.id == 1, c.word.in_(["a"]), c.n.between(1, 2)).order_by(c.at.desc()),
    sa.select(c.n + 1, c.n * WEIGHT / 2, c.n % 2, -c.n, cast(c.n, sa.String), func.sum(WEIGHT)),
    sa.select(c.n / c.id, c.n // 2, func.avg(c.n), func.round(c.n / 3), cast(c.word, sa.Integer)),
    sa.select(c.price, func.max(c.price), c.price * WEIGHT).order_by(c.price),
    SAMPLE.insert().values(price=1, n=func.coalesce(c.n, 0) * 2),
    sa.select(extract("year", c.at), extract("epoch", c.span), func.date(c.at), func.max(c.at)),
    sa.select(c.day == date(2024, 3, 1), c.span > timedelta(1), c.at.is_(None)),
    sa.select(c.at + 3600, c.until - c.at > 60, c.tier == "gold"),
    sa.select(c.id).join(OTHER, OTHER.c.at == c.until).limit(1),
    *(sa.select(e > "a", func.max(e)).order_by(e) for e in (ALPHABETICAL, NOT_NATIVE)),
    sa.union(sa.select(c.id), sa.select(c.n)).order_by("id"),
    SAMPLE.update().values(until=c.at, day=func.current_date(), n=c.n + 1),
    insert(SAMPLE).values(at=NOON).on_conflict_do_update(["id"], set_={"at": c.until}),
]
FOR_SQLITE = [
    insert(SAMPLE).values(at=func.now()).on_conflict_do_update(["id"], set_={"at": func.now()}),
    sa.select(cast(WEIGHT, sa.Integer), c.at > "2024", c.word.like("a"), func.lower(c.word)),
    sa.select(c.at == NOON, c.at.in_([NOON]), c.at < c.until, c.at < func.now(), c.day - c.day),
    sa.select(c.until - c.at, c.day + 1, func.sum(c.span), extract("week", c.at), c.price % 1),
    sa.select(cast(c.word, sa.Boolean), cast(c.word, sa.JSON), c.doc["on"], func.greatest(1, 2)),
    sa.select(c.tier > "gold", func.max(c.tier)).order_by(c.tier).fetch(1),
    SAMPLE.update().values(day=func.now(), price=c.price * 2, n=c.n * 1.5),
    sa.select(func.sum(c.price), cast(c.price, sa.Integer)).where(c.price > 1, c.price.in_([1])),
]


@pytest.mark.parametrize(
    ("dialect", "statements"),
    [(DqliteDialect, FOR_ALL), (SqliteDqliteDialect, FOR_ALL + FOR_SQLITE)],
)
def test_sql_is_that_of_the_sqlite_dialect(dialect, statements):
    for statement in statements:
        ours, theirs = (
            str(statement.compile(dialect=each())) for each in (dialect, sqlite.dialect)
        )
        assert ours == theirs
