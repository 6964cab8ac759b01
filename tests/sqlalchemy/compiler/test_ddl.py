"""Type names and table options in DDL."""

from __future__ import annotations

from datetime import date, datetime, time, timedelta
from decimal import Decimal
from uuid import UUID

import pytest
import sqlalchemy as sa
from sqlalchemy.dialects import sqlite
from sqlalchemy.schema import CreateIndex, CreateTable

pytestmark = pytest.mark.versions

VALUES = {
    "flag": (sa.Boolean, True),
    "day": (sa.Date, date(2024, 2, 29)),
    "moment": (sa.DateTime, datetime(2024, 2, 29, 13, 14, 15, 678901)),
    "stamp": (sa.TIMESTAMP, datetime(1, 1, 1, 0, 0, 0, 1)),
    "clock": (sa.Time, time(23, 59, 59, 5)),
    "span": (sa.Interval, timedelta(days=3, microseconds=7)),
    "price": (sa.Numeric(12, 2), Decimal("12.50")),
    "ratio": (sa.Double, 0.1),
    "whole": (sa.BigInteger, -(2**63)),
    "label": (sa.String(20), "Zoë \U0001f600"),
    "blob": (sa.LargeBinary, b"\0\xff"),
    "kind": (sa.Enum("red", "green", name="kind"), "green"),
    "data": (sa.JSON, {"a": [1, None, "x"]}),
    "token": (sa.Uuid, UUID(int=7)),
}


@pytest.fixture
def table():
    columns = [sa.Column(name, kind) for name, (kind, _) in VALUES.items()]
    return sa.Table(
        "values", sa.MetaData(), sa.Column("id", sa.Integer, primary_key=True), *columns
    )


def test_columns_are_declared_as_for_sqlite(db, table):
    own = str(CreateTable(table).compile(dialect=db.dialect))
    plain = own.replace("/* UTC */ /* uniform */ ", "").replace(" AUTOINCREMENT", "")
    assert plain == str(CreateTable(table).compile(dialect=sqlite.dialect()))


def test_values_of_all_column_types_round_trip(db, table):
    row = {name: value for name, (_, value) in VALUES.items()}
    table.metadata.create_all(db)
    with db.begin() as connection:
        connection.execute(table.insert(), row)
        assert dict(connection.execute(sa.select(table)).mappings().one()) == {"id": 1, **row}


def test_nulls_of_all_column_types_round_trip(db, table):
    row = dict.fromkeys(VALUES, sa.null())
    table.metadata.create_all(db)
    with db.begin() as connection:
        connection.execute(table.insert().values(row))
        assert set(connection.execute(sa.select(table)).one()[1:]) == {None}


@pytest.mark.parametrize("prefix", ["sqlite", "dqlite"])
def test_table_options_accept_the_sqlite_or_dqlite_prefix(db, prefix):
    table = sa.Table(
        "t",
        sa.MetaData(),
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("n", sa.Integer, nullable=False, **{f"{prefix}_on_conflict_not_null": "IGNORE"}),
        sa.UniqueConstraint("n", name="uq", **{f"{prefix}_on_conflict": "REPLACE"}),
        **{f"{prefix}_with_rowid": False, f"{prefix}_strict": True},
    )
    text = str(CreateTable(table).compile(db))
    for part in ("WITHOUT ROWID", "STRICT", "ON CONFLICT IGNORE", "ON CONFLICT REPLACE"):
        assert part in text


@pytest.mark.parametrize("prefix", ["sqlite", "dqlite"])
def test_partial_index_accepts_the_sqlite_or_dqlite_prefix(db, prefix):
    table = sa.Table("t", sa.MetaData(), sa.Column("n", sa.Integer))
    index = sa.Index("i", table.c.n, **{f"{prefix}_where": table.c.n > 5})
    assert "WHERE n > 5" in str(CreateIndex(index).compile(db))


def test_dqlite_options_do_not_leak_to_sqlite(db):
    table = sa.Table(
        "t", sa.MetaData(), sa.Column("id", sa.Integer), dqlite_strict=True, sqlite_strict=False
    )
    assert "STRICT" in str(CreateTable(table).compile(db))
    assert "STRICT" not in str(CreateTable(table).compile(dialect=sqlite.dialect()))


@pytest.mark.parametrize("kind", [sa.BigInteger, sa.SmallInteger, sa.Integer])
def test_integer_primary_keys_of_any_size_autoincrement(db, kind):
    table = sa.Table(
        "t", sa.MetaData(), sa.Column("id", kind, primary_key=True), sa.Column("n", kind)
    )
    table.create(db)
    with db.begin() as connection:
        assert connection.execute(table.insert(), {"n": 1}).inserted_primary_key == (1,)
        assert connection.execute(table.insert(), {"n": 1}).inserted_primary_key == (2,)
    wide = sa.Table(
        "w", sa.MetaData(), sa.Column("id", kind, primary_key=True, autoincrement=False)
    )
    assert str(CreateTable(wide).compile(db)).count("INTEGER") == (kind is sa.Integer)


def test_json_path_expressions_return_nested_values(db):
    table = sa.Table("t", sa.MetaData(), sa.Column("data", sa.JSON))
    table.create(db)
    with db.begin() as connection:
        connection.execute(table.insert(), [{"data": {"a": {"b": [1, "two", None]}}}, {"data": 5}])
        path = table.c.data[("a", "b", 1)]
        assert connection.scalars(sa.select(path.as_string())).all() == ["two", None]
        assert connection.scalars(sa.select(table.c.data)).all()[1] == 5
        assert connection.scalar(sa.select(sa.func.json_array_length(table.c.data, "$.a.b"))) == 3


def test_mistyped_values_are_refused_by_sqlalchemy_but_stored_by_raw_sql(db):
    table = sa.Table("t", sa.MetaData(), sa.Column("f", sa.Boolean), sa.Column("d", sa.DateTime))
    table.create(db)
    with db.connect() as connection:
        for row in ({"f": "text"}, {"d": 1.5}):
            with pytest.raises(sa.exc.StatementError):
                connection.execute(table.insert(), row)
        connection.exec_driver_sql("INSERT INTO t VALUES ('text', 1.5)")
        assert connection.exec_driver_sql("SELECT * FROM t").one() == ("text", 1.5)


def test_dqlite_autoincrement_never_reuses_deleted_keys(db):
    table = sa.Table(
        "t",
        sa.MetaData(),
        sa.Column("id", sa.BigInteger, primary_key=True),
        dqlite_autoincrement=True,
    )
    table.create(db)
    with db.begin() as connection:
        for _ in range(2):
            connection.execute(table.insert())
            connection.execute(table.delete())
        assert connection.execute(table.insert()).inserted_primary_key == (3,)


@pytest.mark.skipif(not hasattr(sa, "CreateView"), reason="new in SQLAlchemy 2.1")
def test_view_with_an_option_for_postgresql_is_created_with_a_warning(db, own_log):
    view = sa.CreateView(
        sa.select(sa.literal(1)), "shown", postgresql_with={"security_invoker": True}
    )
    with db.begin() as connection:
        connection.execute(view)
    assert sa.inspect(db).get_view_names() == ["shown"]
    assert "postgresql_with of CreateView shown has no effect" in own_log.text
