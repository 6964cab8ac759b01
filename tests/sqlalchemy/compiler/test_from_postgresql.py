"""What was written for PostgreSQL takes effect."""

from __future__ import annotations

from contextlib import nullcontext
from datetime import date, datetime, time
from uuid import UUID

import pytest
import sqlalchemy as sa
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from alembic.operations import Operations

pytestmark = pytest.mark.oldest

TOKEN = UUID("9b2f6c1e-7a44-4d0b-8f31-5c2e9d7a1b60")


class Flag(sa.TypeDecorator):
    impl = sa.Boolean
    cache_ok = True


#: A type, a default, and the value that it gives or its class.
DEFAULTS = [
    *((sa.Boolean, word, False) for word in ("false", "False", "f", "no", "off", "0")),
    *((sa.Boolean, word, True) for word in ("true", "TRUE", "t", "y", "1")),
    *((sa.Boolean, sa.text(sql), False) for sql in ("false", "'false'", "('f')", "'f'::boolean")),
    (Flag, "false", False),
    (sa.String, "false", "false"),
    (sa.String, "now()", "now()"),
    (sa.String, "'a'::text", "'a'::text"),
    (sa.String, sa.text("'it''s'::character varying(9)"), "it's"),
    (sa.Integer, sa.text("'-1'::integer"), -1),
    (sa.JSON, sa.text("'{}'::jsonb"), {}),
    (sa.Uuid, str(TOKEN), TOKEN),
    (sa.UUID, sa.text(f"'{TOKEN}'::uuid"), TOKEN),
    (sa.Uuid, sa.func.gen_random_uuid(), UUID),
    (sa.String(36), sa.text("uuid_generate_v4()"), str),
    (sa.DateTime, "now()", datetime),
    *(
        (sa.DateTime, sa.text(sql), datetime)
        for sql in (
            "now()", "(NOW())", "LOCALTIMESTAMP", "CURRENT_TIMESTAMP(3)", "clock_timestamp()",
            "timezone('utc'::text, now())", "(now() AT TIME ZONE 'UTC')",
        )
    ),
    (sa.Date, sa.func.now(), date),
    (sa.Time, sa.text("now()"), time),
]  # fmt: skip


@pytest.fixture(params=["dqlite", "sqlite+aiodqlite"])
def scheme(request):
    return request.param


@pytest.fixture
def connection(make_engine):
    with make_engine("&foreign_keys=true").connect() as connection:
        yield connection


@pytest.fixture
def op(connection):
    return Operations(MigrationContext.configure(connection))


def differences(connection, metadata):
    context = MigrationContext.configure(connection, opts={"compare_server_default": True})
    return compare_metadata(context, metadata)


def columns(with_defaults=True):
    return [
        sa.Column(f"c{number}", kind, server_default=default if with_defaults else None)
        for number, (kind, default, _) in enumerate(DEFAULTS)
    ]


@pytest.mark.slow
@pytest.mark.parametrize("way", ["create_table", "add_column", "alter_column"])
def test_defaults_keep_their_meaning(connection, op, caplog, way):
    first = [] if way == "add_column" else columns(way == "create_table")
    op.create_table("t", sa.Column("id", sa.Integer), *first)
    with op.batch_alter_table("t") as batch:
        for column in columns():
            if way == "add_column":
                batch.add_column(column)
            elif way == "alter_column":
                default = column.server_default.arg
                batch.alter_column(column.name, server_default=default, existing_type=column.type)
    table = sa.Table("t", sa.MetaData(), sa.Column("id", sa.Integer), *columns())
    connection.execute(table.insert(), {"id": 1})
    row = connection.execute(table.select()).one()
    for column, value, (_, _, wanted) in zip(table.c[1:], row[1:], DEFAULTS, strict=True):
        assert wanted in (value, type(value)), column.server_default
        if not isinstance(wanted, type):
            assert connection.scalar(sa.select(column == wanted)), column.server_default
    assert differences(connection, table.metadata) == []
    assert not caplog.messages


def test_random_uuids_are_of_version_4(connection, op):
    default = sa.text("gen_random_uuid()")
    table = op.create_table(
        "t",
        sa.Column("n", sa.Integer),
        sa.Column("a", sa.Uuid, server_default=default, unique=True),
        sa.Column("b", sa.Text, server_default=default),
    )
    connection.execute(table.insert(), [{"n": n} for n in range(50)])
    for _, token, text in connection.execute(table.select()):
        assert (token.version, UUID(text).version, str(UUID(text))) == (4, 4, text)


def test_default_with_a_cast_that_changes_its_value_is_refused(op):
    default = sa.text("'1'::interval hour")
    with pytest.raises(sa.exc.DBAPIError):
        op.create_table("t", sa.Column("a", sa.Interval, server_default=default))


@pytest.mark.parametrize(
    ("stored", "differs"), [("'false'", 1), ("1", 1), ("false", 0), ("'0'", 0)]
)
def test_a_stored_boolean_default_is_compared_by_its_value(connection, stored, differs):
    connection.exec_driver_sql(f"CREATE TABLE t (a BOOLEAN DEFAULT {stored})")
    table = sa.Table("t", sa.MetaData(), sa.Column("a", sa.Boolean, server_default="false"))
    assert len(differences(connection, table.metadata)) == differs


def test_foreign_key_to_public_is_created_but_none_to_another_schema(connection, op, caplog):
    op.create_table("p", sa.Column("id", sa.Integer, primary_key=True))
    op.create_table(
        "t",
        sa.Column("a", sa.Integer, sa.ForeignKey("public.p.id")),
        sa.Column("b", sa.Integer),
    )
    op.create_foreign_key("up", "t", "p", ["b"], ["id"], referent_schema="public")
    keys = sa.inspect(connection).get_foreign_keys("t")
    assert sorted(key["constrained_columns"] for key in keys) == [["a"], ["b"]]

    is_refused = connection.dialect.name != "sqlite"
    with pytest.raises(sa.exc.CompileError) if is_refused else nullcontext() as caught:
        op.create_table("u", sa.Column("c", sa.Integer, sa.ForeignKey("billing.p.id")))
    assert "from u to billing.p cannot be created" in (str(caught.value) if caught else caplog.text)
