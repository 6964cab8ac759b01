"""What the inspector says about tables made by the dialect."""

from __future__ import annotations

import pytest
import sqlalchemy as sa

pytestmark = pytest.mark.versions


@pytest.fixture
def metadata():
    metadata = sa.MetaData()
    sa.Table(
        "parents",
        metadata,
        sa.Column("area", sa.Integer, primary_key=True),
        sa.Column("number", sa.Integer, primary_key=True),
        sa.Column("active", sa.Boolean, server_default=sa.true()),
        sa.Column("born", sa.Date),
        sa.Column("seen", sa.DateTime, nullable=False),
        sa.Column("stamp", sa.TIMESTAMP, server_default=sa.func.current_timestamp()),
        sa.Column("double", sa.Integer, sa.Computed("number * 2")),
        sa.CheckConstraint("number > 0", name="ck_number"),
    )
    children = sa.Table(
        "children",
        metadata,
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("area", sa.Integer),
        sa.Column("number", sa.Integer),
        sa.Column("name", sa.String(40)),
        sa.ForeignKeyConstraint(
            ["area", "number"],
            ["parents.area", "parents.number"],
            name="fk_parent",
            ondelete="CASCADE",
        ),
        sa.UniqueConstraint("name", name="uq_name"),
    )
    sa.Index("ix_area", children.c.area, sqlite_where=children.c.area > 5)
    return metadata


@pytest.fixture
def inspector(db, metadata):
    metadata.create_all(db)
    with db.begin() as connection:
        connection.exec_driver_sql("CREATE VIEW names AS SELECT name FROM children")
    return sa.inspect(db)


def test_inspector_lists_tables_and_views(inspector):
    assert inspector.get_table_names() == ["children", "parents"]
    assert inspector.get_view_names() == ["names"]
    assert inspector.has_table("parents")
    assert not inspector.has_table("nothing")
    with pytest.raises(sa.exc.NoSuchTableError):
        inspector.get_columns("nothing")


def test_column_types_nullability_and_defaults_are_reflected(inspector, metadata):
    columns = {column["name"]: column for column in inspector.get_columns("parents")}
    for made in metadata.tables["parents"].columns:
        found = columns[made.name]
        assert isinstance(found["type"], made.type.as_generic().__class__)
        assert found["nullable"] == made.nullable
    assert columns["active"]["default"] == "1"
    assert columns["stamp"]["default"] == "CURRENT_TIMESTAMP"
    assert columns["double"]["computed"]["sqltext"] == "number * 2"
    assert isinstance(columns["stamp"]["type"], sa.TIMESTAMP)


def test_keys_and_constraints_are_reflected(inspector):
    assert inspector.get_pk_constraint("parents")["constrained_columns"] == ["area", "number"]
    (key,) = inspector.get_foreign_keys("children")
    assert key["name"] == "fk_parent"
    assert key["referred_table"] == "parents"
    assert key["constrained_columns"] == key["referred_columns"] == ["area", "number"]
    assert key["options"] == {"ondelete": "CASCADE"}
    (unique,) = inspector.get_unique_constraints("children")
    assert (unique["name"], unique["column_names"]) == ("uq_name", ["name"])
    (check,) = inspector.get_check_constraints("parents")
    assert (check["name"], check["sqltext"]) == ("ck_number", "number > 0")


def test_index_is_reflected_with_its_columns_and_where_clause(inspector):
    (index,) = inspector.get_indexes("children")
    assert (index["name"], index["column_names"], index["unique"]) == ("ix_area", ["area"], 0)
    assert "area > 5" in str(index["dialect_options"]["sqlite_where"])


def test_reflected_tables_can_be_made_again(db, inspector, make_engine):
    reflected = sa.MetaData()
    reflected.reflect(db)
    for table in reversed(reflected.sorted_tables):
        table.drop(db)
    assert sa.inspect(db).get_table_names() == []
    reflected.create_all(db)
    assert set(sa.inspect(db).get_table_names()) == {"children", "parents"}


def test_a_reflected_default_keeps_its_colons(db):
    column = sa.Column("options", sa.JSON, server_default='{"on":true}')
    sa.Table("t", sa.MetaData(), sa.Column("id", sa.Integer, primary_key=True), column).create(db)
    reflected = sa.Table("t", sa.MetaData(), autoload_with=db)
    reflected.drop(db)
    reflected.create(db)
    with db.begin() as connection:
        connection.execute(reflected.insert().values(id=1))
        assert connection.scalar(sa.select(reflected.c.options)) == {"on": True}


def test_inspector_lists_temporary_tables(db):
    with db.connect() as connection:
        connection.exec_driver_sql("CREATE TEMPORARY TABLE mine (n INTEGER)")
        assert sa.inspect(connection).get_temp_table_names() == ["mine"]


CHECKED = """
CREATE TABLE checked (
    id INTEGER PRIMARY KEY,
    low INTEGER CHECK (low > 0),
    high INTEGER,
    "odd name" TEXT DEFAULT 'x, y',
    total INTEGER GENERATED ALWAYS AS (low + high) STORED,
    twice INTEGER GENERATED ALWAYS AS (low * 2) VIRTUAL,
    CONSTRAINT ck_order CHECK (low < high AND "odd name" <> '(')
)
"""


@pytest.fixture
def checked(db):
    with db.begin() as connection:
        connection.exec_driver_sql(CHECKED)
    return sa.inspect(db)


def test_named_and_unnamed_checks_are_reflected(checked):
    found = {check["name"]: check["sqltext"] for check in checked.get_check_constraints("checked")}
    assert found == {None: "low > 0", "ck_order": "low < high AND \"odd name\" <> '('"}


def test_generated_columns_are_reflected_as_stored_or_virtual(checked):
    columns = {column["name"]: column for column in checked.get_columns("checked")}
    assert columns["total"]["computed"] == {"sqltext": "low + high", "persisted": True}
    assert columns["twice"]["computed"] == {"sqltext": "low * 2", "persisted": False}
    assert columns["odd name"]["default"] == "'x, y'"


def test_strict_and_without_rowid_options_are_reflected(db):
    made = sa.Table(
        "made",
        sa.MetaData(),
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("name", sa.TEXT),
        dqlite_strict=True,
        dqlite_with_rowid=False,
    )
    made.create(db)
    if sa.__version__ >= "2.1":
        options = sa.inspect(db).get_table_options("made")
        assert options == {"sqlite_with_rowid": False, "sqlite_strict": True}
    with db.connect() as connection, pytest.raises(sa.exc.DBAPIError):
        connection.execute(made.insert(), {"id": "not a number"})


def test_autoloaded_table_has_its_computed_columns_and_checks(db, checked):
    table = sa.Table("checked", sa.MetaData(), autoload_with=db)
    assert table.c.total.computed is not None
    assert {check.name for check in table.constraints if check.name} == {"ck_order", "checked_pkey"}
    with db.connect() as connection:
        connection.execute(table.insert(), {"low": 1, "high": 2})
        assert connection.execute(sa.select(table.c.total, table.c.twice)).one() == (3, 2)


def test_full_text_table_is_reflected_without_its_shadow_tables(db):
    documents = sa.table("documents", sa.column("title"), sa.column("body"))
    with db.begin() as connection:
        connection.exec_driver_sql("CREATE VIRTUAL TABLE documents USING fts5 (title, body)")
        rows = [{"title": "one", "body": "a quick fox"}, {"title": "two", "body": "a slow dog"}]
        connection.execute(documents.insert(), rows)
        match = sa.literal_column("documents").match("quick OR none")
        assert connection.scalars(sa.select(documents.c.title).where(match)).all() == ["one"]
    inspector = sa.inspect(db)
    assert inspector.get_table_names() == ["documents"]
    assert [column["name"] for column in inspector.get_columns("documents")] == ["title", "body"]
    reflected = sa.MetaData()
    reflected.reflect(db)
    reflected.drop_all(db)
    assert sa.inspect(db).get_table_names() == []


def test_shadow_tables_are_hidden_in_their_own_schema_whatever_their_case(db):
    with db.begin() as connection:
        connection.exec_driver_sql("ATTACH '' AS other")
        connection.exec_driver_sql("CREATE TABLE other.Notes_data (a)")
        connection.exec_driver_sql("CREATE VIRTUAL TABLE Notes USING fts5 (body)")
        connection.exec_driver_sql("CREATE VIRTUAL TABLE other.Mails USING fts5 (body)")
        inspector = sa.inspect(connection)
        assert inspector.get_table_names() == ["Notes"]
        assert inspector.get_table_names("other") == ["Mails", "Notes_data"]


def test_inline_foreign_key_and_unique_constraints_are_reflected(db):
    with db.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE p (id INTEGER PRIMARY KEY)")
        connection.exec_driver_sql(
            "CREATE TABLE t (mail VARCHAR(80) UNIQUE, n INT CONSTRAINT uq UNIQUE, up INT CONSTRAINT"
            " fk REFERENCES p ON DELETE SET NULL ON UPDATE NO ACTION DEFERRABLE INITIALLY DEFERRED)"
        )
    found = sa.inspect(db)
    (key,) = found.get_foreign_keys("t")
    assert (key["name"], key["referred_columns"]) == ("fk", ["id"])
    assert key["options"] == {"ondelete": "SET NULL", "deferrable": True, "initially": "DEFERRED"}
    unique = {key["name"]: key["column_names"] for key in found.get_unique_constraints("t")}
    assert unique == {"t_mail_key": ["mail"], "uq": ["n"]}


def test_two_inline_keys_to_one_parent_keep_their_own_options(db):
    with db.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE p (id INTEGER PRIMARY KEY)")
        connection.exec_driver_sql(
            "CREATE TABLE t (a REFERENCES p ON DELETE CASCADE, b REFERENCES p NOT DEFERRABLE)"
        )
    keys = sa.inspect(db).get_foreign_keys("t")
    options = {key["constrained_columns"][0]: key["options"] for key in keys}
    assert options == {"a": {"ondelete": "CASCADE"}, "b": {"deferrable": False}}


def test_tables_of_one_name_in_two_schemas_keep_their_own_definitions(db):
    with db.begin() as connection:
        connection.exec_driver_sql("ATTACH '' AS other")
        connection.exec_driver_sql("CREATE TABLE t (a CHECK (a > 1))")
        connection.exec_driver_sql("CREATE TABLE other.t (a CHECK (a > 2))")
        inspector = sa.inspect(connection)
        assert inspector.get_check_constraints("t")[0]["sqltext"] == "a > 1"
        assert inspector.get_check_constraints("t", "other")[0]["sqltext"] == "a > 2"


def test_many_tables_take_few_scans_of_the_schema(db):
    sent = []
    with db.begin() as connection:
        for number in range(60):
            connection.exec_driver_sql(f"CREATE TABLE t{number} (a CHECK (a > {number}))")
        sa.event.listen(connection, "before_cursor_execute", lambda *args: sent.append(args[2]))
        sa.MetaData().reflect(connection)
        assert sum("sqlite_master" in sql for sql in sent) < 30
        connection.exec_driver_sql("DROP TABLE t58")
        connection.exec_driver_sql("DROP TABLE t59")
        connection.exec_driver_sql("CREATE TABLE t59 (a CHECK (a < 0))")
        inspector = sa.inspect(connection)
        assert inspector.get_check_constraints("t59")[0]["sqltext"] == "a < 0"
        assert inspector.get_check_constraints("t7")[0]["sqltext"] == "a > 7"
        with pytest.raises(sa.exc.NoSuchTableError):
            inspector.get_check_constraints("t58")
