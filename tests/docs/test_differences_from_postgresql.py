"""Each row of the manual's table of differences holds, on a member and on PostgreSQL."""

from __future__ import annotations

import re
from datetime import datetime, timedelta
from decimal import Decimal
from pathlib import Path

import pytest
import sqlalchemy as sa
from sqlalchemy import cast, extract, func, literal
from sqlalchemy.dialects import postgresql

from tests.support.postgres import running_postgres
from tests.support.sample_table import SAMPLE, fill

pytestmark = pytest.mark.programs

PAGE = Path(__file__).resolve().parents[2] / "docs" / "topics" / "coming-from-postgresql.md"
c = SAMPLE.c
ERROR = "an error"
NOON = datetime(2021, 1, 3, 13)
ADDRESS = postgresql.INET().with_variant(sa.String(), "dqlite")
DOCUMENT = postgresql.JSONB().with_variant(sa.JSON(), "dqlite")
NAMES = sa.Table("names", sa.MetaData(), sa.Column("name", sa.Text))


def first(*expressions):
    return [sa.select(*expressions).where(c.id == 1)]


def stored(text):
    """Give row 1 a time as another writer spells it."""
    return sa.text(f"UPDATE sample SET at = '{text}' WHERE id = 1")


TAKES_A_WHILE = (
    "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 100000)"
    " SELECT count(*) FROM n"
)
#: By the sentence of each row: statements, the last one's first row here, and on PostgreSQL.
ROWS = {
    "NULL sorts first.": ([sa.select(c.n).order_by(c.n)], (None,), (-2,)),
    "`now()` is the time of the statement, not of the transaction.": (
        [
            SAMPLE.update().values(at=func.now()),
            sa.text(TAKES_A_WHILE),
            *first(c.at < func.now()),
        ],
        (True,),
        (False,),
    ),
    "A division by zero gives NULL.": (
        [SAMPLE.update().values(n=c.n / 0), *first(c.n)],
        (None,),
        ERROR,
    ),
    "A cast to text gives what is stored.": (first(cast(c.flag, sa.String)), ("1",), ("true",)),
    "Typed SQL and `op()` mean what they mean in SQLite.": (
        [sa.select(sa.text("price - 0.10 < 0.20"), c.price.op("%")(2)).where(c.id == 2)],
        (True, 0),
        (False, Decimal("0.30")),
    ),
    "A function that SQLite has is SQLite's.": (
        first(func.round(1234, -2), func.substr("abc", -2)),
        (1234, "bc"),
        (1200, "abc"),
    ),
    "An index, a CHECK or a computed column knows the case of only A to Z.": (
        [
            sa.schema.CreateTable(NAMES),
            sa.schema.CreateIndex(sa.Index("one", func.lower(NAMES.c.name), unique=True)),
            NAMES.insert().values([("Émile",), ("émile",)]),
            sa.select(func.count(NAMES.c.name)),
        ],
        (2,),
        ERROR,
    ),
    "`extract()` gives whole seconds of a time.": (
        first(extract("second", c.at), extract("epoch", c.at)),
        (59, 1706745599),
        (Decimal("59.999999"), Decimal("1706745599.999999")),
    ),
    "The days of an interval are its length in whole days.": (
        first(extract("day", c.n * timedelta(hours=4))),
        (1,),
        (0,),
    ),
    "DISTINCT and GROUP BY count the order of a document's keys.": (
        [
            sa.select(func.count()).select_from(
                sa.union(
                    *(sa.select(literal(dict.fromkeys(keys, 1), DOCUMENT)) for keys in ("ab", "ba"))
                ).subquery()
            )
        ],
        (2,),
        (1,),
    ),
    "A time from another writer is compared and grouped as it is stored.": (
        [stored("2021-01-03T12:00"), *first(c.at < NOON, c.at + timedelta() < NOON)],
        (False, True),
        (True, True),
    ),
    "An amount that typed SQL has left inexact is grouped and joined as it is stored.": (
        [
            sa.text("UPDATE sample SET price = price - 19.69 WHERE id = 1"),
            sa.select(func.count(c.price.distinct())),
        ],
        (3,),
        (2,),
    ),
    "A quotient, a power, and a very long result keep about 16 digits.": (
        first(c.price / 3, func.power(c.price, 2), func.greatest(c.price + 10**16, 0)),
        (Decimal("6.663333333333333"), 19.99**2, 10**16 + 20),
        (Decimal("6.6633333333333333"), Decimal("399.6001"), 10**16 + Decimal("19.99")),
    ),
    "A variant behaves as the type that stands in for it.": (
        first(cast("10.0.0.1", ADDRESS) < cast("9.0.0.1", ADDRESS)),
        (True,),
        (False,),
    ),
    "`Numeric(10)` keeps a fraction.": (
        first(cast(c.price, sa.Numeric(10))),
        (Decimal("19.99"),),
        (20,),
    ),
}


@pytest.fixture(scope="module")
def postgres():
    with running_postgres() as server:
        with server.connect() as connection:
            connection.exec_driver_sql("CREATE DATABASE sample TEMPLATE template0 LOCALE 'C.UTF-8'")
        yield sa.create_engine(server.url.set(database="sample"), poolclass=sa.NullPool)


def outcome(engine, statements):
    with engine.connect() as connection:
        fill(connection)
        try:
            return [connection.execute(each) for each in statements][-1].first()
        except sa.exc.DBAPIError:
            return ERROR
        finally:
            connection.rollback()


def test_each_row_has_an_example():
    table = PAGE.read_text("utf-8").partition("## What else differs")[2]
    assert re.findall(r"^\| (.+?) \|", table, re.M)[1:] == list(ROWS)


@pytest.mark.parametrize("subject", ROWS)
def test_row_holds(single, database, postgres, subject):
    statements, ours, theirs = ROWS[subject]
    engine = sa.create_engine(f"dqlite://{single.addresses[0]}/{database}", poolclass=sa.NullPool)
    assert (outcome(engine, statements), outcome(postgres, statements)) == (ours, theirs)
