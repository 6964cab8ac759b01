"""Each row of the manual's table of differences holds, on a member and on PostgreSQL."""

from __future__ import annotations

import re
from datetime import date, datetime, timedelta
from decimal import Decimal
from pathlib import Path

import pytest
import sqlalchemy as sa
from sqlalchemy import cast, extract, func, literal

from tests.support.postgres import running_postgres
from tests.support.sample_table import KEY, SAMPLE, fill

pytestmark = pytest.mark.programs

PAGE = Path(__file__).resolve().parents[2] / "docs" / "topics" / "coming-from-postgresql.md"
c = SAMPLE.c
ERROR = "an error"
NOON = datetime(2021, 1, 3, 13)
#: The table as a model with a partial index declares it.
INDEXED = SAMPLE.to_metadata(sa.MetaData())
sa.Index("present", INDEXED.c.n, sqlite_where=INDEXED.c.at == NOON)
LITERAL_KEY = sa.bindparam("key", "on", sa.JSON.JSONStrIndexType, literal_execute=True)


def first(*expressions):
    return [sa.select(*expressions).where(c.id == 1)]


def stored(text):
    """Give row 1 a time as another writer spells it."""
    return sa.text(f"UPDATE sample SET at = '{text}' WHERE id = 1")


#: By the subject of each row: statements, the last one's first row here, and on PostgreSQL.
ROWS = {
    "a `Numeric` that plain SQL or 0.7.0 has left inexact": (
        [
            sa.text("UPDATE sample SET price = price - 19.69 WHERE id = 1"),
            sa.select(func.count(c.price.distinct())),
        ],
        (3,),
        (2,),
    ),
    "decimals in `text()` and `CreateView`; `%`, CAST and most functions in a schema": (
        [sa.text("SELECT price - 0.10 < 0.20 FROM sample WHERE id = 2")],
        (True,),
        (False,),
    ),
    "`power()`, `sqrt()` and other functions of decimals": (
        first(func.power(c.price, 2)),
        (19.99**2,),
        (Decimal("399.6001"),),
    ),
    "a quotient of decimals": (
        first(c.price / 3),
        (Decimal("6.663333333333333"),),
        (Decimal("6.6633333333333333"),),
    ),
    "a float or a quotient in a `Numeric` without a scale; `n / 3` of integers": (
        first(c.n / 3),
        (Decimal("2.3333333333"),),
        (Decimal("2.3333333333333333"),),
    ),
    "a computed decimal of more than 15 digits": (
        first(func.max(c.price + 10**16)),
        (10**16 + 20,),
        (10**16 + Decimal("19.99"),),
    ),
    "a product with a parameter, or a quotient, in a UNION that begins with a column": (
        [sa.union(*first(c.price), *first(c.price * Decimal("0.1"))).order_by("price")],
        (Decimal("2.00"),),
        (Decimal("1.999"),),
    ),
    "`Numeric(10)`, and a cast to it": (
        first(cast(c.price, sa.Numeric(10))),
        (Decimal("19.99"),),
        (20,),
    ),
    '`n * bindparam("x")` of an `Integer`, if `x` is a float': (
        [SAMPLE.update().values(n=c.id * sa.bindparam("x", 2.7, sa.Integer)), *first(c.n)],
        (2.7,),
        (3,),
    ),
    "a cast of a `Float`, or of a quotient of integers, to `Integer`": (
        first(cast(c.n / 4, sa.Integer)),
        (1,),
        (2,),
    ),
    "`round()` of a `Float`": (first(func.round(cast(2.5, sa.Float))), (3,), (2,)),
    "division by zero": (first(c.n / 0), (None,), ERROR),
    "`random()`": (first(func.abs(func.random()) > 1), (True,), (False,)),
    "`now()`": (
        first(func.length(cast(func.now(), sa.String)) == len("2024-01-01 00:00:00")),
        (True,),
        (False,),
    ),
    "`extract()` of `second`, and of a stored value's `epoch`": (
        first(extract("second", c.at), extract("epoch", c.at)),
        (59, 1706745599),
        (Decimal("59.999999"), Decimal("1706745599.999999")),
    ),
    "the days of an interval": (
        first(extract("day", c.n * timedelta(hours=4))),
        (1,),
        (0,),
    ),
    "`func.date(at)`, `lag(at)`": (
        [sa.select(func.date(c.day), func.lag(c.day).over(order_by=c.id)).order_by(c.id).offset(1)],
        ("2021-01-03", "2024-02-29"),
        (date(2021, 1, 3), date(2024, 2, 29)),
    ),
    "one time with and without `.000000`": (
        [stored(NOON), sa.select(func.count(c.at.distinct()))],
        (3,),
        (2,),
    ),
    "a comparison that a partial index repeats": (
        [stored(NOON), sa.select(func.count()).where(INDEXED.c.at == NOON)],
        (1,),
        (2,),
    ),
    "a time that another program stored with `T`, an offset or as a number": (
        [stored("2021-01-03T12:00"), *first(c.at < NOON, c.at + timedelta() < NOON)],
        (False, True),
        (True, True),
    ),
    "a time beside a text": (first(c.at > sa.text("'2024-01-31T12:00'")), (False,), (True,)),
    "a difference of times beside a number, as in `ended - began > 60`": (
        first(c.until - c.at > 60),
        (False,),
        ERROR,
    ),
    "a cast to text": (
        first(cast(c.flag, sa.String), cast(c.key, sa.String)),
        ("1", KEY.hex),
        ("true", str(KEY)),
    ),
    "`as_string()` of a JSON Boolean, in a CHECK, a computed column or with a literal key": (
        first(cast(c.doc[LITERAL_KEY].as_string(), sa.String)),
        ("1",),
        ("true",),
    ),
    "a text that is no label of an `Enum`": (first(c.tier > "tin"), (None,), ERROR),
    "`like()`": (first(c.word.like("true")), (True,), (False,)),
    "`lower()`, `upper()`, and `ilike()` in a schema": (first(func.lower("Ä")), ("Ä",), ("ä",)),
    "a backslash in a LIKE pattern": (first(literal("%").like("\\%")), (False,), (True,)),
    "`order_by()`": ([sa.select(c.n).order_by(c.n)], (None,), (-2,)),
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
