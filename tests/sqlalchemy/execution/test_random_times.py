"""Each way to search finds the times that each way to write has stored, as Python would."""

from __future__ import annotations

import operator
import random
from contextlib import closing
from datetime import UTC, datetime, timedelta, timezone
from string.templatelib import Interpolation, Template
from zoneinfo import ZoneInfo

import pytest
import sqlalchemy as sa

import dqlite_dbapi
from dqlite_dbapi.cli.csv_load.loader import import_csv
from tests.support.migrations import respell

ZONES = [None, UTC, timezone(timedelta(hours=2)), timezone(timedelta(hours=-8))]
ZONES += [ZoneInfo("Asia/Kolkata")]
SIGNS = {"=": "eq", "!=": "ne", "<": "lt", "<=": "le", ">": "gt", ">=": "ge"}
SIGNS = {sign: getattr(operator, name) for sign, name in SIGNS.items()}
#: Conditions with :a and :b, and Python's answer for a row's time.
FORMS = {
    **{f"at {sign} :a": lambda t, a, b, f=f: f(t, a) for sign, f in SIGNS.items()},
    **{f":a {sign} at": lambda t, a, b, f=f: f(a, t) for sign, f in SIGNS.items()},
    "at BETWEEN :a AND :b": lambda t, a, b: a <= t <= b,
    "at NOT BETWEEN :a AND :b": lambda t, a, b: not a <= t <= b,
    "at IN (:a, :b)": lambda t, a, b: t in (a, b),
    "(at > :a OR (at = :a AND id > 0))": lambda t, a, b: t >= a,
    "(:a IS NULL OR coalesce(at, at) <= :a)": lambda t, a, b: t <= a,
    "id IN (SELECT v.id FROM moments AS v WHERE v.moment <= :a)": lambda t, a, b: t <= a,
    "id IN (WITH c(n, w) AS (SELECT id, at FROM t) SELECT n FROM c WHERE w = :a)": (
        lambda t, a, b: t == a
    ),
    "id IN (SELECT id FROM t GROUP BY id HAVING max(at) >= :a)": lambda t, a, b: t >= a,
}
TABLE = sa.Table(
    "t",
    sa.MetaData(),
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("at", sa.DateTime(timezone=True), server_default=sa.func.now(), index=True),
    sa.Column("hit", sa.Integer),
)
OF_0_8_0 = (
    "CREATE TABLE t"
    " (id INTEGER PRIMARY KEY, at /* UTC */ DATETIME DEFAULT CURRENT_TIMESTAMP, hit INTEGER)"
)
READERS = ["cursor", "template", "replica", "text", "plain SQL"]
WRITERS = ["cursor", "template", "many", "batch", "text", "plain SQL"]


class Program:
    """Uses one table through SQLAlchemy, a cursor and `load`."""

    def __init__(self, connection, driver, folder, seed):
        self.connection, self.driver, self.file = connection, driver, folder / "t.csv"
        self.chance = chance = random.Random(seed)
        start = datetime(2026, 3, 2, tzinfo=UTC)
        steps = (chance.choice([0, 3600, 86400]) * chance.randrange(3) + n for n in (0, 0, 1, 1234))
        self.instants = [start + timedelta(seconds=each) for each in steps]
        self.instants += [
            chance.choice(self.instants) + timedelta(microseconds=n) for n in (1, 500_000, 999_999)
        ]
        self.rows = {}

    def shown(self, instant):
        zone = self.chance.choice(ZONES)
        return instant.astimezone(zone) if zone else instant.replace(tzinfo=None)

    def send(self, way, sql, named):
        first, *parts = sql.split(":")
        marks = "?".join([first, *(each[1:] for each in parts)])
        values = tuple(named[each[0]] for each in parts)
        pieces = (x for each in parts for x in (Interpolation(named[each[0]]), each[1:]))
        return {
            "cursor": lambda: self.driver.execute(sql, named),
            "template": lambda: self.driver.execute(Template(first, *pieces)),
            "replica": lambda: self.driver.execute(marks, values, consistency="session"),
            "many": lambda: self.driver.executemany(marks, [values]),
            "batch": lambda: self.driver.execute_batch([(marks, values)]),
            "text": lambda: self.connection.execute(sa.text(sql), named),
            "plain SQL": lambda: self.connection.exec_driver_sql(marks, values),
        }[way]()

    def write(self, key):
        way = self.chance.choice([*WRITERS, "core", "clock", "load"])
        instant = self.chance.choice(self.instants)
        value = self.shown(instant)
        if way == "core":
            self.connection.execute(TABLE.insert(), {"id": key, "at": value})
        elif way == "clock":
            instant = self.connection.scalar(TABLE.insert().returning(TABLE.c.at), {"id": key})
        elif way == "load":
            self.file.write_text(f"id,at\n{key},{value.isoformat().replace('+00:00', 'Z')}\n")
            import_csv(self.driver.options, self.file, "t")
        else:
            self.send(way, f"INSERT INTO t (id, at) VALUES ({key}, :a)", {"a": value})
        self.rows[key] = instant

    def search(self, way, form, named):
        if way == "core":
            left, sign, _ = form.split()
            sides = [TABLE.c.at, sa.literal(named["a"], TABLE.c.at.type)][:: 1 - 2 * (left != "at")]
            return self.connection.execute(sa.select(TABLE.c.id).where(SIGNS[sign](*sides)))
        if way in READERS:
            return self.send(way, f"SELECT id FROM t WHERE {form}", named)
        self.send(way, f"UPDATE t SET hit = {form}", named)
        return self.driver.execute("SELECT id FROM t WHERE hit")

    def wrong_searches(self, count):
        for _ in range(count):
            way = self.chance.choice([*READERS, "core", "many", "batch"])
            form = self.chance.choice([*FORMS][: 2 * len(SIGNS) if way == "core" else None])
            a, b = sorted(self.chance.choices([*self.rows.values()], k=2))
            named = {"a": self.shown(a), "b": self.shown(b)}
            found = {key for (key,) in self.search(way, form, named)}
            if found != {key for key, at in self.rows.items() if FORMS[form](at, a, b)}:
                yield way, form, named


@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=pytest.mark.slow) for n in (1, 2, 3))])
@pytest.mark.parametrize("is_old", [False, True])
def test_all_ways_agree(make_engine, members, database, tmp_path, seed, is_old):
    engine = make_engine(isolation_level="AUTOCOMMIT")
    driver = dqlite_dbapi.connect(members.addresses, database, autocommit=True)
    with engine.connect() as connection, closing(driver):
        if is_old:
            driver.execute(OF_0_8_0)
        TABLE.create(connection, checkfirst=True)
        driver.execute("CREATE VIEW moments AS SELECT id, at AS moment FROM t")

        program = Program(connection, driver, tmp_path, seed)
        for key in range(1, 31):
            program.write(key)
        if is_old:
            assert respell(make_engine()) == []
        assert not list(program.wrong_searches(150))


@pytest.mark.parametrize("clock", [sa.func.now(), sa.func.current_timestamp(), None])
def test_the_clock_has_milliseconds_and_sqlalchemys_spelling(db, clock):
    with db.begin() as connection:
        TABLE.create(connection)
        insert = TABLE.insert() if clock is None else TABLE.insert().values(at=clock)
        while True:
            before = datetime.now(UTC)
            at = connection.scalar(insert.returning(TABLE.c.at))
            assert before - timedelta(milliseconds=1) < at <= datetime.now(UTC)
            if at.microsecond:
                break
        assert connection.scalars(sa.text("SELECT DISTINCT length(at) FROM t")).all() == [26]
        later = sa.func.now() + timedelta(hours=1)
        assert connection.scalar(sa.select(later - sa.func.now())) == timedelta(hours=1)
        now, then = connection.execute(sa.select(sa.func.now(), later)).one()
        assert then - now == timedelta(hours=1)
