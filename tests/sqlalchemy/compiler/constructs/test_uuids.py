"""The text of a UUID is found in any letter case."""

from __future__ import annotations

import pytest
import sqlalchemy as sa
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from alembic.operations import Operations

pytestmark = pytest.mark.oldest

KEYS = [f"{letter * 8}-1234-4abc-8def-0123456789ab" for letter in "abc"]
WRITTEN = [KEYS[0], KEYS[1].upper(), KEYS[2].title()]
TEXT = sa.Uuid(as_uuid=False)
metadata = sa.MetaData()
users = sa.Table("users", metadata, sa.Column("id", TEXT, primary_key=True))
posts = sa.Table("posts", metadata, sa.Column("user", sa.ForeignKey("users.id"), index=True))


@pytest.fixture
def old(connection):
    """A table whose column has no collation."""
    connection.exec_driver_sql("CREATE TABLE users (id CHAR(32) NOT NULL, PRIMARY KEY (id))")
    connection.execute(users.insert(), [{"id": key} for key in WRITTEN])
    return connection


@pytest.mark.parametrize("spelled", [str.lower, str.upper, str.title])
def test_old_rows_are_found_by_their_index(old, plan, spelled):
    def found(condition):
        return sorted(old.scalars(users.select().where(condition)))

    for key in KEYS[:2]:
        assert found(users.c.id == spelled(key)) == [key]
        assert found(users.c.id.is_not_distinct_from(spelled(key))) == [key]
        assert key not in found(users.c.id != spelled(key))
    assert found(users.c.id == WRITTEN[2]) == KEYS[2:]
    listed = list(map(spelled, KEYS[:2]))
    assert found(users.c.id.in_(listed)) == KEYS[:2]
    assert found(users.c.id.not_in(listed)) == KEYS[2:]
    assert found(users.c.id.not_in([])) == KEYS
    for condition in (users.c.id == KEYS[0], users.c.id.in_(listed)):
        assert "SEARCH users" in plan(users.select().where(condition))


def test_a_new_column_ignores_case_in_keys_joins_and_order(connection, plan):
    metadata.create_all(connection)
    connection.execute(users.insert(), [{"id": key} for key in WRITTEN])
    connection.execute(posts.insert(), [{"user": key.swapcase()} for key in WRITTEN])
    query = sa.select(users).join(posts).order_by(users.c.id)
    assert connection.scalars(query).all() == KEYS
    assert "SCAN" not in plan(query.where(users.c.id == KEYS[2]))
    with pytest.raises(sa.exc.IntegrityError, match="UNIQUE"):
        connection.execute(users.insert(), {"id": KEYS[1]})
    assert compare_metadata(MigrationContext.configure(connection), metadata) == []


def test_a_new_column_lets_its_index_give_the_order(connection, plan):
    metadata.create_all(connection)
    query = posts.select().where(posts.c.user == KEYS[0]).order_by(sa.text("rowid DESC"))
    assert "TEMP B-TREE" not in plan(query)


def test_the_collation_comes_and_goes_with_the_type(old):
    op = Operations(MigrationContext.configure(old))
    count = sa.text("SELECT count(*) FROM users WHERE id = lower(id)")
    op.alter_column("users", "id", type_=TEXT, existing_type=TEXT)
    assert old.scalar(count) == 3
    op.alter_column("users", "id", type_=sa.Text)
    assert "NOCASE" not in old.scalar(sa.text("SELECT sql FROM sqlite_master WHERE name = 'users'"))
