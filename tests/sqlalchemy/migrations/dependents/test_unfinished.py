"""With `dqlite://`, a migration may leave a change of type half done only until it ends."""

from __future__ import annotations

import pytest
import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations
from alembic.util import CommandError

from tests.support.migrations import run_revisions

SCHEMA = """
    CREATE TABLE t (state TEXT, n TEXT DEFAULT '', body TEXT);
    INSERT INTO t VALUES ('old', '1', 'one');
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


@pytest.mark.slow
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


@pytest.mark.parametrize("problem", ["has the default", "may have indexed"])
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


def test_later_revision_may_update_values_after_a_commit(site):
    run(site.engine, *CHANGES["Enum cannot read"], transaction_per_migration=True)
    assert site.rows("SELECT state FROM t") == [("new",)]


@pytest.mark.parametrize(("later", "hint"), [(0, "in the revision"), (1, "now: .* is committed")])
def test_unreadable_values_fail_the_last_revision_of_several_commits(site, later, hint):
    revisions = [sql("SELECT 1"), TO_ENUM, *[sql("SELECT 1")] * later]
    with pytest.raises(CommandError, match=f"Enum cannot read.*Do that {hint}"):
        run(site.engine, *revisions, transaction_per_migration=True)
    assert site.rows("SELECT * FROM alembic_version") == [(str(1 + later),)]


@pytest.mark.slow
@each_change
def test_finished_change_does_not_restrict_later_revisions(site, problem):
    run(site.engine, *CHANGES[problem], sql("INSERT INTO t VALUES ('added later', 1, 'three')"))


def test_new_table_of_the_same_name_is_not_checked(site):
    def replace(op):
        op.drop_table("t")
        op.execute("CREATE TABLE t AS SELECT 'free' AS state, 'one' AS body")

    run(site.engine, TO_ENUM, replace)


@pytest.mark.parametrize(
    ("rename", "name"),
    [
        (alter("state", new_column_name="status"), "t.status"),
        (sql("ALTER TABLE t RENAME COLUMN State TO status"), "t.status"),
        (sql('ALTER TABLE main.t RENAME "state" TO status;'), "t.status"),
        (lambda op: (op.drop_table("words"), op.rename_table("t", "U")), "U.state"),
    ],
)
def test_renamed_column_or_table_is_still_checked(site, rename, name):
    with pytest.raises(CommandError, match=f"{name} has values"):
        run(site.engine, TO_ENUM, rename)


@pytest.mark.slow
@pytest.mark.parametrize("module", ["fts4", "fts5"])
@pytest.mark.parametrize(
    "step",
    [
        "INSERT INTO words (words) VALUES ('optimize')",
        "INSERT INTO words (rowid, body) VALUES (9, 'nine')",
        "ALTER TABLE words RENAME TO terms",
    ],
)
def test_other_statements_do_not_count_as_the_rebuild_of_a_full_text_table(site, module, step):
    site.script(f"DROP TABLE words; CREATE VIRTUAL TABLE words USING {module}(body, content='t')")
    site.script("INSERT INTO words (words) VALUES ('rebuild')")
    change, finish = CHANGES["may have indexed"]
    with pytest.raises(CommandError, match="may have indexed"):
        run(site.engine, change, sql(step))
    run(site.engine, change, finish)


def test_full_text_table_needs_no_rebuild_if_its_words_stay(site):
    run(site.engine, alter("body", dqlite_using="upper(body)"))


@pytest.mark.parametrize("step", ["DELETE FROM t", "DROP TABLE words"])
def test_full_text_table_needs_no_rebuild_without_rows_or_once_it_is_dropped(site, step):
    change, _ = CHANGES["may have indexed"]
    run(site.engine, *((sql(step), change) if "DELETE" in step else (change, sql(step))))
