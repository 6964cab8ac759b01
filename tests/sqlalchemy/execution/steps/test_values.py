"""A value that its column would lose, or could not return, is refused wherever it is written."""

from __future__ import annotations

import enum
import io
import math
from datetime import date
from decimal import Decimal
from uuid import UUID

import pytest
import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import orm

from sqlalchemy_dqlite import insert

pytestmark = pytest.mark.oldest

TOKEN = "9b2f6c1e-7a44-4d0b-8f31-5c2e9d7a1b60"
STATE = sa.Enum("new", "paid", name="state")
Color = enum.Enum("Color", {"RED": "r", "BLUE": "b"})


class Lowered(sa.TypeDecorator):
    impl = STATE
    cache_ok = True

    def process_bind_param(self, value, dialect):
        return value and value.lower()


class Size(sa.TypeDecorator):
    impl = sa.Integer
    cache_ok = True

    def process_bind_param(self, value, dialect):
        return {"small": 1, "large": 2}.get(value, value)


class Length(sa.TypeDecorator):
    impl = sa.Integer
    cache_ok = True

    def bind_expression(self, value):
        return sa.func.length(value)


class Lenient(sa.Enum):
    def result_processor(self, dialect, coltype):
        return None


class Hyphenated(sa.TypeDecorator):
    impl = sa.Uuid(as_uuid=False)
    cache_ok = True

    def bind_processor(self, dialect):
        return None


#: A type, a value that fits, and one that does not.
KINDS = {
    "enum": (STATE, "paid", "payed"),
    "enum class": (sa.Enum(Color), "RED", "r"),
    "decorated enum": (Lowered(), "PAID", "PAYED"),
    "uuid": (sa.Uuid(as_uuid=False), TOKEN, "5f0c"),
    "integer": (sa.Integer(), "12", ""),
    "decorated integer": (Size(), "small", "medium"),
    "variant": (sa.String().with_variant(sa.BigInteger(), "dqlite"), "12", "twelve"),
    "float": (sa.Float(), 1.5, math.nan),
}


def table_of(kind, **options):
    key = sa.Column("id", sa.Integer, primary_key=True)
    return sa.Table("t", sa.MetaData(), key, sa.Column("the a", kind, key="a", **options))


@pytest.fixture
def connection(db):
    with db.connect() as opened:
        yield opened
        opened.rollback()


def writes(t, value):
    """The arguments of `execute()` for each way to store a value."""
    typed = sa.literal(value, t.c.a.type)
    listed = sa.values(sa.column("v", t.c.a.type), name="listed").data([(value,)])
    return [
        (t.insert(), {"a": value}),
        (t.insert().values(a=value),),
        (t.insert().values(a=None), {"a": value}),
        (t.insert(), [{"a": None}, {"a": value}]),
        (t.insert().returning(t.c.id), [{"a": None}, {"a": value}]),
        (t.insert().values([{"a": None}, {"a": value}]),),
        (t.insert().values([(None, value), (None, None)]),),
        (t.insert().from_select(["a"], sa.select(typed)),),
        (t.insert().from_select(["a"], sa.union(sa.select(sa.null()), sa.select(typed))),),
        (t.insert().from_select(["a"], sa.select(listed)),),
        (t.insert().from_select(["id", "a"], sa.select(sa.text("NULL"), typed)),),
        (t.update(), {"a": value}),
        (t.update().values(a=sa.bindparam("new")), [{"new": None}, {"new": value}]),
        (t.update().ordered_values((t.c.a, value)),),
        (sa.update(t.alias()).values(a=value),),
        (t.update().values(a=value).where(t.c.id.in_([1, 2])),),
        (t.update().values(a=sa.case((t.c.id.in_([1, 2]), typed), else_=t.c.a)),),
        (t.update().values(a=sa.func.coalesce(t.c.a, typed)),),
        (t.update().values(a=sa.cast(value, t.c.a.type)),),
        (t.update().values(a=sa.type_coerce(value, t.c.a.type)),),
        (t.update().values(a=sa.select(typed).scalar_subquery()),),
        (insert(t).values(id=1).on_conflict_do_update(["id"], set_={"a": value}),),
        (insert(t).values(id=1, a=value).on_conflict_do_nothing(),),
    ]


@pytest.mark.parametrize("name", KINDS)
def test_each_way_to_write_refuses_an_unfit_value(connection, name):
    kind, good, bad = KINDS[name]
    t = table_of(kind)
    t.create(connection)
    for fitting, unfit in zip(writes(t, good), writes(t, bad), strict=True):
        connection.execute(*fitting).close()
        with pytest.raises(sa.exc.DataError, match=r"cannot store .* in t\.the a: .*Pass"):
            connection.execute(*unfit)
        connection.execute(*fitting).close()  # the cached statement has kept no value
    assert len(set(connection.scalars(sa.select(t.c.a))) - {None}) == 1


@pytest.mark.parametrize(
    ("kind", "values"),
    [
        (sa.Integer, ["1.5", "1,000", "1_000", "0x10", "١٢", "9" * 19, "1e99999999", "nan"]),
        (sa.Integer, [math.nan, math.inf, 1e30, b"1", date(2026, 1, 5)]),
        (sa.Double, [math.nan, "nan"]),
        (sa.Uuid(as_uuid=False), ["", "None", f"{TOKEN}0", f"{TOKEN}\n", "g" * 32]),
        (STATE, ["", "PAID"]),
    ],
)
def test_the_error_names_the_value(connection, kind, values):
    t = table_of(kind)
    for value in values:
        with pytest.raises(sa.exc.DataError) as raised:
            connection.execute(t.insert(), {"a": value})
        assert str(value).strip().replace("-", "") in str(raised.value.orig).replace("-", "")


@pytest.mark.parametrize(
    ("kind", "given", "stored"),
    [
        (sa.Integer, [" -12 ", "+7", "12.0", "1e3", 3.0, True], [-12, 7, 12, 1000, 3, 1]),
        (sa.Integer, [2418.75, 2.5, Decimal("2.5"), Decimal("-0.5")], [2419, 2, 3, -1]),
        (sa.Float, [math.inf, 2, "1.5"], [math.inf, 2, 1.5]),
        (sa.Uuid(as_uuid=False), [TOKEN.upper(), UUID(TOKEN).hex], [TOKEN, TOKEN]),
        (sa.Enum(Color, values_callable=lambda _: "rb"), ["r", Color.BLUE], [*Color]),
        (Length, ["abc"], [3]),
        (Lenient("new", native_enum=False), ["other"], ["other"]),
        (Hyphenated, [TOKEN], [TOKEN]),
    ],
)
def test_values_that_their_type_can_read_are_stored(connection, kind, given, stored):
    t = table_of(kind)
    t.create(connection)
    connection.execute(t.insert(), [{"a": value} for value in given])
    assert connection.scalars(sa.select(t.c.a)).all() == stored


def test_an_adapter_of_the_driver_decides_what_is_sent(connection):
    t = table_of(sa.Integer)
    t.create(connection)
    connection.connection.driver_connection.register_adapter(date, date.toordinal)
    assert connection.scalar(t.insert().returning(t.c.a), {"a": date.min}) == 1


@pytest.mark.parametrize("name", KINDS)
def test_conditions_and_operands_may_have_any_value(connection, name):
    kind, good, bad = KINDS[name]
    t = table_of(kind)
    t.create(connection)
    typed = sa.literal(bad, kind)
    by_name = sa.select(t.c.a).where(t.c.a == sa.bindparam("a"))
    for arguments in (
        (t.insert().values(a=good).returning(typed.is_(None)),),
        (t.update().values(a=good).where(t.c.a == bad),),
        (t.update().values(a=sa.case((t.c.a.in_([bad]), None), else_=t.c.a)),),
        (t.update().values(a=sa.func.nullif(t.c.a, typed)),),
        (t.insert().values(a=sa.func.nullif(sa.null(), sa.bindparam("a"))), {"a": bad}),
        (t.insert().from_select(["a"], by_name), {"a": bad}),
        (
            insert(t)
            .values(id=1)
            .on_conflict_do_update(["id"], set_={"a": good}, where=t.c.a == bad),
        ),
    ):
        connection.execute(*arguments).close()
    assert len(connection.execute(t.select()).all()) == 2


def test_an_emptied_field_may_become_null_in_sql(connection):
    t = table_of(sa.Integer)
    t.create(connection)
    assert connection.scalar(t.insert().values(a=sa.func.nullif("", "")).returning(t.c.a)) is None


def test_a_plain_text_in_an_expression_is_judged_by_its_column(connection):
    for kind, value in ((STATE, "payed"), (sa.Float, "n/a"), (sa.Uuid, TOKEN)):
        t = table_of(kind)
        with pytest.raises(sa.exc.DataError, match=value):
            connection.execute(t.update().values(a=sa.case((t.c.id == 1, value))))


@pytest.mark.parametrize("default", ["payed", lambda: "payed"])
def test_defaults_are_checked(connection, default):
    t = table_of(STATE, default=default, onupdate=default)
    for statement in (
        t.insert(),
        t.insert().values([{"id": 1, "a": "new"}, {"id": 2}]),
        t.insert().from_select(["id"], sa.select(1)),
        t.update().values(id=2),
    ):
        with pytest.raises(sa.exc.DataError, match="'payed'"):
            connection.execute(statement)


def test_the_orm_is_checked(connection):
    class Base(orm.DeclarativeBase):
        pass

    class Item(Base):
        __tablename__ = "item"
        id = sa.Column(sa.Integer, primary_key=True)
        status = sa.Column("state", STATE)

    class Book(Item):
        __tablename__ = "book"
        id = sa.Column(sa.ForeignKey(Item.id), primary_key=True)
        pages = sa.Column(sa.Integer)

    Base.metadata.create_all(connection)
    with orm.Session(connection, join_transaction_mode="create_savepoint") as session:
        session.add(Book(id=1, status="new", pages=1))
        session.commit()
        for write in (
            lambda: session.add_all([Item(status="new"), Item(status="payed")]),
            lambda: setattr(session.get(Book, 1), "pages", "many"),
            lambda: session.execute(sa.insert(Book), [{"status": "payed", "pages": 1}]),
            lambda: session.execute(sa.insert(Book), [{"status": "new", "pages": "many"}]),
            lambda: session.execute(sa.insert(Item).values(status="payed").returning(Item)),
            lambda: session.execute(sa.insert(Item).values([{"status": "payed"}] * 2)),
            lambda: session.execute(sa.update(Item), [{"id": 1, "status": "payed"}]),
            lambda: session.execute(sa.update(Item).values(status="payed")),
            lambda: session.query(Item).update({"status": "payed"}),
        ):
            with pytest.raises(sa.exc.DataError, match=r"item\.state|book\.pages"):
                _ = write(), session.flush()
            session.rollback()
        assert [(each.status, each.pages) for each in session.query(Book)] == [("new", 1)]


@pytest.mark.parametrize("name", KINDS)
@pytest.mark.parametrize("is_offline", [False, True])
def test_revisions_are_checked(connection, name, is_offline):
    kind, good, bad = KINDS[name]
    table_of(kind).create(connection)
    script = io.StringIO()
    options = {"as_sql": True, "literal_binds": True, "output_buffer": script}
    op = Operations(
        MigrationContext.configure(dialect_name="dqlite", opts=options)
        if is_offline
        else MigrationContext.configure(connection)
    )
    t = sa.table("t", sa.column("the a", kind))
    for write in (
        lambda value: op.bulk_insert(t, [{"the a": value}]),
        lambda value: op.execute(t.update().values({"the a": value})),
        lambda value: op.execute(t.insert().values([{"the a": good}, {"the a": value}])),
        lambda value: op.execute(t.update().values({"the a": op.inline_literal(value, kind)})),
    ):
        write(good)
        # SQLAlchemy itself cannot write a text as the literal of an integer.
        with pytest.raises(sa.exc.SQLAlchemyError, match=r"cannot store|not render literal"):
            write(bad)
        write(good)
    assert script.getvalue().count(";") == 8 * is_offline


@pytest.mark.parametrize(("kind", "default"), [(STATE, "payed"), (sa.Integer, sa.text("''"))])
def test_an_unfit_server_default_is_refused(connection, kind, default):
    op = Operations(MigrationContext.configure(connection))
    op.create_table("t", sa.Column("a", kind))
    for change in (
        lambda: op.create_table("u", sa.Column("a", kind, server_default=default)),
        lambda: op.add_column("t", sa.Column("b", kind, server_default=default)),
        lambda: op.alter_column("t", "a", type_=kind, server_default=default),
    ):
        with pytest.raises(sa.exc.CompileError, match=r"as the default of column [ab]: .*Pass"):
            change()


def test_a_stored_unfit_default_does_not_stop_a_migration(connection):
    connection.exec_driver_sql("CREATE TABLE t (a INTEGER DEFAULT '', b INTEGER)")
    t = sa.Table("t", sa.MetaData(), autoload_with=connection)
    op = Operations(MigrationContext.configure(connection))
    with op.batch_alter_table("t", copy_from=t, recreate="always") as batch:
        batch.drop_column("b")


def test_named_parameters_are_checked(make_engine):
    with make_engine(paramstyle="named").connect() as connection, pytest.raises(sa.exc.DataError):
        connection.execute(table_of(STATE).insert(), [{"a": "new"}, {"a": "payed"}])


@pytest.mark.parametrize("scheme", ["sqlite+dqlite"])
def test_programs_for_sqlite_store_any_value(connection):
    t = table_of(sa.Integer, server_default="")
    t.create(connection)
    connection.execute(t.insert(), {"a": "twelve"})
    connection.execute(t.insert())
    assert connection.scalars(sa.select(t.c.a)).all() == ["twelve", ""]
