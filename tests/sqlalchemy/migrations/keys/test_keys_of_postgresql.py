"""Revisions for PostgreSQL name, drop and declare keys as they do there."""

from __future__ import annotations

import pytest
import sqlalchemy as sa
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.exc import CompileError, IntegrityError

from tests.support.migrations import run_revisions


@pytest.fixture
def connection(db):
    with db.connect() as opened:
        yield opened
        opened.rollback()


def create(op):
    op.create_table("teams", sa.Column("id", sa.Integer, primary_key=True))
    op.create_table(
        "users",
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("team", sa.Integer, sa.ForeignKey("teams.id"), unique=True),
    )


def test_unnamed_keys_are_reflected_with_names_by_which_they_can_be_dropped(connection):
    names = []

    def drop(op):
        inspector = sa.inspect(op.get_bind())
        keys = [*inspector.get_foreign_keys("users"), *inspector.get_unique_constraints("users")]
        names.extend(key["name"] for key in (*keys, inspector.get_pk_constraint("users")))
        for name in names:
            op.drop_constraint(name, "users")

    run_revisions(connection, [create, drop])
    assert names == ["users_team_fkey", "users_team_key", "users_pkey"]
    inspector = sa.inspect(connection)
    assert inspector.get_foreign_keys("users") == inspector.get_unique_constraints("users") == []


def test_migration_cannot_end_with_a_key_to_a_table_that_it_has_dropped(connection):
    with pytest.raises(IntegrityError, match=r"users \(team\) refers to the dropped"):
        run_revisions(connection, [create, lambda op: op.drop_table("teams")])


def test_parent_may_be_dropped_before_its_child(connection):
    run_revisions(connection, [create, lambda op: [*map(op.drop_table, ("teams", "users"))]])
    assert not sa.inspect(connection).has_table("users")


def test_unique_index_takes_its_condition_for_postgresql(connection):
    name, is_gone = sa.Column("name", sa.Text), sa.Column("is_gone", sa.Boolean)
    t = sa.Table("t", sa.MetaData(), name, is_gone)
    living = sa.Index("living", name, unique=True, postgresql_where=~is_gone)
    t.create(connection)
    connection.execute(t.insert(), [{"name": "a", "is_gone": each} for each in (True, True, False)])
    again = insert(t).values(name="a", is_gone=False)
    assert connection.execute(again.on_conflict_do_nothing(constraint=living)).rowcount == 0
    with pytest.raises(IntegrityError):
        connection.execute(again)


@pytest.mark.parametrize("other", [sa.CHAR(36), sa.LargeBinary(16), sa.Text()])
@pytest.mark.parametrize("is_parent", [True, False])
def test_key_between_two_ways_to_store_a_uuid_is_refused(connection, other, is_parent):
    def create_all(parent, *child):
        metadata = sa.MetaData()
        sa.Table("users", metadata, sa.Column("id", parent, primary_key=True))
        sa.Table("notes", metadata, sa.Column("author", *child, sa.ForeignKey("users.id")))
        metadata.create_all(connection)

    parent, child = (other, sa.Uuid) if is_parent else (sa.Uuid, other)
    with pytest.raises(CompileError, match=r"notes\.author.*takes its parent's"):
        create_all(parent, child)
    create_all(parent)


@pytest.mark.parametrize("sql", ["SELECT '1'::integer", "SELECT 1 + (:a)::text", "SELECT x :: int"])
def test_cast_of_postgresql_gets_the_hint(connection, sql):
    with pytest.raises(sa.exc.DBAPIError) as caught:
        connection.execute(sa.text(sql), {"a": 1})
    assert "CAST(" in caught.value.orig.hint


def note(op, *columns):
    op.create_table("notes", sa.Column("id", sa.Integer), *columns)


@pytest.mark.parametrize(
    "refer",
    [
        lambda op, key: note(op, sa.Column("author", sa.Uuid, key)),
        lambda op, key: [note(op), op.add_column("notes", sa.Column("author", sa.Uuid, key))],
        lambda op, _: [
            note(op, sa.Column("author", sa.Uuid)),
            op.create_foreign_key("key", "notes", "users", ["author"], ["id"]),
        ],
    ],
)
def test_revision_cannot_refer_to_another_way_to_store_a_uuid(connection, refer):
    def users(op):
        op.create_table("users", sa.Column("id", sa.CHAR(36), primary_key=True))

    with pytest.raises(CompileError, match=r"notes\.author to users\.id would match no row"):
        run_revisions(connection, [users, lambda op: refer(op, sa.ForeignKey("users.id"))])


class Digits(sa.TypeDecorator):
    impl = sa.String
    cache_ok = True

    def process_bind_param(self, value, dialect):
        return value.hex


def test_uuid_may_refer_to_a_type_that_stores_its_digits(connection):
    metadata = sa.MetaData()
    sa.Table("users", metadata, sa.Column("id", Digits, primary_key=True))
    sa.Table("notes", metadata, sa.Column("author", sa.Uuid, sa.ForeignKey("users.id")))
    metadata.create_all(connection)
    assert sa.inspect(connection).get_foreign_keys("notes")


@pytest.mark.parametrize("sql", ["a = 'false'", "a ->> 'k' = '1'", "a > '2024-01-01T00:00'"])
def test_condition_that_sqlite_would_read_otherwise_is_refused(connection, sql):
    index = sa.Index("i", "a", unique=True, postgresql_where=sa.text(sql))
    with pytest.raises(CompileError, match="postgresql_where"):
        sa.Table("t", sa.MetaData(), sa.Column("a", sa.Text), index).create(connection)


def test_revision_changes_the_default_of_a_list(connection):
    tags = sa.ARRAY(sa.Text)

    def revision(op):
        op.create_table("t", sa.Column("a", tags))
        op.alter_column("t", "a", server_default="{a,b}", existing_type=tags)
        op.execute("INSERT INTO t DEFAULT VALUES")

    run_revisions(connection, [revision])
    assert connection.scalar(sa.select(sa.table("t", sa.column("a", tags)))) == ["a", "b"]
