"""Months, `to_char()` and named time zones."""

from __future__ import annotations

import random
from datetime import UTC, date, datetime, timedelta

import pytest
import sqlalchemy as sa
from sqlalchemy import func
from sqlalchemy.exc import CompileError, DataError

events = sa.Table(
    "events",
    sa.MetaData(),
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("at", sa.DateTime(timezone=True)),
    sa.Column("naive", sa.DateTime),
    sa.Column("day", sa.Date),
    sa.Column("zone", sa.Text),
    sa.Column("n", sa.Integer),
)
c = events.c
MONTH = sa.text("interval '1 month'")
#: Each with some changes of its clock, in UTC. Two of them skip or repeat a midnight.
CHANGES = {
    "Europe/Berlin": ["2024-03-31 01:00", "2024-10-27 01:00", "2140-03-27 01:00"],
    "America/New_York": ["2024-03-10 07:00", "2024-11-03 06:00", "1967-10-29 06:00"],
    "America/Havana": ["2024-03-10 05:00", "2024-11-03 05:00"],
    "Australia/Lord_Howe": ["2024-04-06 15:00", "2024-10-05 15:30"],
    "Asia/Kathmandu": ["1985-12-31 18:30", "2024-01-31 12:00"],
}


@pytest.fixture
def value(connection):
    events.create(connection)
    at = datetime(2024, 1, 31, 23, 30, 0, 250000)
    row = {
        "at": at.replace(tzinfo=UTC),
        "naive": at,
        "day": at.date(),
        "zone": "Asia/Tokyo",
        "n": 2,
    }
    connection.execute(events.insert(), row)
    return lambda expression: connection.scalar(sa.select(expression).select_from(events))


def test_months_stop_at_the_last_day(value):
    assert value(c.day + MONTH) == value(func.make_interval(0, 1) + c.day) == datetime(2024, 2, 29)
    assert value(c.day - c.n * MONTH) == datetime(2023, 11, 30)
    assert value(c.day + func.make_interval(1, 1) + timedelta(1)) == datetime(2025, 3, 1)
    assert value(func.make_interval(0, 0, 0, c.n)) == timedelta(2)
    with pytest.raises(DataError, match="no fixed length"):
        value(c.at - c.naive < func.make_interval(0, 1))


def test_to_char_has_the_patterns_with_digits(value):
    assert value(func.to_char(c.at, 'YY-"Q"Q 100% HH12:MI:SS.MS')) == "24-Q1 100% 11:30:00.250"
    assert value(func.to_char(c.day, sa.literal_column("'YYYY-MM'"))) == "2024-01"
    with pytest.raises(sa.exc.StatementError, match="no pattern 'Mon'"):
        value(func.to_char(c.at, "Mon YYYY"))


def test_zone_turns_an_instant_into_a_clock_and_back(value):
    assert value(func.timezone(c.zone, c.at)) == datetime(2024, 2, 1, 8, 30, 0, 250000)
    assert value(func.timezone("asia/tokyo", c.naive)).hour == 14
    assert value(func.date(func.timezone(c.zone, c.at))) == date(2024, 2, 1)
    assert value(func.date_trunc("day", c.at, c.zone)) == datetime(2024, 1, 31, 15, tzinfo=UTC)
    assert value(func.timezone(c.zone, func.now()) - func.now()) == timedelta(hours=9)
    assert value(func.timezone(sa.null(), c.at)) is None


@pytest.mark.parametrize("zone", ["Mars/Olympus", "../UTC", "localtime", "x" * 100, "+02"])
def test_unknown_zone_is_a_data_error(value, zone):
    with pytest.raises(DataError, match="Europe/Berlin"):
        value(func.timezone(zone, c.at))


def test_only_utc_may_enter_a_schema(connection):
    def create(zone):
        at = sa.Column("at", sa.DateTime(timezone=True))
        local = sa.Column("local", sa.DateTime, sa.Computed(func.timezone(zone, at)))
        sa.Table("t", sa.MetaData(), at, local).create(connection)

    with pytest.raises(CompileError, match="rules may change"):
        create("Europe/Berlin")
    create("UTC")


def reports(zone):
    local, units = func.timezone(zone, c.at), ("minute", "hour", "day", "week", "month", "year")
    yield from (local, func.timezone(zone, c.naive), func.timezone(zone, local), local - c.naive)
    yield from (func.date_trunc(unit, c.at, zone) for unit in (*units, "second", "quarter"))
    yield from (func.date_trunc(unit, local) for unit in units)
    yield from (sa.cast(local, sa.Date), sa.cast(local, sa.Time), sa.extract("hour", local))
    yield from (func.timezone(zone, local + MONTH), local > c.naive, func.timezone(zone, c.day))
    yield func.to_char(local, 'YYYY-MM-DD"T"HH24:MI:SS.US IYYY/IW/ID DDD Q YY HH')
    yield from (c.at + func.make_interval(1, c.n, 1, -c.n, 2, 3, 4.5), c.day - MONTH * c.n)
    yield c.naive - sa.literal_column("interval '1 year -2 months 3 days'") + MONTH + MONTH
    yield c.naive + sa.text("interval '1 mon - 1 day 30 min'")
    yield func.timezone(zone, func.date_trunc("month", c.day))


@pytest.mark.programs
def test_random_reports_around_changes_of_the_clock_are_those_of_postgresql(connection, postgres):
    chance, rows = random.Random(1), []
    for zone, changes in CHANGES.items():
        for change in changes * 40:
            minutes = chance.choice([0, 30, 1]) * chance.randint(-50, 50)
            at = datetime.fromisoformat(change) + timedelta(
                0, 0, chance.choice([0, -1]), 0, minutes
            )
            rows.append({"at": at.replace(tzinfo=UTC), "naive": at, "day": at.date(), "zone": zone})
            rows[-1]["n"] = chance.randint(-14, 14)
    for each in connection, postgres:
        events.create(each)
        each.execute(events.insert(), [*rows, dict.fromkeys(rows[0])])
    for report in (*reports(c.zone), *reports(chance.choice(list(CHANGES)))):
        query = sa.select(c.at, c.zone, report).order_by(c.id)
        assert connection.execute(query).all() == postgres.execute(query).all(), report
