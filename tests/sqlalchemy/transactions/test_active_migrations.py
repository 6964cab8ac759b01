"""What a revision sees through other connections than the migration's."""

from __future__ import annotations

from contextlib import closing, suppress

import pytest
import sqlalchemy as sa
from alembic.util import CommandError

from tests.support.migrations import run_revisions


def after_a_new_table(db, revision):
    with db.connect() as connection:
        run_revisions(connection, [lambda op: op.execute("CREATE TABLE a (n)"), revision])


def test_engine_reflection_sees_the_uncommitted_tables_of_a_running_migration(
    db, make_engine, own_log
):
    def revision(op):
        for engine in (op.get_bind().engine, make_engine("&busy_timeout=3")):
            assert "a" in sa.inspect(engine).get_table_names()
            assert sa.Table("a", sa.MetaData(), autoload_with=engine).c.keys() == ["n"]

    after_a_new_table(db, revision)
    assert own_log.messages == []
    assert sa.inspect(db).has_table("a")


def through_second(db, way, sql):
    """Return a revision that runs `sql` on a second connection, and swallows its error."""

    def revision(_):
        with (
            suppress(Exception),
            closing(db.raw_connection() if way == "raw" else db.connect()) as second,
        ):
            (second.execute if way == "raw" else second.exec_driver_sql)(sql)

    return revision


@pytest.mark.slow
@pytest.mark.parametrize("way", ["raw", "connection"])
@pytest.mark.parametrize(
    ("sql", "problem"),
    [("SELECT n FROM a", "would read old rows of a"), ("DELETE FROM b", "could not write")],
)
def test_second_connection_that_misses_rows_or_a_write_fails_the_run(
    make_engine, way, sql, problem
):
    db = make_engine("&busy_timeout=0.05")
    with db.begin() as connection:
        for name in "ab":
            connection.exec_driver_sql(f"CREATE TABLE {name} AS SELECT 1 AS n")

    revisions = [lambda op: op.execute("UPDATE a SET n = 2"), through_second(db, way, sql)]
    with db.connect() as connection, pytest.raises(CommandError, match=problem):
        run_revisions(connection, revisions)
    with db.connect() as connection:
        revisions[1] = through_second(db, way, "SELECT n FROM b")
        run_revisions(connection, revisions)
        assert connection.scalar(sa.text("SELECT n FROM a")) == 2


def test_a_second_connection_causes_one_warning(db, own_log):
    def revision(_):
        for _ in range(2):
            with db.connect() as second:
                assert not sa.inspect(second).has_table("a")

    after_a_new_table(db, revision)
    (message,) = own_log.messages
    assert "second connection" in message


def test_running_migration_does_not_affect_another_database(
    db, url_for, members, scheme, database, create, own_log
):
    other = create(url_for(members.addresses, scheme).replace(database, database + "_other"))

    def revision(_):
        assert sa.inspect(other).get_table_names() == []
        with other.connect() as connection:
            run_revisions(connection, [lambda op: op.execute("CREATE TABLE b (n)")])

    after_a_new_table(db, revision)
    assert sa.inspect(other).has_table("b")
    assert own_log.messages == []
