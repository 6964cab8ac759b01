"""A user's own Impl class takes effect, and does not switch off our support."""

from __future__ import annotations

import pytest
import sqlalchemy as sa
from alembic.ddl import impl
from alembic.ddl.impl import DefaultImpl
from alembic.ddl.sqlite import SQLiteImpl
from alembic.migration import MigrationContext
from alembic.util import CommandError

from sqlalchemy_dqlite.alembic import DqliteImpl
from tests.support.migrations import output, run_revisions


@pytest.fixture(params=["dqlite", "sqlite+dqlite"])
def scheme(request):
    return request.param


@pytest.fixture(autouse=True)
def own_registry(monkeypatch):
    registry = getattr(impl, "BaseImpl", impl)  # the module has it before Alembic 1.21
    monkeypatch.setattr(registry, "_impls", dict(registry._impls))


@pytest.mark.parametrize("base", [SQLiteImpl, DefaultImpl, DqliteImpl])
def test_custom_impl_class_is_combined_with_dqlite_support(make_engine, base):
    db, created = make_engine("&foreign_keys=true"), []

    class Own(base):
        __dialect__ = db.dialect.name

        def create_table(self, table, **kw):
            created.append(table.name)
            super().create_table(table, **kw)

    def revision(op):
        op.create_table("p", sa.Column("id", sa.Integer, primary_key=True))
        op.execute("CREATE TABLE c (p REFERENCES p ON DELETE CASCADE)")
        op.execute("INSERT INTO p VALUES (1)")
        op.execute("INSERT INTO c VALUES (1)")
        with op.batch_alter_table("p", recreate="always") as batch:
            batch.add_column(sa.Column("name", sa.Text))
        op.rename_table("c", "children")
        assert op.get_bind().connection.driver_connection.locks == {"dqlite_migration_lock"}

    with db.connect() as connection:
        run_revisions(connection, [revision])
        assert connection.exec_driver_sql("SELECT * FROM children").all() == [(1,)]
    assert created == ["p"]


def test_batch_calls_custom_impl_methods_or_warns_that_it_skips_them(db, own_log):
    added = []

    class Own(SQLiteImpl):
        __dialect__ = db.dialect.name

        def add_column(self, table_name, column, **kw):
            added.append(column.name)
            super().add_column(table_name, column, **kw)

        def prep_table_for_batch(self, batch_impl, table):
            raise AssertionError

    def revision(op):
        op.execute("CREATE TABLE t (a INTEGER)")
        for name, recreate in (("b", "auto"), ("c", "always")):
            with op.batch_alter_table("t", recreate=recreate) as batch:
                batch.add_column(sa.Column(name, sa.Text))

    with db.connect() as connection:
        run_revisions(connection, [revision])
    assert [column["name"] for column in sa.inspect(db).get_columns("t")] == ["a", "b", "c"]
    assert added == ["b"]
    assert "does not call add_column, prep_table_for_batch of Own" in own_log.messages[-1]


@pytest.mark.slow
def test_custom_impl_defined_before_dqlite_is_imported_is_still_combined():
    assert output(
        "from alembic.ddl.sqlite import SQLiteImpl",
        "class Own(SQLiteImpl): __dialect__ = 'dqlite'",
        "from sqlalchemy_dqlite.alembic import DqliteImpl",
        "from alembic.migration import MigrationContext",
        "impl = MigrationContext.configure(dialect_name='dqlite').impl",
        "print(isinstance(impl, Own), isinstance(impl, DqliteImpl))",
    ) == ["True True"]


def test_a_class_that_skips_our_constructor_is_refused():
    class Own(SQLiteImpl):
        __dialect__ = "dqlite"

        def __init__(self, *args):
            SQLiteImpl.__init__(self, *args)

    with pytest.raises(CommandError, match=r"\.Own cannot be combined.*super\(\)"):
        MigrationContext.configure(dialect_name="dqlite")


def test_a_class_that_cannot_be_extended_is_refused():
    class Own(SQLiteImpl):
        __dialect__ = "dqlite"

        def __init_subclass__(cls):
            raise TypeError("final")

    with pytest.raises(CommandError, match=r"\.Own cannot be combined.*final"):
        MigrationContext.configure(dialect_name="dqlite")


def test_on_sqlite_a_subclass_of_the_registered_class_is_used():
    dialect = MigrationContext.configure(dialect_name="sqlite").dialect

    class Own(DefaultImpl.get_by_dialect(dialect)):
        __dialect__ = "sqlite"

    assert type(MigrationContext.configure(dialect=dialect).impl) is Own
    assert not issubclass(Own, DqliteImpl)
