"""A trigger or an index that a batch keeps changes no rows unnoticed."""

from __future__ import annotations

import pytest
import sqlalchemy as sa
from alembic.util import CommandError

from sqlalchemy_dqlite.migrations.dependents.trigger_suspension import suspended
from tests.support.migrations import run_revisions

STAMP = "CREATE TRIGGER stamp AFTER UPDATE OF a ON t BEGIN UPDATE t SET n = n + 1; END"
FILL = "UPDATE t SET a = 'x'"
RESTORES = [
    [STAMP],
    [STAMP.replace("stamp", "IF NOT EXISTS stamp")],
    [STAMP.replace("stamp", "renamed")],
    ["DROP TRIGGER IF EXISTS stamp", STAMP],
]


@pytest.fixture
def scheme():
    return "sqlite+dqlite"


@pytest.fixture(autouse=True)
def table(site):
    site.script(f"CREATE TABLE t (a TEXT, b TEXT, n INT); INSERT INTO t (n) VALUES (0); {STAMP}")


def rebuild(op):
    with op.batch_alter_table("t", recreate="always"):
        pass


def revision(*steps):
    return lambda op: [op.execute(step) if isinstance(step, str) else step(op) for step in steps]


def stamps(site, fill=FILL):
    """How often the trigger has fired, before and after one more write."""
    [(before,)] = site.rows("SELECT n FROM t")
    site.script(fill)
    return before, site.rows("SELECT n FROM t")[0][0]


@pytest.mark.parametrize("scheme", ["sqlite+dqlite", "sqlite+aiodqlite"])
@pytest.mark.parametrize("restore", RESTORES)
def test_trigger_is_suspended_from_a_rebuild_until_the_revision_recreates_it(site, restore, caplog):
    site.migrate(revision(FILL, rebuild, FILL, rebuild, *restore, FILL))
    assert stamps(site) == (2, 3)
    assert not caplog.messages


def test_triggers_are_found_however_they_spell_their_names_and_table(site):
    site.script(f"DROP TRIGGER stamp; {STAMP.replace('stamp', 'Stamp').replace('ON t', 'ON T')}")
    site.migrate(revision(rebuild, FILL, rebuild, FILL, STAMP.replace("stamp", "renamed")))
    assert stamps(site) == (0, 1)


@pytest.mark.parametrize("commits_each", [False, True])
def test_a_trigger_fires_again_after_the_run(site, commits_each, caplog):
    with site.engine.connect() as connection:
        run_revisions(connection, [rebuild, revision(FILL)], transaction_per_migration=commits_each)
    assert site.sql("stamp") == STAMP
    assert stamps(site) == (0, 1)
    assert "trigger stamp has not fired" in caplog.text


def fill_by_second_connection(op):
    with op.get_bind().engine.begin() as second:
        second.exec_driver_sql(FILL)


def in_block(*steps):
    def block(op):
        with op.get_context().autocommit_block():
            revision(*steps)(op)

    return block


@pytest.mark.parametrize("step", ["COMMIT", in_block(FILL, FILL)])
def test_a_commit_stores_no_suspended_trigger(site, step):
    seen = []
    site.migrate(revision(rebuild, FILL, step, lambda _: seen.append(site.sql("stamp")), FILL))
    assert seen == [STAMP]
    assert stamps(site) == (0, 1)


def test_a_trigger_stays_suspended_after_a_rollback(site):
    site.migrate(
        revision(
            "SAVEPOINT s",
            rebuild,
            FILL,
            "ROLLBACK TO s",
            "RELEASE s",
            rebuild,
            FILL,
            "ROLLBACK",
            FILL,
            STAMP,
        )
    )
    assert stamps(site) == (0, 1)


@pytest.mark.parametrize("scheme", ["sqlite+dqlite", "sqlite+aiodqlite"])
@pytest.mark.parametrize("fill", [fill_by_second_connection, in_block(fill_by_second_connection)])
def test_failed_migration_restores_triggers_suspended_for_a_second_connection(site, fill, caplog):
    with pytest.raises(sa.exc.OperationalError, match="nothing"):
        site.migrate(revision(rebuild, "COMMIT", fill, "DROP TABLE nothing_"))
    assert "fire for no connection: stamp" in caplog.text
    assert stamps(site) == (0, 1)


def test_the_next_run_resumes_the_triggers_of_a_killed_one(site):
    site.script(f"DROP TRIGGER stamp; {suspended(STAMP)}")
    site.migrate(revision(FILL))
    assert stamps(site) == (0, 1)


def test_a_suspended_trigger_follows_a_renamed_column(site):
    site.migrate(revision(rebuild, lambda op: op.alter_column("t", "a", new_column_name="z")))
    assert stamps(site, "UPDATE t SET z = 1") == (0, 1)


def test_new_trigger_for_the_same_event_as_a_preserved_one_logs_a_warning(site, caplog):
    site.migrate(revision(rebuild, STAMP.replace("stamp", "other").replace("+ 1", "+ 2")))
    assert "fires beside the new other" in caplog.text


@pytest.mark.parametrize("then", [FILL, "ALTER TABLE t RENAME TO u"])
def test_dropping_a_column_drops_the_trigger_that_uses_it_with_a_warning(site, then, caplog):
    def drop(op):
        with op.batch_alter_table("t") as batch:
            batch.drop_column("n")

    site.migrate(revision(drop, then))
    assert not site.rows("SELECT * FROM sqlite_master WHERE type = 'trigger'")
    assert "trigger stamp no longer works" in caplog.text


def test_trigger_that_feeds_a_full_text_table_keeps_firing_after_a_rebuild(site):
    site.script(
        "CREATE VIRTUAL TABLE f USING fts5(a);"
        "CREATE TRIGGER copy AFTER UPDATE OF a ON t BEGIN INSERT INTO f VALUES (new.a); END"
    )
    site.migrate(revision(rebuild, FILL))
    assert site.rows("SELECT a FROM f('x')") == [("x",)]


@pytest.mark.parametrize("scheme", ["dqlite"])
@pytest.mark.parametrize("restore", RESTORES)
def test_recreating_a_preserved_trigger_that_has_already_fired_fails_the_run(site, restore):
    with pytest.raises(CommandError, match=r"trigger stamp again.*strict_migrations=false"):
        site.migrate(revision(rebuild, FILL, rebuild, *restore))
    assert stamps(site) == (0, 1)


@pytest.mark.parametrize("scheme", ["dqlite"])
@pytest.mark.parametrize("steps", [["DROP TRIGGER IF EXISTS stamp", FILL], ["UPDATE t SET b = 1"]])
def test_a_trigger_that_has_not_fired_may_be_created_again(site, steps):
    site.migrate(revision(FILL, rebuild, *steps, STAMP))
    assert stamps(site) == (1, 2)


@pytest.mark.parametrize("scheme", ["dqlite"])
def test_a_trigger_that_has_fired_may_get_a_new_version(site, caplog):
    other = STAMP.replace("stamp", "other").replace("OF a", "OF b")
    new = STAMP.replace("+ 1", "+ 10")
    site.migrate(revision(rebuild, FILL, other, "DROP TRIGGER IF EXISTS stamp", new))
    assert stamps(site) == (1, 11)
    assert not caplog.messages


@pytest.mark.parametrize("scheme", ["dqlite"])
def test_recreating_a_trigger_that_fired_in_an_earlier_revision_only_warns(site, caplog):
    with site.engine.connect() as connection:
        run_revisions(connection, [rebuild, revision(FILL), revision(STAMP)])
    assert "creates trigger stamp again" in caplog.text


def test_a_trigger_may_be_dropped_after_an_equal_one_has_replaced_it(site):
    site.migrate(revision(rebuild, STAMP.replace("stamp", "renamed"), "DROP TRIGGER stamp"))
    assert stamps(site) == (0, 1)


def test_trigger_guard_also_applies_when_the_rebuild_was_in_an_earlier_run(site, caplog):
    site.migrate(rebuild)
    with pytest.raises(CommandError, match="trigger stamp again"):
        site.migrate(revision(FILL, STAMP))
    site.migrate(revision(STAMP.replace("stamp", "renamed")))
    assert "renamed equals stamp, so both fire" in caplog.text


@pytest.mark.parametrize("scheme", ["dqlite", "sqlite+dqlite"])
def test_a_plain_index_does_not_replace_a_unique_one(site):
    def create(op):
        with pytest.raises(sa.exc.OperationalError, match="index ix already exists"):
            op.create_index("ix", "t", ["a"])

    site.migrate(revision("CREATE UNIQUE INDEX ix ON t (a)", rebuild, create))
    assert "UNIQUE" in site.sql("ix")
