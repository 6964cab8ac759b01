"""Alembic with its own stock env.py: nothing in it knows dqlite."""

from __future__ import annotations

import subprocess
import sys
from importlib.metadata import entry_points
from types import ModuleType

import pytest
import sqlalchemy as sa
from alembic import autogenerate, command
from alembic.ddl.sqlite import SQLiteImpl
from alembic.migration import MigrationContext
from alembic.operations import Operations

from tests.support.migrations import Migrations

pytestmark = [pytest.mark.versions, pytest.mark.windows]

TABLES = """
    op.create_table(
        "parents",
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("name", sa.String(20), nullable=False),
    )
    op.create_table(
        "children",
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("active", sa.Boolean),
        sa.Column("parent_id", sa.Integer, sa.ForeignKey("parents.id", ondelete="CASCADE")),
    )
    op.execute("INSERT INTO parents VALUES (1, 'Ann')")
    op.execute("INSERT INTO children VALUES (1, 1, 1), (2, NULL, 1)")
"""
NO_TABLES = """
    op.drop_table("children")
    op.drop_table("parents")
"""
BATCH = """
    with op.batch_alter_table("parents") as batch:
        batch.alter_column("name", new_column_name="title", type_=sa.String(40))
        batch.add_column(sa.Column("born", sa.DateTime))
        batch.create_check_constraint("ck_title", "title <> ''")
"""
NO_BATCH = """
    with op.batch_alter_table("parents") as batch:
        batch.drop_constraint("ck_title", type_="check")
        batch.drop_column("born")
        batch.alter_column("title", new_column_name="name", type_=sa.String(20))
"""


@pytest.fixture(params=["dqlite", "sqlite+dqlite"])
def scheme(request):
    return request.param


@pytest.fixture
def migrations(tmp_path, members, url_for, scheme):
    return Migrations(tmp_path, url_for(members.addresses, scheme))


def columns(db, table):
    return [column["name"] for column in sa.inspect(db).get_columns(table)]


def test_upgrade_and_downgrade_work_with_the_stock_env_py(migrations, db):
    migrations.add(TABLES, NO_TABLES)
    migrations.add(BATCH, NO_BATCH)
    command.upgrade(migrations.config, "head")
    assert columns(db, "parents") == ["id", "title", "born"]
    assert [check["name"] for check in sa.inspect(db).get_check_constraints("parents")] == [
        "ck_title"
    ]
    with db.connect() as connection:
        rows = connection.exec_driver_sql("SELECT * FROM parents").all()
        children = connection.exec_driver_sql("SELECT count(*) FROM children").scalar()
    assert [tuple(row) for row in rows] == [(1, "Ann", None)]
    assert children == 2
    command.downgrade(migrations.config, "-1")
    assert columns(db, "parents") == ["id", "name"]
    command.downgrade(migrations.config, "base")
    assert sa.inspect(db).get_table_names() == ["alembic_version"]


def test_a_failed_migration_leaves_nothing(migrations, db):
    migrations.add(TABLES)
    migrations.add(BATCH + '\n    op.execute("INSERT INTO nothing VALUES (1)")\n')
    with pytest.raises(sa.exc.DBAPIError):
        command.upgrade(migrations.config, "head")
    assert sa.inspect(db).get_table_names() == []


def test_a_failed_migration_keeps_the_one_before(migrations, db):
    migrations.add(TABLES)
    command.upgrade(migrations.config, "head")
    migrations.add(BATCH + '\n    raise RuntimeError("no")\n')
    with pytest.raises(RuntimeError):
        command.upgrade(migrations.config, "head")
    assert columns(db, "parents") == ["id", "name"]
    with db.connect() as connection:
        assert MigrationContext.configure(connection).get_current_heads() == ("1",)


def test_ensure_version_creates_only_the_version_table(migrations, db):
    command.ensure_version(migrations.config)
    assert sa.inspect(db).get_table_names() == ["alembic_version"]


OFFLINE_BATCH = """
    parents = sa.Table(
        "parents",
        sa.MetaData(),
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("name", sa.String(20), nullable=False),
    )
    with op.batch_alter_table("parents", copy_from=parents) as batch:
        batch.alter_column("name", type_=sa.String(40))
"""


def test_offline_script_runs_and_keeps_child_rows_and_foreign_keys(migrations, make_engine):
    migrations.add(TABLES)
    migrations.add(OFFLINE_BATCH)
    command.upgrade(migrations.config, "head", sql=True)
    db = make_engine("&foreign_keys=true")
    with db.connect() as connection:
        connection.connection.driver_connection.executescript(migrations.output.getvalue())
        assert MigrationContext.configure(connection).get_current_heads() == ("2",)
        assert connection.exec_driver_sql("SELECT count(*) FROM children").scalar() == 2
        assert connection.exec_driver_sql("PRAGMA foreign_keys").scalar() == 1


def test_upgrade_and_downgrade_work_with_the_async_template(tmp_path, members, url_for, db):
    url = url_for(members.addresses, "dqlite+aio")
    migrations = Migrations(tmp_path, url, "async")
    migrations.add(TABLES, NO_TABLES)
    migrations.add(BATCH, NO_BATCH)
    command.upgrade(migrations.config, "head")
    assert columns(db, "parents") == ["id", "title", "born"]
    command.downgrade(migrations.config, "base")
    assert sa.inspect(db).get_table_names() == ["alembic_version"]


def test_plain_sqlite_keeps_alembics_default_implementation(tmp_path):
    engine = sa.create_engine(f"sqlite:///{tmp_path / 'file.db'}")
    with engine.connect() as connection:
        context = MigrationContext.configure(connection)
        assert type(context.impl) is SQLiteImpl
        assert context.impl.transactional_ddl is False
    engine.dispose()


WITHOUT_PLUGINS = """
import importlib.metadata
import sys
from importlib.metadata import entry_points
from types import ModuleType

entry_points = importlib.metadata.entry_points
importlib.metadata.entry_points = lambda **kw: (
    () if kw.get("group") == "alembic.plugins" else entry_points(**kw)
)
import sqlalchemy

engine = sqlalchemy.create_engine("dqlite:///early")
assert not any(name.startswith("alembic") for name in sys.modules)
from alembic.migration import MigrationContext

for url in ("dqlite:///late", "sqlite+dqlite:///late"):
    sqlalchemy.create_engine(url)
    assert MigrationContext.configure(url=url).impl.transactional_ddl
"""


@pytest.mark.slow
def test_support_is_registered_on_an_alembic_without_plugins():
    subprocess.run([sys.executable, "-W", "error", "-c", WITHOUT_PLUGINS], check=True)


def test_every_alembic_can_load_the_plugin():
    """Versions 1.18.0 to 1.20.0 iterate over what the entry point gives, later want a module."""
    (entry,) = entry_points(group="alembic.plugins", name="dqlite")
    loaded = entry.load()
    assert isinstance(loaded, ModuleType)
    assert [callable(module.setup) for module in loaded] == [True]


def test_both_dialect_names_use_transactional_ddl(db):
    with db.connect() as connection:
        context = MigrationContext.configure(connection)
        assert context.impl.transactional_ddl is True


def test_create_rename_and_drop_work_without_batch_mode(db):
    with db.begin() as connection:
        op = Operations(MigrationContext.configure(connection))
        op.create_table("old", sa.Column("id", sa.Integer, primary_key=True))
        op.rename_table("old", "new")
        op.add_column("new", sa.Column("a", sa.Boolean, server_default=sa.false()))
        op.alter_column("new", "a", new_column_name="b")
        op.create_index("ix_b", "new", ["b"])
    assert columns(db, "new") == ["id", "b"]
    with db.begin() as connection:
        op = Operations(MigrationContext.configure(connection))
        op.drop_index("ix_b", "new")
        op.drop_table("new")
    assert sa.inspect(db).get_table_names() == []


def test_dates_survive_a_change_of_type(db):
    values = ("2020-01-02", "2020-01-02 00:00:00.000000", "2020-01-02 03:04:05", "03:04:05")
    before = sa.Date(), sa.DateTime(), sa.String(30), sa.Text()
    after = sa.DateTime(), sa.Date(), sa.TIMESTAMP(), sa.Time()
    with db.begin() as connection:
        op = Operations(MigrationContext.configure(connection))
        op.create_table("t", *(sa.Column(f"c{n}", kind) for n, kind in enumerate(before)))
        connection.exec_driver_sql("INSERT INTO t VALUES (?, ?, ?, ?)", values)
        with op.batch_alter_table("t") as batch:
            for number, kind in enumerate(after):
                batch.alter_column(f"c{number}", type_=kind)
        found = tuple(connection.exec_driver_sql("SELECT * FROM t").one())
    assert found == (
        "2020-01-02 00:00:00.000000",
        "2020-01-02",
        *(f"{each}.000000" for each in values[2:]),
    )


def test_rebuild_preserves_the_autoincrement_counter(db):
    table = sa.Table(
        "t",
        sa.MetaData(),
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("n", sa.Integer),
        sqlite_autoincrement=True,
    )
    table.create(db)
    with db.begin() as connection:
        connection.execute(table.insert(), [{"id": 1}, {"id": 7}])
        connection.execute(table.delete().where(table.c.id == 7))
        op = Operations(MigrationContext.configure(connection))
        for kind in (sa.String(9), sa.Integer()):
            with op.batch_alter_table("t") as batch:
                batch.alter_column("n", type_=kind)
        assert connection.execute(table.insert()).inserted_primary_key == (8,)


def test_foreign_keys_follow_a_renamed_column(make_engine):
    db = make_engine("&foreign_keys=true")
    metadata = sa.MetaData()
    sa.Table("parent", metadata, sa.Column("id", sa.Integer, primary_key=True))
    sa.Table("child", metadata, sa.Column("parent", sa.ForeignKey("parent.id")))
    metadata.create_all(db)
    with db.begin() as connection:
        op = Operations(MigrationContext.configure(connection))
        with op.batch_alter_table("parent") as batch:
            batch.alter_column("id", new_column_name="number", existing_type=sa.Integer())
    with db.begin() as connection:
        connection.exec_driver_sql("INSERT INTO parent VALUES (1)")
        connection.exec_driver_sql("INSERT INTO child VALUES (1)")


def test_views_and_triggers_keep_working_after_their_table_is_rebuilt(db):
    with db.begin() as connection:
        op = Operations(MigrationContext.configure(connection))
        for sql in (
            "CREATE TABLE t (a INTEGER)",
            "CREATE TABLE other (a INTEGER)",
            "CREATE VIEW v AS SELECT a FROM t",
            "CREATE TRIGGER copy AFTER INSERT ON other BEGIN INSERT INTO t VALUES (new.a); END",
        ):
            op.execute(sql)
        with op.batch_alter_table("t") as batch:
            batch.alter_column("a", type_=sa.String(9))
        op.execute("INSERT INTO other VALUES (7)")
        assert connection.exec_driver_sql("SELECT a FROM v").scalar() == "7"
        assert connection.exec_driver_sql("PRAGMA legacy_alter_table").scalar() == 0


def test_rebuild_preserves_colons_in_defaults_checks_and_indexes(db):
    rest = """t (id INTEGER PRIMARY KEY, kind TEXT DEFAULT '{"on":true}', n INTEGER,
    CONSTRAINT ck CHECK (kind <> ' :no'))"""
    with db.begin() as connection:
        connection.exec_driver_sql(f"CREATE TABLE {rest}")
        connection.exec_driver_sql("CREATE INDEX ix ON t (n) WHERE kind <> ' :no'")
        op = Operations(MigrationContext.configure(connection))
        with op.batch_alter_table("t") as batch:
            batch.alter_column("n", type_=sa.String(9))
        connection.exec_driver_sql("INSERT INTO t (id) VALUES (1)")
        assert connection.exec_driver_sql("SELECT kind FROM t").scalar() == '{"on":true}'
        found = connection.exec_driver_sql("SELECT sql FROM sqlite_master").scalars()
        assert ["' :no'" in sql for sql in found] == [True, True]


def test_rebuild_preserves_the_collation_of_a_renamed_column(db):
    kind = sa.String(9, collation="NOCASE")
    table = sa.Table("t", sa.MetaData(), sa.Column("a", kind), sa.Column("b", sa.Integer))
    table.create(db)
    with db.begin() as connection:
        connection.execute(table.insert().values(a="Ann"))
        op = Operations(MigrationContext.configure(connection))
        with op.batch_alter_table("t") as batch:
            batch.alter_column("a", new_column_name="name")
            batch.alter_column("b", type_=sa.String(9))
        found = connection.exec_driver_sql("SELECT name FROM t WHERE name = 'ANN'")
        assert found.scalar() == "Ann"


@pytest.fixture
def metadata():
    kinds = [
        sa.Boolean, sa.Date, sa.DateTime, sa.TIMESTAMP, sa.Time, sa.Interval, sa.Integer,
        sa.BigInteger, sa.SmallInteger, sa.Float, sa.Double, sa.Numeric(10, 2), sa.String(9),
        sa.Text, sa.LargeBinary, sa.Uuid, sa.JSON, sa.Enum("a", "b", name="kind"),
    ]  # fmt: skip
    metadata = sa.MetaData()
    columns = [sa.Column(f"c{number}", kind) for number, kind in enumerate(kinds)]
    sa.Table("all_types", metadata, sa.Column("id", sa.Integer, primary_key=True), *columns)
    child = sa.Table(
        "child",
        metadata,
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("parent", sa.ForeignKey("all_types.id", name="fk_parent"), index=True),
        sa.Column("flag", sa.Boolean, nullable=False, server_default=sa.false()),
        sa.Column("made", sa.DateTime, server_default=sa.func.current_timestamp()),
        sa.UniqueConstraint("parent", "flag", name="uq_pair"),
    )
    sa.Index("ix_flag", child.c.flag, sqlite_where=child.c.flag)
    return metadata


def differences(db, metadata):
    with db.connect() as connection:
        context = MigrationContext.configure(connection, opts={"compare_server_default": True})
        return autogenerate.compare_metadata(context, metadata)


def test_autogenerate_finds_no_changes_after_create_all(db, metadata):
    metadata.create_all(db)
    assert differences(db, metadata) == []


def test_autogenerate_sees_a_changed_type(db, metadata):
    metadata.create_all(db)
    other = sa.MetaData()
    metadata.tables["all_types"].to_metadata(other).c.c0.type = sa.DateTime()
    metadata.tables["child"].to_metadata(other)
    ((change,),) = differences(db, other)
    assert change[0] == "modify_type"


def test_autogenerate_finds_no_changes_for_columns_created_by_raw_sql(db):
    with db.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE t (b BOOLEAN, d DATE, m DATETIME, s TIMESTAMP)")
    metadata = sa.MetaData()
    sa.Table(
        "t",
        metadata,
        sa.Column("b", sa.Boolean),
        sa.Column("d", sa.Date),
        sa.Column("m", sa.DateTime),
        sa.Column("s", sa.TIMESTAMP),
    )
    assert differences(db, metadata) == []


def test_autogenerate_finds_no_changes_for_timestamps_of_earlier_releases(db):
    with db.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE t (s TIMESTAMP_CHAR)")
        connection.exec_driver_sql("INSERT INTO t VALUES ('2026-01-31 12:30:00.000000')")
    metadata = sa.MetaData()
    sa.Table("t", metadata, sa.Column("s", sa.TIMESTAMP))
    assert differences(db, metadata) == []
    reflected = sa.Table("t", sa.MetaData(), autoload_with=db)
    with db.connect() as connection:
        assert connection.scalar(sa.select(reflected.c.s)).year == 2026


@pytest.mark.slow
def test_alembic_support_can_be_imported_before_alembic_itself():
    code = (
        "import sqlalchemy_dqlite.alembic\n"
        "from alembic.ddl.impl import DefaultImpl\n"
        "from types import SimpleNamespace\n"
        "kind = DefaultImpl.get_by_dialect(SimpleNamespace(name='dqlite'))\n"
        "assert kind.__name__ == 'DqliteImpl', kind"
    )
    subprocess.run([sys.executable, "-c", code], check=True)
