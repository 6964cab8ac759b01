"""Random expressions over times mean what they mean on PostgreSQL, wherever they stand.

EXPRESSIONS=5000 sets their number, and SEED the first seed.
"""

from __future__ import annotations

import operator
import os
import random
from datetime import UTC, date, datetime, time, timedelta, timezone

import pytest
import sqlalchemy as sa
from sqlalchemy import cast, extract, func

from tests.support.sample_table import SCALES_INTERVALS

pytestmark = [pytest.mark.programs, SCALES_INTERVALS]

COUNT = int(os.environ.get("EXPRESSIONS", "100"))
FIRST = int(os.environ.get("SEED", "0"))
TYPES = {
    "moment": sa.DateTime,
    "day": sa.Date,
    "clock": sa.Time,
    "span": sa.Interval,
    "count": sa.Integer,
    "truth": sa.Boolean,
}
ORDERS = operator.lt, operator.le, operator.ge, operator.gt
COMPARISONS = (*ORDERS, operator.eq, operator.ne, sa.ColumnElement.is_distinct_from)
CLOCKS = time(), time(13), time(13, 0, 0, 1), time(13, 0, 0, 250000), time(23, 59, 59, 999999)
SPANS = timedelta(), timedelta(1), timedelta(hours=13), timedelta(microseconds=1), timedelta(400)
UNITS = "second", "hour", "day", "week", "month", "quarter", "year"
FIELDS = "quarter", "week", "isodow", "day", "hour", "doy"
#: As SQLAlchemy, CURRENT_TIMESTAMP, `strftime('%f')` and `date()` write a time.
SPELLINGS = (
    lambda at: at.isoformat(" ", "microseconds"),
    lambda at: at.isoformat(" "),
    lambda at: at.isoformat(" ", "microseconds").removesuffix("000"),
    lambda at: at.isoformat(" ").removesuffix(" 00:00:00"),
)
#: These do not sort like their values, so only computations read them.
FOREIGN_SPELLINGS = (
    lambda at: at.isoformat(),
    lambda at: f"{at.isoformat()}Z",
    lambda at: at.replace(tzinfo=UTC).astimezone(timezone(timedelta(hours=-5))).isoformat(),
    lambda at: at.isoformat() if at.microsecond else int(at.replace(tzinfo=UTC).timestamp()),
)


def new_table(name="sample", *extra, **types):
    columns = [sa.Column(f"{k}{n}", types.get(k, TYPES[k])) for k in TYPES for n in (0, 1)]
    key = sa.Column("id", sa.Integer, primary_key=True, autoincrement=False)
    return sa.Table(name, sa.MetaData(), key, *columns, *extra)


def value(kind, chance):
    """One of a few values, so that many are equal."""
    day = date(chance.choice([1969, 2024]), 2, 28) + timedelta(chance.randrange(3))
    return {
        "moment": datetime.combine(day, chance.choice(CLOCKS)),
        "day": day,
        "clock": chance.choice(CLOCKS),
        "span": chance.choice([1, -1]) * chance.choice(SPANS),
        "count": chance.randint(-2, 3),
        "truth": chance.random() < 0.5,
    }[kind]


class Expressions:
    """Makes expressions over a table's columns, or without a table over constants.

    `shapes` decides all but the constants, so equal shapes share a cached statement.
    """

    def __init__(self, table, seed, variant=0, *, in_schema=False):
        self.table, self.in_schema = table, in_schema
        self.shapes, self.constants = random.Random(seed), random.Random(f"{seed} {variant}")

    def kind(self):
        return self.shapes.choice(list(TYPES))

    def leaf(self, kind):
        if self.table is None:
            return cast(sa.literal(value(kind, self.constants), TYPES[kind]), TYPES[kind])
        return self.table.c[f"{kind}{self.shapes.randrange(2)}"]

    def make(self, kind, depth=3):
        if kind == "truth":
            return self.comparison(depth - 1)
        if depth <= 0 or self.shapes.random() < 0.2:
            return self.leaf(kind)
        return self.shapes.choice(self.forms(depth - 1)[kind])()

    def other(self, kind, depth):
        is_constant = self.shapes.random() < 0.5
        return self.constant(kind) if is_constant else self.make(kind, depth)

    def constant(self, kind):
        return value(kind, self.constants)

    def forms(self, depth):
        def sub(kind):
            return self.make(kind, depth)

        def other(kind):
            return self.other(kind, depth)

        sign = self.shapes.choice([operator.add, operator.sub])
        pick = self.shapes.choice([func.coalesce, func.greatest, func.least])
        return {
            "moment": [
                lambda: sign(sub("moment"), other("span")),
                lambda: sign(sub("day"), other("span")),
                # Without the cast, PostgreSQL would get `day + clock + span`.
                lambda: sub("day") + cast(sub("clock"), sa.Time),
                lambda: cast(sub("day"), sa.DateTime),
                lambda: pick(sub("moment"), sub("moment")),
                lambda: func.date_trunc(self.constants.choice(UNITS), sub("moment")),
            ],
            "day": [
                lambda: cast(sub("moment"), sa.Date),
                lambda: sign(sub("day"), other("count")),
            ],
            "clock": [
                lambda: cast(sub("moment"), sa.Time),
                lambda: sign(sub("clock"), other("span")),
            ],
            "span": [
                lambda: sub("moment") - other("moment"),
                lambda: sub("clock") - other("clock"),
                lambda: sign(sub("span"), other("span")),
                lambda: self.leaf("count") * value("span", self.constants),
                lambda: pick(sub("span"), sub("span")),
                lambda: -sub("span"),
            ],
            "count": [
                lambda: sub("day") - other("day") if depth > 1 else sub("count"),
                lambda: cast(extract(self.shapes.choice(FIELDS), sub("moment")), sa.Integer),
            ],
        }

    def comparison(self, depth):
        pairs = [("moment", "day"), ("day", "moment"), ("span", "span"), ("clock", "clock")]
        left, right = self.shapes.choice([("moment", "moment")] * 2 + pairs)
        first, form = self.make(left, depth), self.shapes.randrange(8)
        if form == 0:
            found = first.between(self.other(right, depth), self.other(right, depth))
            return ~found if self.shapes.random() < 0.3 else found
        if form == 1 and self.table is not None:
            row = sa.tuple_(first, self.table.c.id)
            return self.shapes.choice(ORDERS)(row, (self.constant(left), 9))
        if form == 2 and not self.in_schema:
            values = [self.constant(left) for _ in range(self.constants.randrange(4))]
            return first.in_(values) if self.shapes.random() < 0.5 else first.not_in(values)
        return self.shapes.choice(COMPARISONS)(first, self.other(right, depth))


class AwareExpressions(Expressions):
    """The same over a table with aware times, and with aware constants."""

    def constant(self, kind):
        return in_a_zone(super().constant(kind), self.constants)


def in_a_zone(at, chance):
    if not isinstance(at, datetime):
        return at
    zone = timezone(timedelta(minutes=chance.choice([0, 540, -300, 345])))
    return at.replace(tzinfo=UTC).astimezone(zone)


TABLE = new_table()


def random_rows(chance, count):
    return [
        {"id": key}
        | {
            column.name: None if chance.random() < 0.05 else value(column.name[:-1], chance)
            for column in TABLE.c[1:]
        }
        for key in range(count)
    ]


def insert_spelled(table, rows, spellings, chance):
    """Return an INSERT whose times each have one of the spellings."""

    def spelled(at):
        return sa.literal(chance.choice(spellings)(at)) if isinstance(at, datetime) else at

    return table.insert().values([{name: spelled(row[name]) for name in row} for row in rows])


@pytest.fixture
def both(connection, postgres):
    """Fill the table on both sides; ours gets these spellings."""

    def fill(spellings):
        chance = random.Random(FIRST)
        rows = random_rows(chance, 40)
        for each in (connection, postgres):
            TABLE.create(each)
        postgres.execute(TABLE.insert(), rows)
        connection.execute(insert_spelled(TABLE, rows, spellings, chance))
        return connection, postgres

    return fill


def seeds(share):
    return range(FIRST, FIRST + max(int(COUNT * share), 1))


def assert_same(connections, query, seed):
    ours, theirs = (each.execute(query).all() for each in connections)
    assert ours == theirs, f"seed {seed}: {query.compile(connections[1])}"


def test_aware_times(connection, postgres):
    """PostgreSQL's session is in UTC. Each value has one of several zones."""
    table = new_table(moment=sa.DateTime(timezone=True))
    chance = random.Random(FIRST)
    rows = [{k: in_a_zone(v, chance) for k, v in row.items()} for row in random_rows(chance, 40)]
    for each in (connection, postgres):
        table.create(each)
        each.execute(table.insert(), rows)
    for seed in seeds(1):
        made = AwareExpressions(table, seed)
        query = sa.select(made.make(made.kind())).select_from(table).order_by(table.c.id)
        query = query.where(made.make("truth")) if seed % 2 else query
        assert_same((connection, postgres), query, seed)


def test_select_and_where(both):
    connections = both(SPELLINGS)
    for seed in seeds(1):
        for variant in range(2):
            made = Expressions(TABLE, seed, variant)
            query = sa.select(made.make(made.kind())).select_from(TABLE).order_by(TABLE.c.id)
            assert_same(connections, query.where(made.make("truth")) if seed % 2 else query, seed)


def test_computations_read_each_spelling(both):
    connections = both(FOREIGN_SPELLINGS)
    for seed in seeds(0.25):
        made = Expressions(TABLE, seed)
        moment, span = made.leaf("moment"), value("span", made.constants)
        columns = [
            moment + span,
            moment - made.leaf("moment"),
            moment + span >= made.leaf("moment"),
            cast(moment, made.shapes.choice([sa.Date, sa.Time])),
            func.date_trunc(made.constants.choice(UNITS), moment),
            extract("week", moment),
        ]
        assert_same(connections, sa.select(*columns).order_by(TABLE.c.id), seed)


def test_group_by(both):
    connections = both(SPELLINGS[:1])
    for seed in seeds(0.25):
        made = Expressions(TABLE, seed)
        key = made.make(made.kind()).label("key")
        span, truth = made.make("span", 2), made.make("truth")
        totals = func.sum(span), func.max(span), func.bool_or(truth), func.bool_and(truth)
        query = sa.select(key, *totals).select_from(TABLE).group_by(sa.text("1"))
        assert_same(connections, query.order_by(key.nulls_first()), seed)


def test_update(both):
    connections = both(SPELLINGS)
    for seed in seeds(0.25):
        made = Expressions(TABLE, seed)
        kind = made.kind()
        target = made.shapes.choice(["moment", "day", "clock"]) if kind == "moment" else kind
        update = TABLE.update().values({f"{target}0": made.make(kind)}).where(made.make("truth"))
        savepoints = [each.begin_nested() for each in connections]
        for each in connections:
            each.execute(update)
        assert_same(connections, TABLE.select().order_by(TABLE.c.id), seed)
        for each in savepoints:
            each.rollback()


def test_defaults(connection, postgres):
    for seed in seeds(0.1):
        made = Expressions(None, seed, in_schema=True)
        kind = made.kind()
        target = made.shapes.choice(["moment", "day", "clock"]) if kind == "moment" else kind
        default = made.make(kind)
        table = sa.Table(
            f"t{seed}",
            sa.MetaData(),
            sa.Column("id", sa.Integer, primary_key=True),
            sa.Column("by_client", TYPES[target], default=default),
            sa.Column("by_server", TYPES[target], server_default=default),
        )
        table.create(connection)
        connection.execute(table.insert().returning(table.c.id), [{"id": 1}, {"id": 2}])
        expected = postgres.scalar(sa.select(cast(default, TYPES[target])))
        found = connection.execute(table.select()).all()
        assert found == [(key, expected, expected) for key in (1, 2)], f"seed {seed}"


def test_checks(both):
    connection, postgres = both(SPELLINGS)
    for seed in seeds(0.1):
        table = new_table(f"t{seed}")
        table.append_constraint(
            sa.CheckConstraint(Expressions(table, seed, in_schema=True).make("truth"))
        )
        table.create(connection)
        connection.exec_driver_sql(f"INSERT OR IGNORE INTO t{seed} SELECT * FROM sample")
        condition = Expressions(TABLE, seed, in_schema=True).make("truth")
        accepted = sa.select(TABLE.c.id).where(func.coalesce(condition, sa.true()))
        found = connection.scalars(sa.select(table.c.id).order_by(table.c.id)).all()
        assert found == postgres.scalars(accepted.order_by(TABLE.c.id)).all(), f"seed {seed}"
