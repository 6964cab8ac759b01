"""Settings that do less than a program expects give one warning for each engine."""

from __future__ import annotations

import pytest
import sqlalchemy as sa
from sqlalchemy.dialects import postgresql, sqlite

from sqlalchemy_dqlite import run_transaction

LEVEL = {"isolation_level": "SERIALIZABLE"}
NEEDS_JSONB = pytest.mark.skipif(not hasattr(sqlite, "JSONB"), reason="new in SQLAlchemy 2.1")


@pytest.mark.parametrize("use", ["create", "query"])
@pytest.mark.parametrize(
    ("scheme", "names", "count"),
    [
        ("dqlite", ["sqlite"], 1),
        ("dqlite+aio", ["sqlite"], 1),
        ("dqlite", ["sqlite", "dqlite"], 0),
        ("dqlite", ["mysql"], 0),
        ("sqlite+dqlite", ["sqlite"], 0),
    ],
)
def test_ignored_sqlite_type_variant_logs_a_warning(db, use, names, count, caplog):
    with db.begin() as connection:
        for number in range(2):
            kind = sa.String().with_variant(sa.String(collation="NOCASE"), *names)
            if use == "create":
                sa.Table(f"t{number}", sa.MetaData(), sa.Column("a", kind)).create(connection)
            connection.scalar(sa.select(sa.literal("a", kind)))
    places = ["t0.a", "t1.a"] if use == "create" else ["NOCASE"]
    for place, message in zip(places * count, caplog.messages, strict=True):
        assert place in message
        assert "sqlite+dqlite://" in message


@pytest.mark.parametrize(
    ("kind", "variant", "count"),
    [
        (sa.BigInteger(), sa.Integer(), 0),
        (sa.String(40), sa.Text(), 0),
        (postgresql.JSON(), sa.JSON(), 0),
        pytest.param(postgresql.JSONB(), sa.JSON(), 0, marks=NEEDS_JSONB),
        (sa.Numeric(20, 4), sa.Numeric(10, 4), 0),
        (sa.Numeric(30, 10), sa.String(), 1),
        (sa.String(), type("Own", (sa.String,), {"__module__": "app"})(), 1),
        (sa.DateTime(), sqlite.DATETIME(truncate_microseconds=True), 1),
    ],
)
def test_only_a_variant_that_matters_is_reported(make_engine, kind, variant, count, caplog):
    column = sa.Column(
        "a", kind.with_variant(variant, "sqlite"), primary_key=not isinstance(kind, sa.JSON)
    )
    table = sa.Table("t", sa.MetaData(), column)
    with make_engine().begin() as connection:
        table.create(connection)
        connection.execute(table.select()).all()
    assert len(caplog.messages) == count


@pytest.mark.parametrize(
    ("suffix", "of_engine", "of_connection", "count"),
    [
        ("", LEVEL, {}, 1),
        ("", {"execution_options": LEVEL}, {}, 1),
        ("", {}, LEVEL, 1),
        ("", {}, {}, 0),
        ("&begin=immediate", LEVEL, {}, 0),
        ("&begin=concurrent", LEVEL, {}, 1),
        ("", LEVEL, {"dqlite_begin": "deferred"}, 0),
        ("", LEVEL, {"isolation_level": "AUTOCOMMIT"}, 0),
    ],
)
@pytest.mark.parametrize("scheme", ["sqlite+dqlite", "sqlite+aiodqlite"])
def test_serializable_as_on_a_file_warns_once(
    make_engine, suffix, of_engine, of_connection, count, caplog
):
    engine = make_engine(suffix, **of_engine)
    run_transaction(engine, lambda connection: connection.scalar(sa.select(1)))
    sa.inspect(engine).get_table_names()
    assert not caplog.messages
    for _ in range(2):
        with engine.connect().execution_options(**of_connection) as connection:
            connection.scalar(sa.select(1))
    assert ["begin=immediate" in message for message in caplog.messages] == [True] * count


def test_type_that_compiles_only_with_its_sqlite_variant_logs_a_hint(make_engine, caplog):
    column = sa.Column("a", postgresql.CITEXT().with_variant(sa.Text, "sqlite"))
    with pytest.raises(sa.exc.CompileError):
        sa.Table("t", sa.MetaData(), column).create(make_engine())
    assert "sqlite+dqlite://" in caplog.text
