"""Everyday expressions and queries give the rows that PostgreSQL gives."""

from __future__ import annotations

from datetime import date, datetime, time, timedelta
from decimal import Decimal

import pytest
import sqlalchemy as sa
from sqlalchemy import cast, extract, func

from tests.support.sample_table import SAMPLE, SCALES_INTERVALS, Tier, fill

pytestmark = [pytest.mark.programs, SCALES_INTERVALS]

c = SAMPLE.c
HOUR = timedelta(hours=1)
NOON = datetime(2021, 1, 3, 13)
FIELDS = (
    "year month day hour minute dow isodow doy week isoyear quarter decade century millennium"
    " microseconds YEAR days"
)
UNITS = (
    "microseconds milliseconds second minute hour day week month quarter year decade century"
    " millennium DAY"
)


def times():
    yield from (c.at + HOUR, HOUR + c.at, c.at - c.span, c.until - c.at, c.at - NOON, NOON - c.at)
    yield from (c.day + 1, 1 + c.day, c.day - c.n, c.day - date(2020, 1, 1), c.day + HOUR)
    yield from (c.day + c.clock, c.at - c.day, c.day + 1 + HOUR, c.day + c.n + 2)
    yield from (c.clock + HOUR, c.clock - 10 * HOUR, c.clock - time(8), -c.span, c.span + HOUR)
    yield from (c.span * 2, c.n * HOUR, c.span / 4, c.span * 1.5, c.at + c.n * 2 * HOUR)
    yield from (c.at + (c.until - c.at) / 2, (c.day - date(2020, 1, 1)) * HOUR)
    yield from (func.date(c.until) - func.date(c.at), func.date(c.at) + 1)
    yield func.coalesce(c.until + HOUR, c.at) + HOUR
    yield sa.case((c.n > 0, c.at + HOUR), else_=c.until) - c.at
    yield c.at - func.lag(c.at).over(order_by=c.id)
    yield func.sum(c.span).over(order_by=c.id)
    yield sa.select(func.max(SAMPLE.alias().c.at)).scalar_subquery() - c.at
    for field in FIELDS.split():
        yield extract(field, c.at)
    for field in ("epoch", "day", "hour", "minute", "month", "microseconds"):
        yield cast(extract(field, c.until - c.at), sa.Float)
    yield cast(extract("milliseconds", c.at), sa.Float)
    yield from (extract("hour", c.clock), extract("week", c.day), extract("hour", c.span))
    for unit in UNITS.split():
        yield func.date_trunc(unit, c.at)
    yield func.date_trunc(sa.literal_column("'month'"), c.at + HOUR) + HOUR
    yield from (func.date_trunc(sa.text("'hour'"), c.span), func.date_trunc("minute", c.span))


def casts():
    yield from (cast(c.at, sa.Date), cast(c.at, sa.Time), cast(c.day, sa.DateTime))
    yield from (cast(c.stamp, sa.Date), cast(c.stamp, sa.DateTime), cast(c.at + HOUR, sa.Date))
    yield from (cast(c.clock, sa.Interval), cast(c.span, sa.Time), cast(NOON, sa.DateTime))
    yield from (cast(None, sa.Interval), cast(c.word, sa.Boolean), cast(c.n, sa.Boolean))
    yield from (cast(c.key_text, sa.Uuid), cast(c.key_text, sa.Uuid) == c.key)
    yield from (cast("2024-03-01", sa.Date), cast("2024-03-01 13:00", sa.DateTime))
    yield from (cast({"a": [1]}, sa.JSON), cast(sa.literal('{"a": 1}'), sa.JSON))


def comparisons():
    yield from (c.at == NOON, c.at != NOON, c.at >= NOON, c.at < NOON, c.at == c.until)
    yield from (c.at > date(1969, 12, 29), c.day == datetime(2021, 1, 3), c.day < c.at)
    yield from (c.at.in_([NOON]), c.at.not_in([NOON]), c.at.in_([]), c.at.not_in([]))
    yield from (c.at.not_in([NOON, None]), c.at.in_([date(1969, 12, 29)]))
    yield from (c.at.is_distinct_from(NOON), c.until.is_not_distinct_from(c.at))
    yield from (c.at.between(date(1969, 12, 29), NOON), ~c.at.between(c.day, c.until))
    yield from (c.until - c.at > HOUR, c.span < c.until - c.at, (c.at + HOUR).between(c.at, NOON))
    yield from (c.clock >= time(9), c.clock == time(), c.clock < time(23, 30))
    yield from (sa.tuple_(c.at, c.id) >= (NOON, 2), sa.tuple_(c.at, c.id) == (NOON, 2))
    yield from (c.at < func.now() - HOUR, c.day < func.current_date(), func.date(c.at) < NOON)


def enums():
    yield from (c.tier >= Tier.silver, c.tier < "gold", c.tier.between("silver", "gold"))
    yield from (func.greatest(c.tier, Tier.silver), func.least(c.tier, c.tier))
    yield from (func.max(c.tier).over(order_by=c.id), func.lag(c.tier).over(order_by=c.id) > c.tier)
    yield from (func.rank().over(order_by=c.tier.desc().nulls_last()), c.tier == Tier.gold)
    yield sa.tuple_(c.tier, c.id) > (Tier.silver, 0)


def others():
    yield from (func.greatest(c.n, 1), func.least(c.n, None, 3), func.greatest(c.at, c.until))
    yield from (func.least(c.day, c.at), func.greatest(c.price, 0), func.greatest(c.word))
    yield func.greatest(c.span, c.until - c.at) + HOUR
    yield func.bool_or(c.flag).over(order_by=c.id.desc())
    yield from (c.n.bitwise_xor(2), c.price % 1, c.price % Decimal("0.1"), c.n % 3)
    yield from (c.word.regexp_match("^t", flags="i"), ~c.word.regexp_match("^t", flags="i"))
    yield from (c.doc["on"], c.doc["on"].as_string(), c.doc["on"].as_boolean(), c.doc["list"][-1])
    yield from (c.doc["yes"].as_boolean(), c.doc["n"].as_string(), c.doc["name"].as_string())
    yield from (c.doc[("list", -1, "a")], c.doc["list"][-3].as_integer(), c.doc["list"][-9])
    yield from (c.doc["name"].is_(None), c.doc["list"][2]["a"].as_string() == "false")
    yield from ((c.n + 1).concat("x"), c.word.concat(c.n * 2))


def queries():
    for expressions in (times, casts, comparisons, enums, others):
        for each in expressions():
            yield sa.select(each).select_from(SAMPLE).order_by(c.id)

    yield sa.select(func.sum(c.span), func.avg(c.until - c.at), func.max(c.until - c.at))
    yield sa.select(func.avg(c.clock), func.sum(c.clock))
    yield sa.select(func.sum(c.span.distinct()).filter(c.n > 0), func.sum(c.span) / func.count())
    yield sa.select(func.bool_and(c.flag), func.bool_or(c.flag), func.every(c.n > -5))
    yield sa.select(func.bool_and(c.flag).filter(c.id > 2), func.min(c.tier), func.max(c.tier))
    yield sa.select(c.id).group_by(c.id).having(func.bool_or(c.flag))
    month = func.date_trunc(sa.literal_column("'month'"), c.at).label("month")
    yield sa.select(month, func.count()).where(c.id < 4).group_by(month).order_by(month)
    inner = sa.select(month, (c.until - c.at).label("length")).subquery()
    yield sa.select(inner).where(inner.c.length > HOUR, inner.c.month >= date(2024, 1, 1))

    ranked = sa.select(c.id, c.tier.label("rank")).where(c.id < 4)
    yield from (ranked.order_by(c.tier), ranked.order_by("rank"), ranked.order_by(sa.desc("rank")))
    yield ranked.order_by(ranked.selected_columns.rank.desc()).distinct()
    both = sa.union_all(ranked, ranked)
    yield from (both.order_by("rank").limit(3), both.order_by(both.selected_columns.rank.desc()))
    yield sa.select(both.order_by("rank").limit(2).subquery())

    ids = sa.select(c.id).order_by(c.id)
    yield from (ids.fetch(2), ids.offset(1).fetch(2))
    last = sa.select(c.id).order_by(c.id.desc()).limit(1)
    yield sa.union(ids.limit(2), last).order_by("id")
    yield sa.except_(sa.union(ids.fetch(3), last), sa.intersect(ids, last)).order_by("id").fetch(2)
    yield ids.where(c.id.in_(sa.union_all(ids.limit(1), last)))
    yield sa.select(sa.union_all(ids.limit(1), last).cte()).order_by("id")

    columns = sa.column("id", sa.Integer), sa.column("order", sa.Date)
    rows = sa.values(*columns, name="given").data([(1, date(2024, 1, 1)), (3, None)])
    yield sa.select(rows, c.day - rows.c.order).join(SAMPLE, c.id == rows.c.id).order_by(c.id)
    yield sa.select(rows.cte("listed"))


def answer(connection, query):
    """The rows. JSON's `true` is not 1; but SQLAlchemy gives BETWEEN and REGEXP no type."""
    is_json = isinstance(query.selected_columns[0].type, sa.JSON)
    return [repr(row) if is_json else row for row in connection.execute(query)]


@pytest.mark.parametrize("spelling", ["at", "replace(at, '.000000', '')"])
def test_queries_give_the_same_rows(sample, postgres, spelling):
    fill(postgres)
    sample.exec_driver_sql(f"UPDATE sample SET at = {spelling}")
    wrong = []
    for query in queries():
        expected = answer(postgres, query)
        try:
            found = answer(sample, query)
        except sa.exc.SQLAlchemyError as error:
            found = error
        if found != expected:
            wrong.append(f"{query.compile(postgres)}\n  is {found}\n  and not {expected}")
    assert not wrong, "\n".join(wrong)
