"""CHECKs and generated columns compute exactly with the scales that their columns have now."""

from __future__ import annotations

import os
import random
import sqlite3
import warnings
from contextlib import closing
from decimal import ROUND_HALF_UP, Decimal

import pytest
import sqlalchemy as sa
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext

EXAMPLES = int(os.environ.get("EXAMPLES", "8"))
CHECK = "total = net + tax"


def bills(*more):
    money = [sa.Column(name, sa.Numeric(10, 2)) for name in ("net", "tax", "total")]
    return sa.Table("t", sa.MetaData(), *money, *more)


def with_sums():
    vat = sa.Column("vat", sa.Numeric(10, 2), sa.Computed("net * 0.19"))
    return bills(vat, sa.CheckConstraint(CHECK, name="adds_up"))


@pytest.mark.parametrize("has_name", [True, False])
def test_upgrade_step_makes_an_old_check_exact(site, has_name):
    site.script(
        "CREATE TABLE t (net NUMERIC(10, 2), tax NUMERIC(10, 2), total NUMERIC(10, 2),"
        f" {'CONSTRAINT adds_up' * has_name} CHECK ({CHECK}));"
        " INSERT INTO t VALUES (0.1, 0.2, 0.1 + 0.2)"
    )
    table = bills()
    update = table.update().values(total=table.c.net + table.c.tax)
    site.batch(lambda b: b.add_column(sa.Column("note", sa.Text)), recreate="always")
    assert f"CHECK ({CHECK})" in site.sql()
    with site.engine.begin() as connection, pytest.raises(sa.exc.IntegrityError):
        connection.execute(update)

    site.batch(
        lambda b: has_name and b.drop_constraint("adds_up"),
        lambda b: b.create_check_constraint("adds_up", CHECK),
    )
    with site.engine.begin() as connection:
        connection.execute(update)
    assert site.rows("SELECT total FROM t") == [(0.3,)]
    with pytest.raises(sa.exc.IntegrityError, match="adds_up"):
        site.script("UPDATE t SET total = 0.31")


def test_reflection_and_autogenerate_see_the_program_s_own_sql(site):
    table = with_sums()
    with site.engine.begin() as connection, warnings.catch_warnings():
        warnings.simplefilter("error")
        table.create(connection)
        inspector = sa.inspect(connection)
        assert [each["sqltext"] for each in inspector.get_check_constraints("t")] == [CHECK]
        assert inspector.get_columns("t")[-1]["computed"]["sqltext"] == "net * 0.19"
        context = MigrationContext.configure(connection, opts={"compare_server_default": True})
        assert compare_metadata(context, table.metadata) == []


@pytest.mark.parametrize("kind", [sa.Numeric(38, 18), sa.Numeric()])
def test_check_takes_the_exact_total_of_columns_with_many_places(site, kind):
    with_sums().create(site.engine)
    site.batch(*(lambda b, n=n: b.alter_column(n, type_=kind) for n in ("net", "tax", "total")))
    site.script("INSERT INTO t (net, tax, total) VALUES (154.55, 81.17, 235.72)")
    with pytest.raises(sa.exc.IntegrityError):
        site.script("UPDATE t SET total = 235.720000001")


def test_offline_batch_follows_the_scales(site):
    with_sums().create(site.engine)
    site.offline(lambda b: b.alter_column("net", type_=sa.Numeric(12, 4)), copy_from=with_sums())
    with pytest.raises(sa.exc.IntegrityError):
        site.script("INSERT INTO t (net, tax, total) VALUES (0.1004, 0.2, 0.3)")


class History:
    """Random revisions of a table with `a = b + c` and `d AS (b * 0.25)`, and their model."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.names = dict(zip("abcd", ("total", "net", "tax", "vat"), strict=True))
        self.scales = {key: self.random.choice([0, 1, 2, 4]) for key in self.names}
        self.serial = 0

    def kind(self, key):
        return sa.Numeric(12, self.scales[key]) if self.scales[key] else sa.Integer()

    def generated(self):
        value = sa.Computed("{b} * 0.25".format(**self.names), self.random.random() < 0.5)
        return sa.Column(self.names["d"], self.kind("d"), value)

    def check(self):
        return "{a} = {b} + {c}".format(**self.names)

    def create(self, op):
        columns = [sa.Column(self.names[key], self.kind(key)) for key in "abc"]
        op.create_table("t", *columns, self.generated(), sa.CheckConstraint(self.check(), name="k"))

    def change(self, batch):
        for key in self.random.sample("abcd", self.random.randint(1, 3)):
            name, options = self.names[key], {}
            if self.random.random() < 0.7:
                self.scales[key] = self.random.choice([0, 1, 2, 4])
                options["type_"] = self.kind(key)
            if not options or self.random.random() < 0.3:
                self.serial += 1
                options["new_column_name"] = self.names[key] = f"c{self.serial}"
            batch.alter_column(name, **options)
        if self.random.random() < 0.3:
            batch.drop_constraint("k")
            batch.create_check_constraint("k", self.check())

    def verify(self, file):
        """Write to a copy of the table, in plain SQLite."""
        sql = "INSERT INTO t ({a}, {b}, {c}) VALUES (?, ?, ?)".format(**self.names)
        unit = {key: Decimal(1).scaleb(-scale) for key, scale in self.scales.items()}
        for _ in range(30):
            b, c = (self.random.randint(-999, 999) * unit[key] for key in "bc")
            a = (b + c).quantize(unit["a"]) + self.random.choice([0, 0, unit["a"]])
            try:
                file.execute(sql, [float(each) for each in (a, b, c)])
            except sqlite3.IntegrityError:
                assert a != b + c
                continue
            assert a == b + c
            (d,) = file.execute(
                "SELECT {d} FROM t ORDER BY rowid DESC".format(**self.names)
            ).fetchone()
            assert d == float((b / 4).quantize(unit["d"], ROUND_HALF_UP))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(EXAMPLES))
def test_rounding_follows_a_random_history(site, seed):
    history = History(seed)
    site.migrate(history.create)
    for _ in range(5):
        site.batch(history.change)
        with closing(sqlite3.connect(":memory:")) as file:
            file.execute(site.sql())
            history.verify(file)
