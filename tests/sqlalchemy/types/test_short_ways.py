"""Each short way for usual values gives what the long way does, for all values."""

from __future__ import annotations

import enum
import json
import random
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from zoneinfo import ZoneInfo

import pytest
import sqlalchemy as sa
from sqlalchemy.dialects import sqlite

from sqlalchemy_dqlite import DqliteDialect
from sqlalchemy_dqlite.types import decimals
from sqlalchemy_dqlite.types.enums import remembering

DIALECT = DqliteDialect()
SIZES = [(12, 2), (5, 2), (20, 4), (15, 0), (18, 10), (30, 15), (38, 18), (6, -2), (None, None)]
EXAMPLES = 3000


def outcome(function, value):
    """The result with its type and places, or the class of the error."""
    try:
        result = function(value)
    except Exception as error:
        return type(error)
    return repr(float(result)) if isinstance(result, float) else repr(result)


def assert_alike(short, long, values):
    assert not [each for each in values if outcome(short, each) != outcome(long, each)]


def amounts(seed):
    chance = random.Random(str(seed))
    yield from (None, 0, 0.0, -0.0, Decimal("-0.00"), 10**400, True, "1.5", "x")
    yield from (kind(text) for text in ("nan", "inf", "-inf") for kind in (float, Decimal))
    for _ in range(EXAMPLES):
        digits = chance.randrange(1, 22)
        units = chance.choice([chance.randrange(10**digits), 10**digits - 1, 10**digits, 5])
        amount = Decimal(f"{chance.choice('+-')}{units}e-{chance.randrange(min(digits + 3, 19))}")
        yield from (amount, float(amount), float(amount) + 0.1 - 0.1, int(amount))


def reader(type_):
    return type_.dialect_impl(DIALECT).result_processor(DIALECT, None)


@pytest.mark.parametrize(("precision", "scale"), SIZES)
def test_decimals_are_read_alike(precision, scale):
    stored = [each for each in amounts(scale) if not isinstance(each, Decimal)]

    def long(fit, places):
        return lambda value: None if value is None else fit(decimals._decimal(value), places)

    assert_alike(reader(sa.Numeric(precision, scale)), long(decimals._as_stored, scale), stored)
    computed = reader(decimals.ComputedNumeric(scale=scale))
    assert_alike(computed, long(decimals._padded, scale or 0), stored)


@pytest.mark.parametrize(("precision", "scale"), SIZES)
@pytest.mark.parametrize("asdecimal", [True, False])
def test_decimals_are_stored_alike(precision, scale, asdecimal):
    type_ = decimals.ExactNumeric(precision, scale, asdecimal=asdecimal)
    first = type_.bind_processor(DIALECT)
    short = decimals.in_turn(first, decimals.for_column("t.price", type_))

    def long(value):
        return decimals._rounded_for("t.price", type_, first(value))

    def stored(convert):  # a column of numbers makes an integer of a whole float
        return lambda value: None if (n := convert(value)) is None else Decimal(n) + 0

    assert_alike(stored(short), stored(long), amounts(scale))


def times(seed):
    chance = random.Random(seed)
    zones = [None, UTC, timezone(timedelta(0)), timezone(timedelta(hours=-8, seconds=1))]
    zones += [ZoneInfo("UTC"), ZoneInfo("Europe/London")]
    for _ in range(EXAMPLES):
        day = datetime(chance.choice([2, 999, 1970, 2027, 9998]), 1, 1)
        fraction = chance.choice([0, 1, 500_000, chance.randrange(10**6)])
        time = day + timedelta(seconds=chance.randrange(365 * 86400), microseconds=fraction)
        yield time.replace(tzinfo=chance.choice(zones))


def in_utc(time):
    return time.astimezone(UTC) if time.tzinfo else time.replace(tzinfo=UTC)


def test_times_are_stored_alike():
    store = sqlite.DATETIME().bind_processor(DIALECT)
    short = sa.DateTime(timezone=True).dialect_impl(DIALECT).bind_processor(DIALECT)
    assert_alike(lambda time: str(short(time)), lambda time: store(in_utc(time)), times(1))


def test_times_are_read_alike():
    texts = [
        time.isoformat(separator, places)[:length]
        for time in times(2)
        for separator, places, length in [(" ", "auto", None), ("T", "milliseconds", 26)]
    ]
    texts += ["2027-01-01 10:00:00.00000Z", "2027-01-01 10:00:00.0+0200", "x" * 26, "2027-01-01", 7]
    short = reader(sa.DateTime(timezone=True))
    assert_alike(short, lambda text: in_utc(datetime.fromisoformat(text)), texts)


def test_documents_are_read_alike():
    chance = random.Random(3)
    parts = [*'{}[],:"\\ \n1e-.\ufeff', '"a"', "null", "true", "NaN", '{"a": [1.5]}', "\\u00e9"]
    texts = ["".join(chance.choices(parts, k=chance.randrange(5))) for _ in range(EXAMPLES * 3)]
    assert_alike(reader(sa.JSON()), json.loads, [*texts, b"[1]"])


def test_an_engine_keeps_its_own_deserializer():
    dialect = DqliteDialect(json_deserializer=lambda text: json.loads(text, parse_float=Decimal))
    assert sa.JSON().dialect_impl(dialect).result_processor(dialect, None)("[0.1]") == [
        Decimal("0.1")
    ]


@pytest.mark.parametrize("labels", [["new", "paid"], [enum.Enum("State", "new paid")]])
def test_enums_are_read_alike(labels):
    type_ = sa.Enum(*labels).dialect_impl(DIALECT)
    long = reader(type_)
    assert_alike(remembering(type_, long), long, ["new", "paid", "", "gone", None, 1, b"new"] * 2)
