"""With `dqlite://`, a migration may leave a change of type half done only until it ends."""

from __future__ import annotations

import uuid

import pytest
import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations
from alembic.util import CommandError

from tests.support.migrations import run_revisions

ID = uuid.UUID("9b2f6c1e-7a44-4d0b-8f31-5c2e9d7a1b60")
SCHEMA = f"""
    CREATE TABLE t (state TEXT, n TEXT DEFAULT '', u CHAR(32), body TEXT);
    INSERT INTO t VALUES ('old', '1', '{ID.hex}', 'one');
    CREATE VIRTUAL TABLE words USING fts5(body, content='t');
    INSERT INTO words (words) VALUES ('rebuild')
"""


def alter(column, **options):
    return lambda op: op.alter_column("t", column, **options)


def sql(text):
    return lambda op: op.execute(text)


TO_ENUM = alter("state", type_=sa.Enum("new", "done"))
#: For a part of each message: the change, and what finishes it.
CHANGES = {
    "Enum cannot read": (TO_ENUM, sql("UPDATE t SET state = 'new'")),
    "has the default": (alter("n", type_=sa.Integer), alter("n", server_default="0")),
    "without hyphens": (
        alter("u", type_=sa.String(36), existing_type=sa.Uuid),
        sql(f"UPDATE t SET u = '{ID}'"),
    ),
    "may have indexed": (
        alter("body", dqlite_using="'two'"),
        sql("INSERT INTO words (words) VALUES ('rebuild')"),
    ),
}
each_change = pytest.mark.parametrize("problem", CHANGES)


@pytest.fixture(params=["dqlite", "dqlite+aio"])
def scheme(request):
    return request.param


@pytest.fixture(autouse=True)
def tables(site):
    site.script(SCHEMA)


def run(engine, *revisions, **options):
    with engine.connect() as connection:
        run_revisions(connection, revisions, **options)


@each_change
def test_half_done_change_is_refused_and_changes_nothing(site, problem):
    before = site.sql(), site.rows("SELECT * FROM t")
    change, _ = CHANGES[problem]
    with pytest.raises(CommandError, match=f"{problem}.*strict_migrations=false"):
        run(site.engine, change)
    with pytest.raises(CommandError, match=problem), site.engine.begin() as connection:
        change(Operations(MigrationContext.configure(connection)))
    assert (site.sql(), site.rows("SELECT * FROM t")) == before


@each_change
def test_later_revision_may_finish_the_change(site, problem):
    run(site.engine, *CHANGES[problem])
    assert site.rows("SELECT * FROM alembic_version") == [("2",)]


@each_change
def test_change_has_to_be_finished_before_each_commit_of_a_revision(site, problem):
    change, finish = CHANGES[problem]
    with pytest.raises(CommandError, match=problem):
        run(site.engine, change, finish, transaction_per_migration=True)
    run(site.engine, lambda op: (change(op), finish(op)), transaction_per_migration=True)


@each_change
@pytest.mark.parametrize(
    ("scheme", "option"), [("sqlite+dqlite", ""), ("dqlite", "&strict_migrations=false")]
)
def test_revision_that_cannot_be_edited_gets_a_warning(make_engine, caplog, problem, option):
    run(make_engine(option), CHANGES[problem][0])
    assert problem in caplog.text


@pytest.mark.parametrize(
    "then",
    [
        alter("state", type_=sa.Text),
        alter("state", type_=sa.Enum("new", "old")),
        lambda op: op.drop_column("t", "state"),
        lambda op: (op.drop_table("words"), op.drop_table("t")),
    ],
    ids=["text", "other enum", "no column", "no table"],
)
def test_values_do_not_matter_once_their_type_is_gone(site, then):
    run(site.engine, TO_ENUM, then)


def test_renamed_column_is_still_checked(site):
    with pytest.raises(CommandError, match=r"t\.status has values"):
        run(site.engine, TO_ENUM, alter("state", new_column_name="status"))


@pytest.mark.parametrize("step", ["DELETE FROM t", "DROP TABLE words"])
def test_full_text_table_needs_no_rebuild_without_rows_or_once_it_is_dropped(site, step):
    change, _ = CHANGES["may have indexed"]
    run(site.engine, *((sql(step), change) if "DELETE" in step else (change, sql(step))))


def test_uuids_keep_their_digits_on_request(site):
    run(site.engine, alter("u", type_=sa.Text, existing_type=sa.Uuid, dqlite_using="u"))
    assert site.rows("SELECT u FROM t") == [(ID.hex,)]
