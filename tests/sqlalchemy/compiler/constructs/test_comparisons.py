"""Times are compared by their values, and their indexes are still searched."""

from __future__ import annotations

import operator
import warnings
from datetime import date, datetime, time, timedelta
from decimal import Decimal

import pytest
import sqlalchemy as sa
from sqlalchemy import func

from sqlalchemy_dqlite import insert
from tests.support.sample_table import SAMPLE

pytestmark = pytest.mark.oldest

c = SAMPLE.c
IDS = sa.select(c.id)
MIDNIGHT = datetime(2024, 3, 10)
END = datetime(9999, 12, 31)
SIGNS = operator.lt, operator.le, operator.eq, operator.ne, operator.ge, operator.gt


@pytest.mark.parametrize("ending", ["", " 00:00:00", " 00:00:00.000", " 00:00:00.000000"])
def test_each_spelling_compares_like_its_value(sample, ending):
    sample.exec_driver_sql("UPDATE sample SET at = ?", (f"2024-03-10{ending}",))
    for bound in (MIDNIGHT + timedelta(microseconds=n) for n in (-1, 0, 1)):
        sample.execute(SAMPLE.update().values(until=bound))
        for other in (bound, c.until):
            query = sa.select(*(sign(c.at, other) for sign in SIGNS), c.at.is_distinct_from(other))
            expected = (*(sign(MIDNIGHT, bound) for sign in SIGNS), bound != MIDNIGHT)
            assert sample.execute(query).first() == expected
        query = sa.select(
            c.at.in_([END, bound]), c.at.between(bound, bound), c.at == date(2024, 3, 10)
        )
        assert sample.execute(query).first() == (bound == MIDNIGHT, bound == MIDNIGHT, True)


def test_time_of_day_without_a_fraction_is_found(sample):
    sample.exec_driver_sql("UPDATE sample SET clock = '10:00:00' WHERE id = 2")
    assert sample.scalars(IDS.where(c.clock == time(10))).all() == [2]
    assert sample.scalars(IDS.where(c.clock >= time(10))).all() == [1, 2]


@pytest.mark.parametrize("is_named", [False, True])
def test_cached_list_of_times_may_be_empty(sample, is_named):
    noon = datetime(2021, 1, 3, 13)
    for values, found in ([noon], [2]), ([], []), ([END, noon], [2]):
        items = sa.bindparam("times", expanding=True) if is_named else values
        assert sample.scalars(IDS.where(c.at.in_(items)), {"times": values}).all() == found
        if not is_named:
            text = IDS.where(c.at.in_(values)).compile(
                sample, compile_kwargs={"literal_binds": True}
            )
            assert sample.exec_driver_sql(str(text)).scalars().all() == found
    assert sample.scalars(IDS.where(c.at.not_in([]))).all() == [1, 2, 3, 4]


@pytest.mark.parametrize(("is_after", "order"), [(operator.gt, sa.asc), (operator.lt, sa.desc)])
def test_pages_show_each_row_of_one_second_once(sample, is_after, order):
    sample.execute(SAMPLE.update().values(at=func.now()))
    query = sa.select(c.at, c.id).order_by(order(c.at), order(c.id)).limit(1)
    seen = [sample.execute(query).one()]
    for _ in range(4):
        seen += sample.execute(query.where(is_after(sa.tuple_(c.at, c.id), tuple(seen[-1]))))
    assert [row.id for row in seen] == sorted([1, 2, 3, 4], reverse=order is sa.desc)


@pytest.mark.parametrize("stored", ["2024-03-01T13:00:00Z", "2024-03-01 13:00:00.123", 1709298000])
def test_stored_time_equals_itself(sample, stored):
    sample.exec_driver_sql("UPDATE sample SET at = ? WHERE id = 1", (stored,))
    same = sa.select(SAMPLE.alias().c.at).limit(1).scalar_subquery()
    assert sample.scalars(IDS.where(c.at == same)).all() == [1]


def test_comparisons_search_an_index(sample, plan):
    sample.exec_driver_sql("CREATE INDEX pages ON sample (n, at, word)")
    sample.exec_driver_sql("CREATE INDEX changed ON sample (word) WHERE until > at")
    sample.exec_driver_sql("CREATE INDEX days ON sample (day)")
    of_shop, other = IDS.where(c.n == 1), SAMPLE.alias("other")
    expected = {
        of_shop.where(c.at < func.now() - timedelta(days=1)): "(n=? AND at<?)",
        of_shop.where(c.at.between(MIDNIGHT, END)): "(n=? AND at>? AND at<?)",
        of_shop.where(c.at == END, c.word == "a"): "(n=? AND at=? AND word=?)",
        of_shop.where(c.at.in_([END, MIDNIGHT])): "(n=? AND at=?)",
        IDS.where(sa.tuple_(c.n, c.at, c.word) > (1, END, "a")): "((n,at,word)>(?,?,?))",
        IDS.where(c.day.is_not_distinct_from(END)): "(day=?)",
        IDS.where(c.word == "a", c.until > c.at): "INDEX changed",
        IDS.join(other, other.c.until == func.coalesce(c.until, c.at)): "AUTOMATIC",
    }
    for query, wanted in expected.items():
        assert wanted in plan(query)


def test_join_of_buckets_gets_an_automatic_index(sample, plan):
    a, b = (
        sa.select(hour, func.count()).group_by(hour).subquery()
        for hour in (func.date_trunc("hour", at).label("hour") for at in (c.at, c.until))
    )
    assert "AUTOMATIC" in plan(sa.select(a, b).outerjoin_from(a, b, a.c.hour == b.c.hour))


def test_subquery_of_dates_has_their_midnights(sample):
    other = SAMPLE.alias()
    assert sample.scalars(IDS.where(c.at.in_(sa.select(other.c.day)))).all() == [3]
    midnights = sa.select(func.date_trunc("day", other.c.at))
    assert sample.scalars(IDS.where(c.day.in_(midnights))).all() == [2, 3]


def test_upsert_repeats_the_words_of_a_partial_index(connection):
    table = SAMPLE.to_metadata(sa.MetaData())
    is_present = table.c.until == END
    sa.Index("present", table.c.n, unique=True, sqlite_where=is_present)
    table.create(connection)

    new = insert(table).values(n=1, until=END)
    for _ in range(2):
        connection.execute(new.on_conflict_do_nothing([table.c.n], is_present))
    assert connection.scalar(sa.select(func.count()).select_from(table)) == 1


@pytest.mark.parametrize("name", ["lt", "le", "gt", "ge", "eq", "ne", "between", "in_"])
@pytest.mark.parametrize(
    ("column", "stored", "bounds"),
    [
        (
            "price",
            [0.1 + 0.2, 0.3, 0.7 - 0.4, 0.304, 0.3051, 0.296, 1, 0],
            [Decimal(each) for each in ("0.30", "0.307", "0.304", "0.297", "0")],
        ),
        (
            "at",
            ["2024-03-10", "2024-03-10 00:00:00", "2024-03-10 00:00:00.000000", "2024-03-11"],
            [MIDNIGHT, MIDNIGHT + timedelta(days=1), MIDNIGHT.date()],
        ),
    ],
)
def test_no_partial_index_changes_an_answer(connection, plan, name, column, stored, bounds):
    def condition(table, bound):
        value = table.c[column]
        if name in ("between", "in_"):
            return value.in_([bound]) if name == "in_" else value.between(bound, bound)
        return getattr(operator, name)(value, bound)

    plain, indexed = (SAMPLE.to_metadata(sa.MetaData(), name=each) for each in "ab")
    sa.Index("partial", indexed.c.n, sqlite_where=condition(indexed, bounds[0]))
    for table in plain, indexed:
        table.create(connection)
        insert_rows = f"INSERT INTO {table.name} (n, {column}) VALUES (1, ?)"
        connection.exec_driver_sql(insert_rows, [(each,) for each in stored])

    def query(table, bound):
        return sa.select(table.c.id).where(table.c.n == 1, condition(table, bound))

    for bound in bounds:
        expected = connection.scalars(query(plain, bound)).all()
        assert connection.scalars(query(indexed, bound)).all() == expected, bound
    assert ("INDEX partial" in plan(query(indexed, bounds[0]))) >= (name in ("lt", "gt", "ne"))


def test_join_by_times_is_no_cartesian_product(sample):
    other = SAMPLE.alias()
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        assert sample.scalars(IDS.where(c.at == other.c.day + timedelta(hours=13))).all() == [2]
