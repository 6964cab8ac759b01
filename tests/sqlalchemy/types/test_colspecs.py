"""Each type of `sqlalchemy.types` survives storing, reflection and autogenerate."""

from __future__ import annotations

import json
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from uuid import UUID

import pytest
import sqlalchemy as sa
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy.dialects import sqlite
from sqlalchemy.dialects.sqlite.base import SQLiteDialect

from sqlalchemy_dqlite import insert

pytestmark = pytest.mark.oldest

PLAIN = UUID("9b2f6c1e-7a44-4d0b-8f31-5c2e9d7a1b60")
NUMBERS = [UUID("40718265-3390-4e17-8254-601938274415"), UUID(int=0), UUID("1" * 32)]
MOMENT = datetime(2026, 1, 5, 13, tzinfo=timezone(timedelta(hours=-8)))
VALUES = {
    sa.Enum: ["007", "1e3"],
    sa.String: ["007", "1e3", " 1.50 ", "", "Zoë"],
    sa.Uuid: [PLAIN, *NUMBERS],
    (sa.LargeBinary, sa.BINARY, sa.VARBINARY): [b"007", b"1e3", b"", b"\0\xff"],
    sa.Boolean: [True, False],
    sa.Integer: [0, -(2**63), 2**63 - 1],
    sa.Float: [0.1, 1e300, 3.0, float("inf")],
    sa.Numeric: [Decimal("19.99"), Decimal(3)],
    sa.DateTime: [datetime.min, datetime.max],
    sa.Date: [date.min, date.max],
    sa.Time: [time.min, time.max],
    sa.Interval: [timedelta(days=-3, microseconds=7)],
    sa.JSON: [7, 1.5, 10**30 + 1, -(2**63) - 1, "007", True, None, [10**30 + 1], {"a": 1.0}],
    sa.PickleType: [{1, 2}, 7],
}
#: Base classes and mixins, and ARRAY, which does not compile.
NO_COLUMN_TYPES = {
    "ARRAY", "NullType", "TupleType", "TypeDecorator", "TypeEngine", "UserDefinedType", "Variant",
}  # fmt: skip
EXPORTED = {
    name: kind("007", "1e3") if kind is sa.Enum else kind()
    for name, kind in vars(sa.types).items()
    if isinstance(kind, type)
    and issubclass(kind, sa.types.TypeEngine)
    and not name.startswith("_")
    and name not in NO_COLUMN_TYPES
}


class BinaryUuid(sa.TypeDecorator):
    """Stores UUIDs as `UUIDType` of SQLAlchemy-Utils does."""

    impl = sa.BINARY(16)
    cache_ok = True

    def process_bind_param(self, value, dialect):
        return value and value.bytes

    def process_result_value(self, value, dialect):
        return value and UUID(bytes=value)


class Token(sa.TypeDecorator):
    impl = sa.UUID
    cache_ok = True


class Document(sa.types.UserDefinedType):
    cache_ok = True

    def get_col_spec(self):
        return "DOCUMENT"


@pytest.fixture(params=["dqlite", "dqlite+aio", "sqlite+dqlite", "sqlite+aiodqlite"])
def scheme(request):
    return request.param


@pytest.fixture
def connection(db):
    with db.connect() as connection:
        yield connection


def differences(connection, metadata):
    return compare_metadata(MigrationContext.configure(connection), metadata)


def table_of(*kinds):
    columns = (sa.Column(name, kind) for name, kind in zip("abc", kinds, strict=False))
    return sa.Table("t", sa.MetaData(), *columns)


@pytest.mark.slow
def test_every_sqlalchemy_type_round_trips_and_reflects_without_a_diff(connection):
    metadata = sa.MetaData()
    for number, (name, kind) in enumerate(EXPORTED.items()):
        values = next(found for base, found in VALUES.items() if isinstance(kind, base))
        table = sa.Table(f"{name}_{number}", metadata, sa.Column("v", kind))
        table.create(connection)
        connection.execute(table.insert(), [{"v": value} for value in values])
        assert connection.scalars(table.select()).all() == values, name
        copy = sa.Table(table.name, sa.MetaData(), autoload_with=connection)
        if not isinstance(kind, sa.Uuid | sa.TypeDecorator):  # reflected as the type that they use
            assert connection.scalars(copy.select()).all() == values, name
    assert differences(connection, metadata) == []


def test_json_integers_around_the_limits_of_64_bits_stay_integers(connection):
    table = table_of(sa.JSON)
    table.create(connection)
    values = [limit + step for limit in (-(2**63), 2**63) for step in (-1, 0, 1)]
    connection.execute(table.insert(), [{"a": value} for value in values])
    found = connection.scalars(table.select()).all()
    assert found == values
    assert {type(each) for each in found} == {int}


def test_long_json_numbers_stay_json(make_engine):
    table = table_of(sa.JSON)
    value = Decimal("0.12345678901234567890123")
    engine = make_engine(
        json_serializer=str, json_deserializer=lambda text: json.loads(text, parse_float=Decimal)
    )
    with engine.begin() as connection:
        table.create(connection)
        connection.execute(table.insert(), {"a": value})
        row = connection.execute(sa.select(table.c.a, sa.func.json_type(table.c.a))).one()
    assert row == (value, "real")


@pytest.mark.parametrize(("kind", "value"), [(sa.BINARY(3), b"007"), (sa.UUID, NUMBERS[0])])
def test_cast_to_binary_or_uuid_keeps_values_that_look_like_numbers(connection, kind, value):
    assert connection.scalar(sa.select(sa.cast(value, kind))) == value


def test_uuid_and_binary_columns_of_earlier_releases_still_work(connection):
    connection.exec_driver_sql("CREATE TABLE t (a UUID, b BINARY(16), c VARBINARY(9))")
    table, row = table_of(sa.UUID, BinaryUuid, sa.VARBINARY(9)), (PLAIN, NUMBERS[0], b"007")
    connection.execute(table.insert().values(row))
    assert connection.execute(table.select().where(table.c.a == PLAIN)).all() == [row]
    copy = sa.Table("t", sa.MetaData(), autoload_with=connection)
    assert connection.execute(copy.select()).all() == [(PLAIN, NUMBERS[0].bytes, b"007")]
    assert differences(connection, table.metadata) == []
    assert len(differences(connection, table_of(sa.Numeric, sa.BINARY(8), sa.Text).metadata)) == 3


@pytest.mark.parametrize("kind", [sa.UUID, sa.Uuid, Token])
def test_column_declared_uuid_refuses_values_that_would_be_stored_as_numbers(connection, kind):
    connection.exec_driver_sql("CREATE TABLE t (a UUID UNIQUE, b CHAR(32))")
    table = table_of(kind, kind)
    connection.execute(table.insert(), {"a": PLAIN, "b": NUMBERS[0]})
    connection.execute(table.update().where(table.c.b == NUMBERS[0]).values(b=NUMBERS[1]))
    for value in NUMBERS:
        for arguments in (
            (table.insert(), [{"a": None}, {"a": value}]),
            (table.insert().values([{"a": None}, {"a": value}]),),
            (table.update().values(a=sa.bindparam("new")), {"new": value}),
            (sa.update(table.alias()).values(a=value),),
            (insert(table).values(a=PLAIN).on_conflict_do_update(["a"], set_={"a": value}),),
        ):
            with pytest.raises(sa.exc.DataError, match=rf"{value} in t\.a.*alter_column"):
                connection.execute(*arguments)
    assert connection.execute(table.select()).all() == [(PLAIN, NUMBERS[1])]
    Operations(MigrationContext.configure(connection)).alter_column("t", "a", type_=sa.Uuid)
    connection.execute(table.insert(), [{"a": value} for value in NUMBERS])
    assert set(connection.scalars(table.select())) == {PLAIN, *NUMBERS}


def test_a_uuid_that_is_only_compared_is_not_refused(connection):
    connection.exec_driver_sql("CREATE TABLE t (a UUID, b CHAR(32))")
    table = table_of(sa.Uuid, sa.Uuid)
    connection.execute(table.insert(), {"a": PLAIN, "b": NUMBERS[0]})
    found = sa.select(table.c.a).where(table.c.b == NUMBERS[0])
    for statement in (
        table.update().values(a=found.correlate(None).scalar_subquery()),
        table.update().values(a=sa.case({NUMBERS[0]: table.c.a}, value=table.c.b)),
        table.insert().from_select(["a"], found),
    ):
        connection.execute(statement)
    assert connection.scalars(sa.select(table.c.a)).all() == [PLAIN, PLAIN]


def test_reflection_uses_a_custom_type_registered_after_connecting(connection, monkeypatch):
    table = table_of(Document)
    table.create(connection)
    assert differences(connection, table.metadata) == []
    monkeypatch.setitem(SQLiteDialect.ischema_names, "DOCUMENT", Document)
    assert isinstance(sa.inspect(connection).get_columns("t")[0]["type"], Document)


def test_computed_columns_are_reflected_with_their_own_text(connection):
    connection.exec_driver_sql("CREATE TABLE t (a INT, b INT AS (a + (1)), CHECK (a > 0))")
    connection.exec_driver_sql('ALTER TABLE t ADD c GENERATED ALWAYS AS (a * "2") CHECK (c < 9)')
    columns = sa.inspect(connection).get_columns("t")
    assert [each["computed"]["sqltext"] for each in columns[1:]] == ["a + (1)", 'a * "2"']


@pytest.mark.parametrize("kind", [sa.DateTime, sa.TIMESTAMP])
@pytest.mark.parametrize("is_native", [False, True])
def test_times_are_stored_as_utc(make_engine, caplog, kind, is_native):
    table = table_of(kind(timezone=True), kind)
    utc = MOMENT.astimezone(UTC)
    naive = utc.replace(tzinfo=None)
    with make_engine("&timezone=UTC", native_datetime=is_native).begin() as connection:
        table.create(connection)
        connection.execute(table.insert(), [{"a": MOMENT, "b": MOMENT}, {"a": naive, "b": naive}])
        rows = connection.execute(table.select().where(table.c.a == utc)).all()
    assert rows == [(utc, naive)] * 2
    assert rows[0].a.tzinfo is UTC
    assert not caplog.messages


def test_an_unknown_time_zone_is_refused(make_engine):
    with pytest.raises(sa.exc.ArgumentError, match="utc or naive, not 'CET'"):
        make_engine("&timezone=CET")


@pytest.mark.parametrize(
    ("base", "method", "value", "stored"),
    [
        (sqlite.DATETIME, "bind_processor", datetime(2026, 1, 5), "2026-01-05 00:00:00.000000"),
        (sqlite.TIME, "result_processor", time(13), "13:00:00.000000"),
        (sqlite.DATE, "bind_processor", date(2026, 1, 5), "2026-01-05"),
    ],
)
@pytest.mark.parametrize("scheme", ["sqlite+dqlite", "sqlite+aiodqlite"])
def test_ignored_processor_of_a_subclass_warns_code_for_sqlite_once(
    connection, own_log, base, method, value, stored
):
    own = type("Own", (base,), {method: lambda *_: repr})
    table = table_of(own(), own())
    table.create(connection)
    connection.execute(table.insert(), {"a": value, "b": value})

    assert connection.execute(table.select()).all() == [(value, value)]
    assert connection.scalar(sa.text("SELECT a FROM t")) == stored
    (message,) = own_log.messages
    assert f"{method}() of {own.__module__}.Own" in message
    assert "TypeDecorator" in message


@pytest.mark.parametrize("scheme", ["dqlite", "dqlite+aio"])
@pytest.mark.parametrize("base", [sqlite.DATETIME, sqlite.TIME, sqlite.DATE])
def test_ignored_processor_of_a_subclass_is_refused(connection, base):
    table = table_of(type("Own", (base,), {"bind_processor": lambda *_: repr})())
    for statement in (sa.schema.CreateTable(table), table.insert().values(a=None)) * 2:
        with pytest.raises(sa.exc.SQLAlchemyError, match=r"bind_processor\(\).*TypeDecorator"):
            connection.execute(statement)


def test_own_date_format_and_type_decorator_apply_without_a_warning(connection, own_log):
    class Hours(sqlite.DATETIME):
        def __init__(self):
            super().__init__(storage_format="%(year)d/%(month)d/%(day)d %(hour)d")

    class InUtc(sa.TypeDecorator):
        impl = Hours
        cache_ok = True

        def process_bind_param(self, value, dialect):
            return value.astimezone(UTC)

    table = table_of(InUtc())
    table.create(connection)
    connection.execute(table.insert(), {"a": MOMENT})
    assert connection.scalar(sa.text("SELECT a FROM t")) == "2026/1/5 21"
    assert not own_log.messages
