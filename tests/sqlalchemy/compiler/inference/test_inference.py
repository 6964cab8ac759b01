"""A column of a UNION has the type that holds the values of all its parts."""

from __future__ import annotations

from datetime import datetime, timedelta
from decimal import Decimal

import pytest
import sqlalchemy as sa
from sqlalchemy import func

from tests.support.sample_table import KEY, SAMPLE

pytestmark = pytest.mark.oldest

c = SAMPLE.c


def union(*values, row=2):
    return sa.union_all(*(sa.select(each.label("value")).where(c.id == row) for each in values))


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ((sa.null(), c.at), [None, datetime(2024, 1, 31, 23, 59, 59, 999999)]),
        ((c.day, c.at), [datetime(2024, 2, 29), datetime(2024, 1, 31, 23, 59, 59, 999999)]),
        ((sa.null(), c.span), [None, timedelta(days=1, hours=2)]),
        ((sa.null(), c.price), [None, Decimal("19.99")]),
        ((c.n, c.price), [Decimal(7), Decimal("19.99")]),
        ((sa.null(), c.key), [None, KEY]),
        ((sa.null(), c.flag), [None, True]),
    ],
)
def test_each_part_is_read_with_the_widest_type(sample, values, expected):
    query = union(*values, row=1)
    for each in query, query.subquery().select(), query.cte().select():
        found = sample.scalars(each).all()
        assert [(type(x), x) for x in found] == [(type(x), x) for x in expected]


@pytest.mark.parametrize("first", [sa.null(), c.day, c.day + timedelta()])
def test_times_of_a_later_part_are_computed_and_compared(sample, first):
    value = union(first, c.at).subquery().c.value
    since = value - sa.literal(datetime(2021, 1, 3))
    assert sample.scalar(sa.select(func.max(since))) == timedelta(hours=13)
    assert sample.scalar(sa.select(func.count()).where(since > timedelta(hours=12))) == 1
    assert sample.scalar(sa.select(func.count()).where(value == datetime(2021, 1, 3, 13))) == 1


def test_an_enum_of_a_later_part_keeps_its_order(sample):
    rows = sa.union_all(sa.select(sa.null().label("tier")), sa.select(c.tier)).subquery()
    query = sa.select(rows).where(rows.c.tier.is_not(None)).order_by(rows.c.tier)
    assert sample.scalars(query).all() == ["bronze", "silver", "gold"]


@pytest.mark.parametrize("first", [sa.null(), c.day])
def test_the_latest_time_of_a_union_is_a_time(sample, first):
    latest = func.max(union(first, c.at).subquery().c.value)
    assert sample.scalar(sa.select(latest)) == datetime(2021, 1, 3, 13)


def test_a_row_of_totals_keeps_its_text(sample):
    query = union(func.date(c.at), sa.literal("total"))
    assert sample.scalars(query).all() == ["2021-01-03", "total"]


def test_the_decorator_of_the_first_part_reads_all_parts(sample):
    class Cents(sa.TypeDecorator):
        impl, cache_ok = sa.Integer, True

        def process_result_value(self, value, dialect):
            return value / 100

    query = union(sa.type_coerce(c.n, Cents), sa.literal(50.0), row=1)
    assert sample.scalars(query).all() == [0.07, 0.5]


def test_indexed_amounts_are_searched_for_those_of_a_subquery(connection, plan):
    amounts = [sa.Column(name, sa.Numeric(10, 2), index=name == "due") for name in ("due", "paid")]
    t = sa.Table("t", sa.MetaData(), *amounts)
    sa.Index("open", t.c.paid, sqlite_where=t.c.due > 0)
    t.create(connection)
    connection.execute(sa.text("INSERT INTO t VALUES (0.1 + 0.2, 0.3), (1, 2)"))
    query = sa.select(t.c.paid).where(t.c.due.in_(sa.select(t.alias().c.paid)))
    assert connection.scalars(query).all() == [Decimal("0.30")]
    assert "SEARCH t USING INDEX ix_t_due" in plan(query)
    assert connection.scalars(sa.select(t.c.paid).where(t.c.due > Decimal(1) / 3 * 3)).all() == [2]
