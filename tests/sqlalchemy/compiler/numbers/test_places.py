"""Casts and writes round as on PostgreSQL, and results have its places."""

from __future__ import annotations

from decimal import Decimal

import pytest
import sqlalchemy as sa
from sqlalchemy import func

bills = sa.Table(
    "bills",
    sa.MetaData(),
    sa.Column("net", sa.Numeric(12, 2)),
    sa.Column("rate", sa.Numeric(5, 4)),
    sa.Column("share", sa.Numeric),
    sa.Column("price", sa.Float),
    sa.Column("n", sa.Integer),
)
c = bills.c
TAX = c.net * c.rate


@pytest.fixture
def value(connection):
    bills.create(connection)
    row = {"net": 100, "rate": Decimal("0.081"), "share": Decimal(100) / 3, "price": 19.99, "n": 7}
    connection.execute(bills.insert(), row)
    return lambda each: connection.scalar(sa.select(each).select_from(bills))


@pytest.mark.parametrize(
    ("expression", "text"),
    [
        (func.round(func.avg(c.net), 2), "100.00"),
        (func.round(TAX), "8"),
        (func.round(TAX, -1), "10"),
        (func.round(TAX, sa.literal_column("3")), "8.100"),
        (func.coalesce(func.round(TAX, 2), 0), "8.10"),
        (func.round(TAX, 1) + c.net, "108.10"),
        (sa.select(func.round(TAX, 2).label("tax")).subquery().c.tax.label("x"), "8.10"),
        (func.abs(c.net), "100.00"),
        (func.greatest(c.net, 0), "100.00"),
        (func.nullif(c.net, 0), "100.00"),
        (sa.case((c.n < 0, 0), else_=c.net), "100.00"),
        (func.floor(c.net), "100"),
    ],
)
def test_rounded_and_chosen_decimals_keep_their_places(connection, value, expression, text):
    assert str(connection.scalar(sa.select(expression))) == text


def test_cached_statement_has_the_places_of_each_execution(value):
    found = [str(value(func.round(TAX, places))) for places in (2, 3, 0, 2)]
    assert found == ["8.10", "8.100", "8", "8.10"]


def test_cast_to_an_integer_rounds(value):
    numbers = c.price * 100, c.n / 2, c.n - 4.5, c.net / 8
    assert [value(sa.cast(each, sa.Integer)) for each in numbers] == [1999, 4, 2, 13]


@pytest.mark.parametrize(("operator", "expected"), [("__mul__", 8), ("__add__", 8)])
def test_parameter_stores_no_fraction_in_an_integer(connection, value, operator, expected):
    update = bills.update().values(n=getattr(c.n, operator)(sa.bindparam("x")))
    connection.execute(update, {"x": 1.1})
    assert repr(value(c.n)) == repr(expected)
    connection.execute(update, {"x": 2**59 + 1})
    assert value(c.n) == getattr(expected, operator)(2**59 + 1)


def test_a_third_can_be_stored_without_a_scale(value):
    assert value(c.share) == Decimal("33.3333333333")


def test_random_is_from_0_to_1(connection):
    numbers = {connection.scalar(sa.select(func.random())) for _ in range(20)}
    assert len(numbers) == 20
    assert all(0 <= each < 1 for each in numbers)


def test_parameter_is_rounded_wherever_it_becomes_an_integer(connection, value):
    product = c.n * sa.bindparam("x", 0.1)
    assert value(sa.cast(2.7, sa.Integer)) == 3
    assert value(sa.cast(product, sa.Integer)) == 1
    connection.execute(bills.update().values(n=func.coalesce(product, 0)))
    assert repr(value(c.n)) == "1"


def test_computed_column_has_each_cent(connection):
    price = sa.Column("price", sa.Numeric(8, 2))
    cents = sa.Column("cents", sa.Integer, sa.Computed(sa.cast(price * 100, sa.Integer)))
    t = sa.Table("t", sa.MetaData(), price, cents)
    t.create(connection)
    connection.execute(t.insert(), [{"price": Decimal(each) / 100} for each in range(-99, 2000)])
    assert connection.scalars(sa.select(cents)).all() == [*range(-99, 2000)]


@pytest.mark.parametrize(
    "make",
    [
        lambda random: sa.select(func.abs(random) % 10),
        lambda random: bills.insert().values(n=random),
        lambda random: sa.schema.CreateTable(
            sa.Table("t", sa.MetaData(), sa.Column("n", sa.Integer, server_default=random))
        ),
    ],
)
def test_random_is_refused_in_the_place_of_an_integer(connection, value, make):
    with pytest.raises(sa.exc.CompileError, match="literal_column"):
        connection.execute(make(func.random()))
    connection.execute(make(sa.literal_column("random()"))).close()
