"""Sums and differences of times, in queries and writes."""

from __future__ import annotations

from datetime import UTC, date, datetime, time, timedelta

import pytest
import sqlalchemy as sa
from sqlalchemy import func, orm
from sqlalchemy.dialects import sqlite

from tests.support.sample_table import SAMPLE, SCALES_INTERVALS

pytestmark = pytest.mark.oldest

c = SAMPLE.c
HOUR = timedelta(hours=1)
ALL_SCHEMES = pytest.mark.parametrize("scheme", ["dqlite", "dqlite+aio", "sqlite+dqlite"])


def of_row(connection, expression, key=1):
    return connection.scalar(sa.select(expression).where(c.id == key))


@ALL_SCHEMES
def test_cleanup_deletes_only_expired_rows(sample):
    recently = datetime.now(UTC).replace(tzinfo=None) - timedelta(minutes=5)
    sample.execute(SAMPLE.update().where(c.id == 1).values(at=recently))
    assert sample.scalars(sa.select(c.id).where(c.at > func.now() - HOUR)).all() == [1]
    sample.execute(SAMPLE.delete().where(c.at + timedelta(days=30) < func.now()))
    assert sample.scalars(sa.select(c.id)).all() == [1, 4]


@ALL_SCHEMES
def test_update_extends_a_time(sample):
    month = timedelta(days=30)
    sample.execute(SAMPLE.update().values(at=c.at + month, day=c.day + month, clock=c.clock + HOUR))
    found = sample.execute(sa.select(c.at, c.day, c.clock).where(c.id == 1)).one()
    assert found == (datetime(2024, 3, 1, 23, 59, 59, 999999), date(2024, 3, 30), time(0, 30))


@SCALES_INTERVALS
def test_operators_give_values_of_the_right_type(sample):
    expected = {
        c.day + 1: date(2024, 3, 1),
        c.day - date(2024, 1, 1): 59,
        c.day + func.abs(c.n) - sa.literal_column("2"): date(2024, 3, 5),
        func.date(c.until) - func.date(c.at): 30,
        c.day + c.clock: datetime(2024, 2, 29, 23, 30),
        c.until - c.at: timedelta(days=29, microseconds=250001),
        c.n * HOUR: 7 * HOUR,
        c.span / 4: timedelta(hours=6.5),
        -c.span: -26 * HOUR,
    }
    assert [of_row(sample, each) for each in expected] == list(expected.values())


def test_intervals_have_sums_and_averages(sample):
    query = sa.select(func.sum(c.span), func.avg(c.span), func.avg(c.span).filter(c.id > 3))
    total = timedelta(hours=26, seconds=90.5)
    assert sample.execute(query).one() == (total, total / 2, None)


@pytest.mark.parametrize(
    "stored",
    ["2024-03-01T13:00:00Z", "2024-03-01 15:00:00.000+02:00", "2024-03-01 13:00", 1709298000],
)
def test_arithmetic_reads_the_spellings_of_other_programs(sample, stored):
    sample.exec_driver_sql("UPDATE sample SET at = ?", (stored,))
    assert of_row(sample, c.at + HOUR) == datetime(2024, 3, 1, 14)


@pytest.mark.parametrize("stored", ["2024-03-01 13:00:00+02", "soon", 1709298000000])
def test_unreadable_time_is_an_error_and_not_null(sample, stored):
    sample.exec_driver_sql("UPDATE sample SET at = ? WHERE id = 2", (stored,))
    for value in (c.at + HOUR, func.date_trunc("day", c.at), sa.cast(c.at, sa.Date)):
        with pytest.raises(sa.exc.DataError, match=r"as a time \(hint: store"):
            sample.execute(SAMPLE.update().values(at=value))
    assert sample.exec_driver_sql("SELECT at FROM sample WHERE id = 2").scalar() == stored


def test_time_after_the_year_9999_can_be_compared_but_not_stored(sample):
    sample.execute(SAMPLE.update().values(at=datetime.max))
    assert of_row(sample, c.at + HOUR > func.now())
    with pytest.raises(sa.exc.DataError, match="after the year 9999"):
        sample.execute(SAMPLE.update().values(at=c.at + HOUR))


@ALL_SCHEMES
def test_interval_may_be_a_cast(sample):
    assert of_row(sample, c.at + sa.cast(HOUR, sa.Interval), 2) == datetime(2021, 1, 3, 14)


def test_difference_beside_a_number_keeps_unix_seconds(sample):
    sample.exec_driver_sql("UPDATE sample SET at = 1709290800, until = 1709290890")
    length = c.until - c.at
    expected = {
        length > 60: True,
        length.between(91, 100): False,
        sa.cast(length, sa.Integer): 90,
        sa.type_coerce(length, sa.Integer): 90,
        func.abs(length): 90,
        func.coalesce(length, 0) > 100: False,
        sa.case((c.at + HOUR < c.until, 0), else_=length) > 60: True,
        c.at + 3600 > 1709294399: True,
    }
    assert [of_row(sample, each) for each in expected] == list(expected.values())
    sample.execute(SAMPLE.update().values(n=length))
    assert of_row(sample, c.n) == 90


def test_interval_of_a_subquery_is_refused_as_a_number(sample):
    inner = sa.select((c.until - c.at).label("length")).subquery()
    with pytest.raises(sa.exc.CompileError, match="compare it with a timedelta"):
        sample.execute(sa.select(inner).where(inner.c.length > 60))


def test_time_in_a_format_of_its_own_is_refused(connection):
    at = sa.column("at", sqlite.DATETIME(truncate_microseconds=True))
    for expression in (at + HOUR, at - at > HOUR):
        with pytest.raises(sa.exc.CompileError, match="SQLAlchemy's own format"):
            connection.execute(sa.select(expression))


def test_expression_of_a_class_body_gets_its_type(connection):
    class Base(orm.DeclarativeBase):
        pass

    class Slot(Base):
        __tablename__ = "slot"
        id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
        begins: orm.Mapped[datetime] = orm.mapped_column()
        length: orm.Mapped[timedelta] = orm.mapped_column()
        ends = orm.column_property(begins + length)
        reminder = orm.column_property(begins + HOUR)

    Base.metadata.create_all(connection)
    with orm.Session(connection) as session:
        session.add(Slot(begins=datetime(2024, 3, 1), length=2 * HOUR))
        slot = session.scalars(sa.select(Slot).where(Slot.ends > datetime(2024, 3, 1, 1))).one()
        assert (slot.ends, slot.reminder) == (datetime(2024, 3, 1, 2), datetime(2024, 3, 1, 1))


def test_computed_time_is_aware_if_its_column_is(make_engine):
    at = sa.literal(datetime(2024, 3, 5, tzinfo=UTC), sa.DateTime(timezone=True))
    with make_engine("&timezone=utc").connect() as connection:
        found = connection.execute(sa.select(at + HOUR, func.date_trunc("month", at))).one()
    assert found == (
        datetime(2024, 3, 5, 1, tzinfo=UTC),
        datetime(2024, 3, 1, tzinfo=UTC),
    )


def test_nested_computations_grow_in_step_with_their_depth(connection):
    def size(depth):
        expression = c.at
        for _ in range(depth):
            expression = func.coalesce(expression + HOUR, c.until)
        return len(str((expression + HOUR).compile(connection)))

    assert size(8) < 3 * size(4)
