"""What a revision sees through other connections than the migration's."""

from __future__ import annotations

import sqlalchemy as sa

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
