"""Casts, fields of times, functions, enums, JSON and other operators."""

from __future__ import annotations

from datetime import date, datetime, time, timedelta
from decimal import Decimal

import pytest
import sqlalchemy as sa
from sqlalchemy import cast, extract, func

from tests.support.sample_table import KEY, SAMPLE, Tier

pytestmark = pytest.mark.oldest

c = SAMPLE.c
#: The values of the rows 1 and 2.
EXAMPLES = {
    "cast to a date": (cast(c.at, sa.Date), [date(2024, 1, 31), date(2021, 1, 3)]),
    "cast of a text": (cast(c.stamp, sa.Time), [time(13), time(1, 2, 3, 500000)]),
    "cast to a Boolean": (cast(c.word, sa.Boolean), [True, False]),
    "cast to a UUID": (cast(c.key_text, sa.Uuid), [KEY, None]),
    "cast to JSON": (cast({"a": "é"}, sa.JSON), [{"a": "é"}] * 2),
    "cast of a text to JSON": (cast(sa.literal("[1]"), sa.JSON), [[1], [1]]),
    "ISO week": (extract("week", c.at), [5, 53]),
    "quarter": (extract("quarter", c.day), [1, 1]),
    "days of an interval": (extract("day", c.span), [1, 0]),
    "epoch of an interval": (extract("epoch", c.span), [93600, 90]),
    "epoch of a difference": (extract("epoch", c.span + c.span), [187200.0, 181.0]),
    "greatest": (func.greatest(c.n, None, 0), [7, 0]),
    "least": (func.least(c.day, c.until), [datetime(2024, 2, 29), datetime(2021, 1, 3)]),
    "bool_and": (func.bool_and(c.flag).over(order_by=c.id), [True, False]),
    "bool_or": (func.bool_or(c.flag).over(order_by=c.id), [True, True]),
    "cast of a parameter": (c.at > cast("2021-01-03T13:00", sa.DateTime), [True, False]),
    "concatenation": ((c.n + 1).concat("x").concat(c.n * 2), ["8x14", "-1x-4"]),
    "xor": (c.n.bitwise_xor(2), [5, -4]),
    "remainder": (c.price % Decimal("0.1"), [Decimal("0.09"), Decimal("0.00")]),
    "flags of a pattern": (c.word.regexp_match("^t", flags="i"), [1, 0]),
    "Boolean of JSON": (c.doc["on"], [True, False]),
    "Boolean of JSON as a text": (c.doc["on"].as_string(), ["true", "false"]),
    "Boolean of JSON as a number": (cast(c.doc["on"], sa.Integer), [1, 0]),
    "word of JSON as a Boolean": (c.doc["yes"].as_boolean(), [True, None]),
    "text of JSON as a number": (cast({"n": "5"}, sa.JSON)["n"].as_integer(), [5, 5]),
    "negative index": (c.doc["list"][-2], [2, None]),
    "negative index in a path": (c.doc["list", -1, "a"], [False, None]),
    "missing key": (c.doc["yes"].is_(None), [False, True]),
    "enum's order": (c.tier >= "silver", [True, False]),
    "enum's rank": (func.rank().over(order_by=c.tier.desc()), [1, 3]),
}


@pytest.mark.parametrize("name", EXAMPLES)
def test_value_and_its_type(sample, name):
    expression, expected = EXAMPLES[name]
    query = sa.select(expression).select_from(SAMPLE).order_by(c.id).limit(2)
    assert repr(sample.scalars(query).all()) == repr(expected)


def test_cached_date_trunc_takes_each_unit(sample):
    at = sa.literal(datetime(2024, 8, 15, 13, 45, 30, 999999))
    expected = {
        "year": datetime(2024, 1, 1),
        "quarter": datetime(2024, 7, 1),
        "WEEK": datetime(2024, 8, 12),
        "seconds": datetime(2024, 8, 15, 13, 45, 30),
    }
    found = {unit: sample.scalar(sa.select(func.date_trunc(unit, at))) for unit in expected}
    assert found == expected
    with pytest.raises(sa.exc.StatementError, match="no unit 'fortnight': use one of day"):
        sample.scalar(sa.select(func.date_trunc("fortnight", at)))


@pytest.mark.filterwarnings("ignore:Column-expression-level unary distinct")
def test_computed_column_has_its_type_in_each_place(sample):
    month, first = func.date_trunc("month", c.at), datetime(2024, 1, 1)
    query = sa.select(month).where(c.id == 1)
    expected = {
        sa.select(query.subquery()): (first,),
        sa.select(query.scalar_subquery()): (first,),
        sa.select(sa.union(query, query).cte()): (first,),
        query.add_columns(month): (first, first),
        query.with_only_columns(sa.distinct(cast(c.at, sa.Date))): (date(2024, 1, 31),),
        SAMPLE.update().where(c.id == 1).values(n=0).returning(month): (first,),
    }
    assert [sample.execute(each).one() for each in expected] == list(expected.values())


def test_enum_sorts_in_its_declared_order(sample):
    tiers = sa.select(c.tier).where(c.id < 4)
    for query in (tiers.order_by(c.tier), sa.union(tiers, tiers).order_by("tier")):
        assert sample.scalars(query).all() == list(Tier)
    extremes = sa.select(func.min(c.tier), func.max(c.tier))
    assert sample.execute(extremes).one() == (Tier.bronze, Tier.gold)


def test_partial_index_follows_the_order_of_an_enum(connection):
    table = SAMPLE.to_metadata(sa.MetaData())
    is_high = table.c.tier.between("silver", "gold")
    sa.Index("one_high", table.c.n, unique=True, sqlite_where=is_high)
    table.create(connection)
    connection.execute(table.insert(), [{"n": 1, "tier": tier} for tier in ("bronze", "gold")])
    assert connection.scalars(sa.select(table.c.tier).where(is_high)).all() == [Tier.gold]
    with pytest.raises(sa.exc.IntegrityError):
        connection.execute(table.insert(), {"n": 1, "tier": "silver"})


def test_literal_key_of_a_document_searches_its_index(sample, plan):
    name = c.doc[sa.bindparam("key", "name", sa.JSON.JSONIndexType, literal_execute=True)]
    sql = name.as_string().compile(sample, compile_kwargs={"literal_binds": True})
    sample.exec_driver_sql(f"CREATE INDEX names ON sample ({str(sql).replace('sample.', '')})")
    assert "INDEX names" in plan(sa.select(c.id).where(name.as_string() == "é"))


@pytest.mark.parametrize(
    ("expression", "remedy"),
    [
        (cast(c.word, sa.Interval), "as a timedelta"),
        (extract("timezone", c.at), "use one of year"),
        (extract("dow", c.span), "use one of epoch"),
        (func.date_trunc(c.word, c.at), "must be a text"),
        (func.date_trunc("day", c.span, "UTC"), "needs a DateTime"),
        (func.abs(c.until - c.at) < timedelta(1), "compare two intervals"),
        (c.day + func.round(c.n), "give it a type"),
        (cast(c.n, sa.Interval), "as a timedelta"),
        (c.n + timedelta(1), "can be added to a time"),
    ],
)
def test_value_without_a_meaning_is_refused(sample, expression, remedy):
    with pytest.raises(sa.exc.CompileError, match=remedy):
        sample.execute(sa.select(expression))
