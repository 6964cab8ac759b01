"""A computed time fits the column that stores it."""

from __future__ import annotations

from datetime import date, datetime, time, timedelta

import pytest
import sqlalchemy as sa
from alembic.autogenerate import compare_metadata, render_python_code
from alembic.migration import MigrationContext
from alembic.operations import Operations, ops
from sqlalchemy import func, orm

from sqlalchemy_dqlite import insert
from tests.support.sample_table import SAMPLE

pytestmark = pytest.mark.oldest

c = SAMPLE.c
AT = sa.literal(datetime(2024, 3, 1, 9))
HOUR = timedelta(hours=1)
WRITES = {
    "update": lambda: SAMPLE.update().values(day=AT, clock=AT),
    "ordered": lambda: SAMPLE.update().ordered_values((c.clock, AT), (c.day, AT)),
    "insert": lambda: SAMPLE.insert().values(id=9, day=AT, clock=AT),
    "rows": lambda: SAMPLE.insert().values([{"id": n, "day": AT, "clock": AT} for n in (8, 9)]),
    "tuples": lambda: SAMPLE.insert().values([(n, None, None, AT, AT) for n in (8, 9)]),
    "select": lambda: SAMPLE.insert().from_select(["day", "clock"], sa.select(AT, AT + 0 * HOUR)),
    "upsert": lambda: (
        insert(SAMPLE).values(id=4).on_conflict_do_update(["id"], set_={"day": AT, c.clock: AT})
    ),
}


@pytest.mark.parametrize("write", WRITES)
def test_date_and_time_columns_get_their_part(sample, write):
    sample.execute(WRITES[write]())
    last = sa.select(c.day, c.clock).order_by(c.id.desc())
    assert sample.execute(last).first() == (date(2024, 3, 1), time(9))


def test_defaults_fit_and_given_values_win(connection):
    class Base(orm.DeclarativeBase):
        pass

    class User(Base):
        __tablename__ = "user"
        id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
        name: orm.Mapped[str | None]
        joined: orm.Mapped[date] = orm.mapped_column(default=AT + HOUR, onupdate=AT + 24 * HOUR)
        today: orm.Mapped[date] = orm.mapped_column(default=func.now())

    Base.metadata.create_all(connection)
    given = date(2000, 1, 1)
    with orm.Session(connection) as session:
        session.add_all([User(), User(), User(joined=given)])
        session.execute(sa.insert(User), [{"name": "a"}, {"name": "b", "joined": given}])
        session.execute(sa.insert(User).from_select(["name"], sa.select(sa.literal("c"))))
        session.get(User, 2).name = "changed"
        users = session.scalars(sa.select(User).order_by(User.id)).all()
        assert [user.joined.day + user.joined.year for user in users] == [
            2025, 2026, 2001, 2025, 2001, 2025,
        ]  # fmt: skip
        assert {type(user.today) for user in users} == {date}


def test_parameter_of_the_execution_replaces_a_value(sample):
    sample.execute(SAMPLE.update().values(day=AT), {"day": datetime(2000, 1, 1)})
    assert sample.exec_driver_sql("SELECT substr(day, 1, 4) FROM sample").scalar() == "2000"


@pytest.mark.filterwarnings("ignore:Computed default on")  # Alembic compares it with the uncut SQL
@pytest.mark.parametrize("by_revision", [False, True])
def test_server_defaults_and_generated_columns_fit(connection, by_revision):
    at = sa.Column("at", sa.DateTime)
    table = sa.Table(
        "due",
        sa.MetaData(),
        at,
        sa.Column("day", sa.Date, server_default=AT + 24 * HOUR),
        sa.Column("clock", sa.Time, sa.Computed(at + HOUR)),
        sa.Column("year", sa.Date, sa.Computed(func.date_trunc("year", at))),
    )
    context = MigrationContext.configure(connection, opts={"compare_server_default": True})
    if by_revision:
        steps = ops.UpgradeOps([ops.CreateTableOp.from_table(table)])
        code = render_python_code(steps, migration_context=context)
        exec(f"if True:\n    {code}", {"sa": sa, "op": Operations(context)})  # noqa: S102
    else:
        table.create(connection)
    connection.execute(table.insert().values(at=AT))
    expected = date(2024, 3, 2), time(10), date(2024, 1, 1)
    assert connection.execute(table.select()).one()[1:] == expected
    assert compare_metadata(context, table.metadata) == []
