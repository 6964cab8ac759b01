"""A default gives what it gives on PostgreSQL, also after a change of type, and rows are found."""

from __future__ import annotations

import io
from datetime import UTC, date, datetime, time, timedelta
from itertools import pairwise
from uuid import UUID

import pytest
import sqlalchemy as sa
from alembic.autogenerate import compare_metadata, produce_migrations, render_python_code
from alembic.migration import MigrationContext
from alembic.operations import Operations
from alembic.util import CommandError
from sqlalchemy.dialects import sqlite

import dqlite_dbapi
from sqlalchemy_dqlite.compiler.schema.defaults import random_uuid
from tests.support.migrations import run_revisions

ID = UUID("9b2f6c1e-7a44-4d0b-8f31-5c2e9d7a1b60")
RANDOM, NOW = sa.text("gen_random_uuid()"), sa.func.now()
CONSTANTS = [
    (kind, default)
    for kind, defaults in [
        (sa.Time, ["09:00", "9:05:07.25", "12:30 AM", "1:30pm", "2026-01-01 09:00", "09:00Z"]),
        (sa.Time, [sa.text("'09:00'::time without time zone"), sa.text("time '09:00'")]),
        (sa.Date, ["2026-1-2", "20260102", "2026-01-02 23:00", sa.text("date '2026-01-02'")]),
        (sa.DateTime, ["2026-01-02", "2026-01-02T03:04", "2026-01-02 03:04:05.6+00", "epoch"]),
        (sa.DateTime, [sa.text("'2026-01-02 03:04'::timestamp(0) without time zone")]),
        (sa.DateTime(timezone=True), ["2026-01-02 03:04-08", "2026-01-02T03:04:05+05:30"]),
        (sa.Interval, ["30 minutes", "0", "90", "1.5 h", "-1 day +02:03", "1 day, 2:03:04.5"]),
        (sa.Interval, ["2 02:00", "@ 1 week 2 mins ago", "P1DT2H3M", "-00:00:01", "250ms"]),
        (sa.Interval, [sa.text("'1 h'::interval"), sa.text("interval '7 days'")]),
        (sa.Uuid, [f"{{{ID}}}", str(ID).upper()]),
        (sa.Boolean, [" Yes "]),
        (sa.Numeric(10, 2), ["1.005", sa.text("-2.675"), "3"]),
        (sa.LargeBinary, ["", "it's", r"\x00ff", r"a\\b\001", sa.text(r"'\x01'::bytea")]),
    ]
    for default in defaults
]  # fmt: skip
UNFIT = [
    (sa.Time, "9 o'clock"), (sa.Time, "24:00"), (sa.Time(timezone=True), "09:00+02"),
    (sa.Date, ""), (sa.Date, "2026-02-30"), (sa.Date, "today"), (sa.DateTime, "infinity"),
    (sa.DateTime, sa.text("0")), (sa.DateTime, "2026-01-02 03:04+02"), (sa.Interval, "1 month"),
    (sa.Interval, "P1M"), (sa.Interval, ""), (sa.Interval, "1 2 3"), (sa.Uuid, "1"),
    (sa.Boolean, "maybe"), (sa.Numeric(10, 2), "1,5"), (sa.Integer, sa.text("2.5")),
    (sa.Interval, "30:15.5"), (sa.JSON, "hello"), (sa.LargeBinary, "a\\b"),
]  # fmt: skip
#: The old type, the default, and the new type.
CHANGES = [
    (sa.String(36), str(ID), sa.Uuid), (sa.Uuid, str(ID), sa.String(36)),
    (sa.Date, "2026-01-02", sa.DateTime), (sa.DateTime, "2026-01-02 03:04", sa.Date),
    (sa.DateTime, "2026-01-02 03:04", sa.Time), (sa.String, "09:00", sa.Time),
    (sa.String, "2026-01-02T03:04", sa.DateTime), (sa.String, "30 minutes", sa.Interval),
    (sa.String, "abc", sa.LargeBinary), (sa.String, "off", sa.Boolean),
    (sa.String, "1.005", sa.Numeric(10, 2)), (sa.Date, sa.func.current_date(), sa.DateTime),
    (sa.DateTime, sa.func.current_date(), sa.Date),
]  # fmt: skip


@pytest.fixture
def scheme():
    return "dqlite"


def operations(connection):
    return Operations(MigrationContext.configure(connection))


def model(*pairs, has_defaults=True):
    columns = (
        sa.Column(f"c{number}", kind, server_default=default if has_defaults else None)
        for number, (kind, default) in enumerate(pairs)
    )
    return sa.Table("t", sa.MetaData(), sa.Column("id", sa.Integer), *columns)


def new_row(connection, table):
    """Return the values of the defaults, after a search for each."""
    connection.execute(table.insert(), {"id": 1})
    row = connection.execute(table.select()).one()
    for column, value in zip(table.c, row, strict=True):
        assert connection.scalar(sa.select(column == value)), column.server_default
    connection.execute(table.delete())
    return row[1:]


def differences(connection, table):
    context = MigrationContext.configure(connection, opts={"compare_server_default": True})
    return compare_metadata(context, table.metadata)


def retype(connection, kind, **options):
    connection.exec_driver_sql("DROP TABLE IF EXISTS alembic_version")
    connection.commit()
    run_revisions(connection, [lambda op: op.alter_column("t", "c0", type_=kind, **options)])


@pytest.mark.slow
@pytest.mark.parametrize("way", ["create_all", "add_column", "alter_column", "script"])
def test_constants_are_stored_as_values_of_their_types(connection, postgres, way):
    table = model(*CONSTANTS)
    table.create(postgres)
    if way == "create_all":
        table.create(connection)
    elif way == "alter_column":
        model(*CONSTANTS, has_defaults=False).create(connection)
        with operations(connection).batch_alter_table("t") as batch:
            for column in table.c[1:]:
                default = column.server_default.arg
                lacks_unit = isinstance(column.type, sa.Interval) and not any(
                    map(str.isalpha, str(default))
                )
                kind = sa.Interval if lacks_unit else None  # otherwise it is optional
                batch.alter_column(column.name, server_default=default, existing_type=kind)
    else:
        model().create(connection)
        output = io.StringIO()
        options = {"as_sql": True, "output_buffer": output}
        offline = MigrationContext.configure(dialect=connection.dialect, opts=options)
        op = Operations(offline) if way == "script" else operations(connection)
        for number, (kind, default) in enumerate(CONSTANTS):
            op.add_column("t", sa.Column(f"c{number}", kind, server_default=default))
        for statement in dqlite_dbapi.sql.split(output.getvalue()):
            connection.exec_driver_sql(statement)

    assert new_row(connection, table) == new_row(postgres, table)
    assert differences(connection, table) == []


@pytest.mark.parametrize(("kind", "default"), UNFIT)
def test_a_constant_that_is_no_value_of_its_type_is_refused(connection, kind, default):
    with pytest.raises(sa.exc.CompileError, match="as the default of column c0: it "):
        model((kind, default)).create(connection)
    model((kind, None)).create(connection)
    op = operations(connection)
    with pytest.raises(sa.exc.CompileError, match="as the default of column c0: it "):
        op.alter_column("t", "c0", type_=kind, server_default=default)
    with pytest.raises(sa.exc.CompileError, match="as the default of column d: it "):
        op.add_column("t", sa.Column("d", kind, server_default=default))


def test_a_colon_in_the_text_of_a_default_is_no_parameter(connection):
    table = model((sa.Text, sa.text(r"""'{"on":true, "b"\:1}'""")))
    table.create(connection)
    assert new_row(connection, table) == ('{"on":true, "b":1}',)
    removal = produce_migrations(MigrationContext.configure(connection), sa.MetaData())
    context = MigrationContext.configure(connection)
    assert '{"on":true, "b":1}' in render_python_code(
        removal.downgrade_ops, migration_context=context
    )


def test_a_column_of_an_unknown_type_may_get_any_default(connection):
    connection.exec_driver_sql("CREATE TABLE t (id INTEGER, c0 GEOMETRY)")
    operations(connection).alter_column("t", "c0", server_default="none")
    assert new_row(connection, model((sa.Text, None))) == ("none",)


def test_a_type_with_its_own_format_gets_that(connection):
    kind = sqlite.DATE(
        storage_format="%(year)04d/%(month)02d/%(day)02d", regexp=r"(\d+)/(\d+)/(\d+)"
    )
    table = model((kind, "2026-01-02"), (kind, "2026/01/02"))
    table.create(connection)
    assert new_row(connection, table) == (date(2026, 1, 2),) * 2


@pytest.mark.parametrize("scheme", ["sqlite+dqlite"])
def test_code_for_sqlite_keeps_a_constant_without_a_cast(connection):
    table = model((sa.Time, "09:00"), (sa.Interval, sa.text("'1 h'::interval")))
    table.create(connection)
    connection.execute(table.insert(), {"id": 1})
    assert connection.scalar(sa.text("SELECT c0 FROM t")) == "09:00"
    assert connection.scalar(sa.select(table.c.c1)) == timedelta(hours=1)


@pytest.mark.slow
@pytest.mark.parametrize(("before", "default", "after"), CHANGES)
def test_a_changed_type_has_the_default_of_a_new_table(
    connection, postgres, before, default, after
):
    model((before, default)).create(connection)
    retype(connection, after, existing_type=before)
    table = model((after, default))
    table.create(postgres)
    today = postgres.scalar(sa.select(sa.func.current_date()))
    ours, theirs = new_row(connection, table), new_row(postgres, table)
    assert ours == theirs or today != datetime.now(UTC).date()
    assert differences(connection, table) == []


@pytest.mark.parametrize(
    ("before", "default", "after", "value"),
    [
        (sa.Boolean, "true", sa.JSON, True),
        (sa.JSON, '"2026-01-02"', sa.Date, date(2026, 1, 2)),
        (sa.JSON, "null", sa.Integer, None),
        (sa.Uuid, str(ID), sa.LargeBinary, ID.bytes),
        (sa.LargeBinary, "it's", sa.Text, "it's"),
        (sa.DateTime, sa.text("(datetime(86461, 'unixepoch'))"), sa.Date, date(1970, 1, 2)),
        (sa.DateTime, sa.text("(datetime(86461, 'unixepoch'))"), sa.Time, time(0, 1, 1)),
    ],
)
def test_a_default_is_converted_like_the_values(connection, before, default, after, value):
    model((before, default)).create(connection)
    retype(connection, after, existing_type=before)
    connection.exec_driver_sql("INSERT INTO t (id) VALUES (1)")
    found = connection.scalar(sa.select(model((after, None)).c.c0))
    assert (found, type(found)) == (value, type(value))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("default", "kinds"),
    [
        (RANDOM, [sa.String(36), sa.Uuid, sa.Text, sa.Uuid(as_uuid=False)]),
        (NOW, [sa.Date, sa.DateTime, sa.Time, sa.String, sa.Date, sa.DateTime(timezone=True)]),
        (NOW + timedelta(days=1), [sa.Date, sa.DateTime, sa.Time, sa.DateTime]),
    ],
)
def test_a_computed_default_follows_each_change_of_type(connection, default, kinds):
    stored = sa.text("SELECT dflt_value FROM pragma_table_info(:name) WHERE name = 'c0'")
    model((kinds[0], default)).create(connection)
    for before, kind in pairwise(kinds):
        retype(connection, kind, existing_type=before)
        table = model((kind, default))
        new_row(connection, table)
        fresh = table.to_metadata(sa.MetaData(), name="fresh")
        fresh.create(connection)
        ours, wanted = (connection.scalar(stored, {"name": name}) for name in ("t", "fresh"))
        assert ours.strip("()") == wanted.strip("()")
        fresh.drop(connection)


def test_a_new_default_for_a_uuid_that_is_named_as_reflected_has_no_hyphens(connection):
    model((sa.Uuid, None)).create(connection)
    operations(connection).alter_column("t", "c0", server_default=RANDOM, existing_type=sa.CHAR(32))
    new_row(connection, model((sa.Uuid, RANDOM)))


@pytest.mark.parametrize("default", ["12:00", "0"])
def test_a_wrong_default_of_a_time_column_is_not_taken_for_an_interval(connection, default):
    model((sa.DateTime, None)).create(connection)
    with pytest.raises(sa.exc.CompileError, match="an Interval, pass that as existing_type"):
        operations(connection).alter_column("t", "c0", server_default=default)


@pytest.mark.parametrize("scheme", ["sqlite+dqlite"])
@pytest.mark.parametrize(
    ("before", "default", "after"),
    [
        (sa.String, "09:00", sa.Time),
        (sa.Date, "2020-01-01", sa.DateTime),
        (sa.Text, "a", sa.LargeBinary),
    ],
)
def test_code_for_sqlite_keeps_a_constant_in_a_change_of_type(connection, before, default, after):
    model((before, default)).create(connection)
    retype(connection, after, existing_type=before)
    assert differences(connection, model((after, default))) == []


@pytest.mark.parametrize(
    ("declared", "kind", "problem"),
    [
        ("DATE DEFAULT CURRENT_DATE", sa.DateTime, "may stand for now"),
        ("TEXT DEFAULT (hex(randomblob(16)))", sa.Uuid, "not a valid CHAR"),
        ("TEXT DEFAULT (strftime('%FT%TZ'))", sa.DateTime, "not a valid DATETIME"),
        ("INTEGER DEFAULT (unixepoch())", sa.DateTime, "not a valid DATETIME"),
    ],
)
def test_a_default_that_cannot_follow_is_refused(connection, declared, kind, problem):
    connection.exec_driver_sql(f"CREATE TABLE t (c0 {declared})")
    with pytest.raises(CommandError, match=f"t.c0 has the default .*{problem}"):
        retype(connection, kind)
    connection.rollback()
    retype(connection, kind, server_default=RANDOM if kind is sa.Uuid else sa.func.current_date())


def test_a_script_fails_for_a_default_that_does_not_fit(connection):
    table = model((sa.Text, "soon"))
    table.create(connection)
    output = io.StringIO()
    options = {"as_sql": True, "output_buffer": output}
    op = Operations(MigrationContext.configure(dialect=connection.dialect, opts=options))
    with op.batch_alter_table("t", copy_from=table) as batch:
        batch.alter_column("c0", type_=sa.Date)
    *rebuild, guard = dqlite_dbapi.sql.split(output.getvalue())
    for statement in rebuild:
        connection.exec_driver_sql(statement)
    with pytest.raises(sa.exc.DBAPIError, match="c0 has the default"):
        connection.exec_driver_sql(guard)


def test_the_steps_of_the_changelog_repair_a_table_of_version_0_7_0(connection):
    declared = f"c0 CHAR(32) DEFAULT {random_uuid(hyphens=True)}, c1 DATETIME DEFAULT '30 minutes'"
    declared += ", c2 BLOB DEFAULT 'abc'"
    connection.exec_driver_sql(f"CREATE TABLE t (id INTEGER, {declared})")
    connection.exec_driver_sql("INSERT INTO t (id) VALUES (2)")
    table = model((sa.Uuid, RANDOM), (sa.Interval, "30 minutes"), (sa.LargeBinary, "abc"))
    slot = timedelta(minutes=30)

    retype(connection, sa.Uuid)
    op = operations(connection)
    op.alter_column("t", "c1", server_default="30 minutes", existing_type=sa.Interval)
    op.execute(table.update().where(sa.text("c1 = '30 minutes'")).values(c1=slot))
    op.alter_column("t", "c2", server_default="abc", existing_type=sa.LargeBinary)
    op.execute(table.update().where(sa.text("c2 = 'abc'")).values(c2=b"abc"))

    found = table.c.c0 == connection.scalar(sa.select(table.c.c0)), table.c.c1 == slot
    assert connection.execute(table.delete().where(*found, table.c.c2 == b"abc")).rowcount == 1
    assert new_row(connection, table)[1:] == (slot, b"abc")
