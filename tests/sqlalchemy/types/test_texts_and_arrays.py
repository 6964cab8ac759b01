"""Parameters take what psycopg takes, and a list is stored as JSON."""

from __future__ import annotations

import enum
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from uuid import UUID

import pytest
import sqlalchemy as sa
from sqlalchemy.dialects import postgresql as pg
from sqlalchemy.exc import CompileError, DataError

import dqlite_dbapi

KEY = UUID("6f1c2a9e-3b7d-4e58-9a10-c4d2e8b7f301")
AT = datetime(2024, 3, 1, 10, 30)


class Size(enum.Enum):
    small = 1


def create(connection, type_, **options):
    table = sa.Table("t", sa.MetaData(), sa.Column("a", type_, **options))
    table.create(connection)
    return table


@pytest.fixture
def connection(db):
    with db.connect() as opened:
        yield opened
        opened.rollback()


@pytest.mark.parametrize(
    ("type_", "given", "value"),
    [
        (sa.Uuid(), str(KEY).upper(), KEY),
        (pg.UUID(), KEY.hex, KEY),
        (sa.Uuid(as_uuid=False), KEY, str(KEY)),
        (sa.DateTime(), "2024-03-01T10:30+02:00", AT),
        (sa.DateTime(), "2024-03-01", datetime(2024, 3, 1)),
        (sa.DateTime(timezone=True), "2024-03-01T12:30+02:00", AT.replace(tzinfo=UTC)),
        (sa.Date(), "2024-03-01T10:30:00Z", AT.date()),
        (sa.Time(), "10:30", AT.time()),
    ],
)
def test_text_stands_for_its_value_everywhere(connection, type_, given, value):
    t = create(connection, type_)
    connection.execute(t.insert(), {"a": given})
    for condition in (
        t.c.a == given,
        t.c.a.in_([given]),
        t.c.a.between(given, given),
        t.c.a == sa.bindparam("key"),
        t.c.a == value,
    ):
        assert connection.scalars(t.select().where(condition), {"key": given}).all() == [value]
    assert connection.scalars(t.select().where(sa.or_(t.c.a < given, t.c.a > given))).all() == []


@pytest.mark.parametrize("type_", [sa.Uuid, sa.DateTime, sa.Date, sa.Time])
@pytest.mark.parametrize("text", ["soon", "2024-13-45", ""])
def test_bad_text_is_a_data_error(connection, type_, text):
    t = create(connection, type_)
    for statement in (t.insert().values(a=text), t.select().where(t.c.a < text)):
        with pytest.raises(DataError, match=repr(text)):
            connection.execute(statement)


@pytest.mark.parametrize("type_", [sa.DateTime, sa.Date])
def test_a_month_stands_just_before_its_first_time(connection, type_):
    t = create(connection, type_)
    connection.execute(t.insert(), [{"a": "2024-02-29"}, {"a": "2024-03-01"}])

    def months(condition):
        return [each.month for each in connection.scalars(t.select().where(condition))]

    assert months(t.c.a >= "2024-03") == months(t.c.a > "2024-03") == [3]
    assert months(t.c.a < "2024-03") == months(t.c.a.between("2024", "2024-03")) == [2]
    assert months(sa.literal("2024-03") < t.c.a) == [3]
    with pytest.raises(DataError):
        connection.execute(t.insert(), {"a": "2024-03"})


@pytest.mark.parametrize(
    ("type_", "items", "default"),
    [
        (sa.Text, ["a, b", 'say "é"', None, "NULL"], r'{"a, b","say \"é\"",NULL,"NULL"}'),
        (sa.String(9), ["a", "it's"], sa.text("ARRAY['a'::text, 'it''s']::varchar[]")),
        (sa.Text, [], sa.text("ARRAY[]::character varying[]")),
        (sa.Integer, [[1, 2], [3, -4]], sa.text("'{{1,2},{3,-4}}'::integer[]")),
        (sa.Float, [1.5, 2.0], "{1.5, 2}"),
        (sa.Boolean, [True, False], "{t,false}"),
        (sa.Numeric(10, 2), [Decimal("1.10")], "{1.1}"),
        (sa.Uuid, [KEY], f"{{{KEY}}}"),
        (sa.Enum(Size), [Size.small], "{small}"),
        (sa.Date, [date(2024, 3, 1)], "{2024-03-01}"),
        (sa.Time, [time(9)], "{09:00}"),
        (sa.DateTime(timezone=True), [AT.replace(tzinfo=UTC)], '{"2024-03-01 12:30+02"}'),
        (sa.LargeBinary, [b"\x00\xff"], r'{"\\x00ff"}'),
        (sa.Interval, [timedelta(hours=-1)], None),
    ],
)
@pytest.mark.parametrize("array", [sa.ARRAY, pg.ARRAY])
def test_list_comes_back_with_the_types_of_its_items(connection, array, type_, items, default):
    t = create(connection, array(type_), server_default=default)
    for row in ({"a": items}, {} if default is not None else {"a": items}, {"a": None}):
        connection.execute(t.insert(), row)
    assert repr(connection.scalars(t.select()).all()) == repr([items, items, None])
    assert len(connection.scalars(t.select().where(t.c.a == items)).all()) == 2


@pytest.mark.parametrize(
    ("type_", "value"), [(sa.Text, "ab"), (sa.Integer, ["x"]), (sa.Enum("a", name="e"), ["b"])]
)
def test_unfit_list_is_refused(connection, type_, value):
    t = create(connection, sa.ARRAY(type_))
    with pytest.raises(DataError, match="ARRAY"):
        connection.execute(t.insert(), {"a": value})


def test_unfit_default_is_refused(connection):
    with pytest.raises(CompileError, match="no list"):
        create(connection, sa.ARRAY(sa.Integer), server_default="{a}")


def test_remedy_for_the_operators_of_a_list_works(connection):
    t = create(connection, pg.ARRAY(sa.Text))
    connection.execute(t.insert(), [{"a": ["x", "é"]}, {"a": ["y"]}])
    with pytest.raises(CompileError, match="json_each"):
        connection.execute(t.select().where(t.c.a.overlap(["é"])))
    items = sa.func.json_each(t.c.a).table_valued("key", "value")
    query = t.select().where(sa.exists().where(items.c.value == "é"))
    assert connection.scalars(query).all() == [["x", "é"]]


def test_list_of_another_writer_is_read_and_found(connection):
    t = create(connection, sa.ARRAY(sa.Text))
    connection.execute(sa.text("""INSERT INTO t VALUES ('{}'), ('["a", "b"]'), ('null'), (NULL)"""))
    assert connection.scalars(t.select()).all() == [[], ["a", "b"], None, None]
    for items in [], ["a", "b"]:
        assert connection.scalars(t.select().where(t.c.a == items)).all() == [items]
    assert len(connection.scalars(t.select().where(t.c.a == sa.text("'{}'"))).all()) == 1
    with pytest.raises(CompileError, match="max"):
        connection.execute(sa.select(sa.func.max(t.c.a)))

    connection.execute(sa.text("UPDATE t SET a = '{a,b}'"))
    with pytest.raises(dqlite_dbapi.DataError, match="as JSON"):
        connection.scalars(t.select()).all()


@pytest.mark.parametrize("text", ["2024-03-01T10:30", "2024-03-01 10:30:00 UTC"])
def test_next_page_begins_at_the_text_of_a_time(connection, text):
    t = create(connection, sa.DateTime)
    connection.execute(t.insert(), [{"a": AT + timedelta(hours=each)} for each in (-1, 0, 1)])
    later = t.select().where(sa.tuple_(t.c.a, sa.literal(1)) > (text, 0))
    assert connection.scalars(later).all() == [AT, AT + timedelta(hours=1)]
