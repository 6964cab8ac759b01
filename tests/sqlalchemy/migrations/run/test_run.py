"""A run that succeeds has stored what it logged, whoever commits or rolls back in between."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from contextlib import nullcontext, suppress

import pytest
import sqlalchemy as sa
from alembic import command
from alembic.migration import MigrationContext
from alembic.operations import Operations
from alembic.util import CommandError
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session

from sqlalchemy_dqlite import run_transaction
from tests.support.migrations import Migrations, configure, run_revisions
from tests.support.recipes import begin_by_oneself

pytestmark = pytest.mark.slow

OF_TOOLS = {"alembic_version", "dqlite_transactions"}
CHILD = "CREATE TABLE c (n REFERENCES a)"
WAYS = [{}, {"transaction_per_migration": True}, {"transactional_ddl": False}]
ways = pytest.mark.parametrize("options", WAYS, ids=["one", "each", "no ddl"])
blocking = pytest.mark.parametrize("scheme", ["dqlite"])


def table(name):
    return lambda op: op.execute(f"CREATE TABLE {name} (n INTEGER PRIMARY KEY)")


def run(db, *functions, **options):
    with db.connect() as connection:
        run_revisions(connection, functions, **options)


def stored(db):
    """The version, and the number of rows of each table."""
    with db.connect() as connection:
        names = set(sa.inspect(connection).get_table_names()) - OF_TOOLS
        scalar = connection.exec_driver_sql
        counts = {name: scalar(f"SELECT count(*) FROM {name}").scalar() for name in names}
        return MigrationContext.configure(connection).get_current_revision(), counts


@pytest.fixture
def migrations(tmp_path, members, url_for):
    return Migrations(tmp_path, url_for(members.addresses))


def edit_env(migrations, old, new):
    env = migrations.folder / "env.py"
    head, found, rest = env.read_text().rpartition(old)
    assert found
    env.write_text(head + new + rest)


# -- commits and rollbacks of revisions


def in_block(op):
    with op.get_context().autocommit_block():
        op.get_bind().exec_driver_sql("INSERT INTO a VALUES (?)", [(1,), (2,)])


def commit_method(op):
    op.execute("INSERT INTO a VALUES (1)")
    op.get_bind().commit()
    op.execute("INSERT INTO a VALUES (2)")


def commit_last(op):
    op.execute("INSERT INTO a VALUES (1), (2)")
    op.get_bind().commit()


def begin_and_commit(op):
    for sql in ("BEGIN TRANSACTION", "INSERT INTO a VALUES (1), (2)", "COMMIT"):
        op.execute(sql)


def session_commit(op):
    with Session(bind=op.get_bind()) as session:
        session.execute(sa.text("INSERT INTO a VALUES (1), (2)"))
        session.commit()


def own_rollback(op):
    commit_last(op)
    op.execute("DELETE FROM a")
    op.get_bind().rollback()


def savepoints_in_block(op):
    with op.get_context().autocommit_block():
        for sql in ("SAVEPOINT s", "INSERT INTO a VALUES (1), (2)", "RELEASE s"):
            op.execute(sql)
        assert not op.get_bind().connection.in_transaction
        for sql in ("BEGIN", "DROP TABLE a", "ROLLBACK"):
            op.execute(sql)


COMMITTING = [
    *(in_block, commit_method, commit_last, begin_and_commit, session_commit, own_rollback),
    savepoints_in_block,
]


@pytest.mark.parametrize(
    ("scheme", "options"), [("dqlite+aio", {}), *(("dqlite", each) for each in WAYS)], ids=str
)
@pytest.mark.parametrize("revision", COMMITTING)
def test_revisions_may_commit(db, revision, options):
    run(db, table("a"), revision, table("b"), **options)
    assert stored(db) == ("3", {"a": 2, "b": 0})


@blocking
@ways
def test_the_last_revision_may_commit(db, options):
    run(db, table("a"), commit_last, **options)
    assert stored(db) == ("2", {"a": 2})


@blocking
@pytest.mark.parametrize("options", WAYS[:2], ids=["one", "each"])
@pytest.mark.parametrize(
    "setting",
    [
        {"suffix": "&begin=immediate"},
        {"suffix": "&consistency=stale"},
        {"suffix": "&consistency=linearizable"},
        {"suffix": "&transaction_timeout=60"},
        {"isolation_level": "AUTOCOMMIT"},
        {"execution_options": {"dqlite_begin": "immediate"}},
        {"execution_options": {"dqlite_exactly_once": True}},
        {"recipe": begin_by_oneself},
    ],
    ids=lambda setting: "recipe" if "recipe" in setting else str(setting),
)
@pytest.mark.parametrize("members", ["cluster"], indirect=True)  # for the stale reads
def test_migrations_are_stored_with_any_transaction_setting_of_the_engine(
    make_engine, setting, options
):
    setting = dict(setting)
    recipe = setting.pop("recipe", id)
    db = make_engine(**setting)
    recipe(db)
    run(db, table("a"), **options)
    for _ in range(2):
        run(db, table("a"), in_block, table("b"), **options)
    assert stored(make_engine()) == ("3", {"a": 2, "b": 0})


def rollback_method(op):
    op.get_bind().rollback()


def rollback_statement(op):
    op.execute("ROLLBACK")


def rollback_by_conflict(op):
    with suppress(sa.exc.IntegrityError):
        op.execute("INSERT OR ROLLBACK INTO a VALUES (1), (1)")


ROLLING_BACK = [rollback_method, rollback_statement, rollback_by_conflict]


@pytest.mark.parametrize("revision", ROLLING_BACK)
def test_a_rollback_of_earlier_revisions_fails_the_run(db, revision):
    told = "a rollback in 'upgrade 1 -> 2' has undone 'upgrade  -> 1'; nothing was migrated"
    with pytest.raises(CommandError, match=told):
        run(db, table("a"), revision, table("b"))
    assert stored(db) == (None, {})


@blocking
@pytest.mark.parametrize("revision", ROLLING_BACK)
def test_a_rollback_that_undoes_nothing_is_harmless(db, revision):
    run(db, table("a"), revision, table("b"), transaction_per_migration=True)
    assert stored(db) == ("3", {"a": 0, "b": 0})


def test_a_rollback_of_a_new_table_fails_the_run(db):
    def revision(op):
        table("b")(op)
        op.get_bind().rollback()

    with pytest.raises(CommandError, match="up to 'upgrade  -> 1' are stored"):
        run(db, table("a"), revision, transaction_per_migration=True)
    assert stored(db) == ("1", {"a": 0})


def test_failed_run_logs_which_revisions_are_stored(db, own_log):
    def revision(op):
        commit_method(op)
        raise RuntimeError

    with pytest.raises(RuntimeError):
        run(db, table("a"), revision)
    assert stored(db) == ("1", {"a": 1})
    (message,) = own_log.messages
    assert "up to 'upgrade  -> 1' are stored; a part of 'upgrade 1 -> 2' is stored" in message


# -- transactions of env.py and its callers


def test_an_error_that_env_py_swallows_commits_no_half_revision(db):
    def revision(op):
        table("b")(op)
        raise RuntimeError

    with db.begin() as connection, suppress(RuntimeError):
        run_revisions(connection, [table("a"), revision])
    assert stored(db) == (None, {})


def test_a_failed_run_leaves_the_callers_own_writes_to_the_caller(db):
    with db.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE theirs (n)")
        with pytest.raises(sa.exc.OperationalError), connection.begin_nested():
            run_revisions(connection, [table("a"), table("a")])
    assert stored(db) == (None, {"theirs": 0})


@pytest.mark.parametrize("suffix", ["", "&foreign_keys=true"])
@pytest.mark.parametrize("work", ["some", "none", "failing"])
def test_migration_inside_the_callers_savepoints_can_be_rolled_back(make_engine, suffix, work):
    db = make_engine(suffix)
    run(db, table("a"))
    more = {"some": [table("b")], "none": [], "failing": [table("b"), table("b")]}[work]
    with db.begin() as connection:
        outer, inner = connection.begin_nested(), connection.begin_nested()
        with suppress(sa.exc.OperationalError):
            run_revisions(connection, [table("a"), *more])
        assert sa.inspect(connection).has_table("b") is (work == "some")
        inner.commit()
        outer.rollback()
    assert stored(db) == ("1", {"a": 0})


def test_autocommit_block_works_inside_the_callers_transaction(db):
    with db.begin() as connection:
        run_revisions(connection, [table("a"), in_block, table("b")])
    assert stored(db) == ("3", {"a": 2, "b": 0})


def test_an_autocommit_block_does_not_commit_a_dry_run(db, own_log):
    own_log.set_level("INFO", "alembic.runtime.migration.dqlite")
    with db.connect() as connection, connection.begin() as trial:
        connection.exec_driver_sql("CREATE TABLE theirs (n)")
        run_revisions(connection, [table("a"), in_block, table("b")])
        trial.rollback()
    assert stored(db) == (None, {})
    assert "autocommit_block() has committed nothing" in own_log.text
    assert "WARNING" not in own_log.text


@pytest.mark.parametrize("scheme", ["sqlite+dqlite"])
@pytest.mark.parametrize("is_on", [False, True])
def test_foreign_keys_off_warning_reflects_the_setting_after_the_migration(
    make_engine, own_log, is_on
):
    db = make_engine()
    with db.connect() as connection:
        connection.exec_driver_sql(f"PRAGMA foreign_keys = {is_on}")
        run_revisions(connection, [table("a"), lambda op: op.execute(CHILD)])
        connection.commit()
        connection.exec_driver_sql("SELECT 1")
    assert ("foreign keys are off" in own_log.text) is not is_on


def cascade(op, _):
    op.execute("DELETE FROM a")


def backfill(op, _):
    for n in (1, 2):
        op.execute(f"INSERT INTO a VALUES ({n + 1})")
    op.execute("UPDATE a SET n = n")
    op.execute("DELETE FROM c")


def rebuild(op, _):
    op.alter_column("c", "n", type_=sa.Text)


def switch_keys(op, _):
    op.execute("PRAGMA foreign_keys = OFF")
    assert op.get_bind().exec_driver_sql("PRAGMA foreign_keys").scalar() == 0
    op.execute("DELETE FROM a WHERE n = 2")
    op.execute("PRAGMA foreign_keys = ON")


def own_transaction(op, _):
    for sql in ("BEGIN", "DELETE FROM c", "ROLLBACK"):
        op.execute(sql)


def second_connection(op, db):
    use_session(db, "INSERT INTO a VALUES (2)")(op)


def family(db, work):
    def revision(op):
        op.execute("CREATE TABLE c (n REFERENCES a ON DELETE CASCADE)")
        op.execute("INSERT INTO a VALUES (1)")
        op.execute("INSERT INTO c VALUES (1)")
        with op.get_context().autocommit_block():
            work(op, db)

    return [table("a"), revision]


@pytest.mark.parametrize("work", [backfill, rebuild, switch_keys])
def test_autocommit_block_that_needs_no_commit_can_be_rolled_back(make_engine, work):
    db = make_engine("&foreign_keys=true")
    with db.connect() as connection, connection.begin() as trial:
        run_revisions(connection, family(db, work))
        trial.rollback()
    assert stored(db) == (None, {})


def test_autocommit_block_that_enables_foreign_keys_cascades_deletes(db):
    def work(op, _):
        op.execute("PRAGMA foreign_keys = ON")
        op.execute("DELETE FROM a")

    with db.begin() as connection:
        run_revisions(connection, family(db, work))
    assert stored(db) == ("2", {"a": 0, "c": 0})


def test_autocommit_block_can_disable_foreign_keys_after_the_caller_has_written(make_engine):
    db = make_engine("&foreign_keys=true")
    with db.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE theirs (n)")
        run_revisions(connection, family(db, switch_keys))
    assert stored(db) == ("2", {"a": 1, "c": 1, "theirs": 0})


def test_a_block_commits_once_a_revision_has_ended_the_callers_transaction(db):
    def work(op, _):
        assert not op.get_bind().connection.in_transaction

    first, second = family(db, work)
    with db.begin() as connection:
        run_revisions(connection, [first, lambda op: op.execute("COMMIT"), second])
    assert stored(db) == ("3", {"a": 1, "c": 1})


@pytest.mark.parametrize(
    ("work", "a", "c"), [(cascade, 0, 0), (own_transaction, 1, 1), (second_connection, 2, 1)]
)
def test_autocommit_block_commits_the_callers_transaction_if_needed_and_warns(
    make_engine, own_log, work, a, c
):
    db = make_engine("&foreign_keys=true&busy_timeout=0.05")
    with db.begin() as connection:
        run_revisions(connection, family(db, work))
    assert stored(db) == ("2", {"a": a, "c": c})
    assert "has to commit" in own_log.messages[0]


@blocking
def test_autocommit_block_does_not_commit_a_dry_run_begun_after_configure(make_engine):
    db = make_engine("&foreign_keys=true")
    with db.connect() as connection:
        context = configure(connection, family(db, lambda op, _: op.execute("DELETE FROM c")))
        trial = connection.begin()
        context.run_migrations()
        trial.rollback()
    assert stored(db) == (None, {})


@blocking
def test_dry_run_started_with_a_raw_begin_stores_nothing(db):
    with db.connect() as connection:
        context = configure(connection, [table("a")])
        connection.exec_driver_sql("BEGIN")
        with context.begin_transaction():
            context.run_migrations()
        connection.rollback()
    assert stored(db) == (None, {})


@pytest.mark.parametrize("fails", [False, True])
def test_begin_transaction_commits_a_transaction_that_env_py_left_open(db, fails):
    with suppress(RuntimeError), db.connect() as connection:
        context = configure(connection, [table("a")])
        connection.begin()
        with context.begin_transaction():
            context.run_migrations()
        if fails:
            raise RuntimeError
    assert stored(db) == ((None, {}) if fails else ("1", {"a": 0}))


@blocking
@pytest.mark.parametrize("revision", [commit_method, begin_and_commit])
def test_rollback_error_names_the_revision_that_committed_a_dry_run(db, own_log, revision):
    with db.connect() as connection:
        context = configure(connection, [table("a"), revision, table("b")])
        connection.begin()
        context.run_migrations()
        with pytest.raises(CommandError, match=r"could not undo.*'upgrade 1 -> 2' commits"):
            connection.rollback()
    assert stored(db) == ("3", {"a": 2, "b": 0})
    (message,) = own_log.messages
    assert "a rollback cannot undo" in message


@blocking
@ways
@pytest.mark.parametrize("has_block", [False, True], ids=["bare", "begin_transaction"])
@pytest.mark.parametrize("begin", ["begin", "begin_nested"])
def test_caller_controls_a_transaction_begun_after_configure(db, options, has_block, begin):
    for end, expected in (("rollback", (None, {})), ("commit", ("2", {"a": 0, "b": 0}))):
        with db.connect() as connection:
            context = configure(connection, [table("a"), table("b")], **options)
            transaction = getattr(connection, begin)()
            with context.begin_transaction() if has_block else nullcontext():
                context.run_migrations()
            assert transaction.is_active
            getattr(transaction, end)()
            connection.commit()
        assert stored(db) == expected


@blocking
def test_async_dry_run_with_run_sync_stores_nothing(db, members, url_for):
    async def dry_run():
        engine = create_async_engine(url_for(members.addresses, "dqlite+aio"))
        async with engine.connect() as connection:
            context = await connection.run_sync(configure, [table("a")])
            trial = await connection.begin()
            await connection.run_sync(lambda _: context.run_migrations())
            assert (await connection.exec_driver_sql("SELECT count(*) FROM a")).scalar() == 0
            await trial.rollback()
        await engine.dispose()

    asyncio.run(dry_run())
    assert stored(db) == (None, {})


@ways
@pytest.mark.parametrize("has_block", [False, True], ids=["bare", "begin_transaction"])
def test_a_statement_after_configure_does_not_keep_the_run_from_committing(db, options, has_block):
    with db.connect() as connection:
        context = configure(connection, [table("a")], **options)
        connection.begin().commit()
        connection.exec_driver_sql("SELECT 1")
        with context.begin_transaction() if has_block else nullcontext():
            context.run_migrations()
    assert stored(db) == ("1", {"a": 0})


@blocking
def test_env_py_that_begins_and_never_commits_fails(migrations, db):
    migrations.add('op.execute("CREATE TABLE a (n)")')
    edit_env(migrations, "with context.begin_transaction():", "if connection.begin():")
    with pytest.raises(CommandError, match=r"env\.py has not committed.*begin\(\)"):
        command.upgrade(migrations.config, "head")
    assert stored(db) == (None, {})


def test_an_autocommit_block_in_a_savepoint_is_refused(db):
    with pytest.raises(CommandError, match="inside a savepoint"), db.begin() as connection:  # noqa: PT012
        connection.begin_nested()
        run_revisions(connection, [table("a"), in_block])
    assert stored(db) == (None, {})


def test_the_caller_may_roll_a_run_back(db, own_log):
    with db.connect() as connection:
        transaction = connection.begin()
        run_revisions(connection, [table("a")])
        transaction.rollback()
    assert stored(db) == (None, {})
    assert own_log.messages == []


@blocking
@pytest.mark.parametrize("template", ["generic", "async"])
def test_env_py_that_never_commits_fails(tmp_path, members, url_for, db, template):
    scheme = "dqlite+aio" if template == "async" else "dqlite"
    migrations = Migrations(tmp_path, url_for(members.addresses, scheme), template)
    migrations.add('op.execute("CREATE TABLE a (n)")')
    first = 'connection.exec_driver_sql("PRAGMA cache_size = 99"); '
    edit_env(migrations, "context.configure(", first + "context.configure(")
    with pytest.raises(CommandError, match=r"env\.py has not committed.*nothing was migrated"):
        command.upgrade(migrations.config, "head")
    edit_env(migrations, first, first + "connection.commit(); ")
    command.upgrade(migrations.config, "head")
    assert stored(db) == ("1", {"a": 0})


@blocking
def test_a_command_that_leaves_its_transaction_open_fails(migrations, db, url, tmp_path):
    migrations.add('op.execute("CREATE TABLE a (n)")')
    (migrations.folder / "env.py").write_text(
        "import sqlalchemy as sa\nfrom alembic import context\n"
        f"sa.kept = connection = sa.create_engine({url!r}).connect()\n"
        "connection.exec_driver_sql('SELECT 1')\n"
        "context.configure(connection=connection)\ncontext.run_migrations()\n"
    )
    line = [sys.executable, "-m", "alembic", "upgrade", "head"]
    done = subprocess.run(line, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode
    assert "env.py has not committed" in done.stdout + done.stderr
    assert stored(db) == (None, {})


@blocking
def test_env_py_may_roll_back_for_a_dry_run(migrations, db):
    migrations.add('op.execute("CREATE TABLE a (n)")')
    edit_env(migrations, "run_migrations()", "run_migrations(); connection.rollback()")
    command.upgrade(migrations.config, "head")
    assert stored(db) == (None, {})


@blocking
def test_env_py_without_begin_transaction_still_commits(migrations, db):
    migrations.add('op.execute("CREATE TABLE a (n)")')
    edit_env(migrations, "with context.begin_transaction():", "if True:")
    command.upgrade(migrations.config, "head")
    assert stored(db) == ("1", {"a": 0})


@blocking
@pytest.mark.parametrize("setting", ["transaction_per_migration=True", "transactional_ddl=False"])
def test_ensure_version_stamp_and_downgrade_store_their_changes(migrations, db, setting):
    migrations.configure(setting)
    migrations.add('op.execute("CREATE TABLE a (n)")', 'op.execute("DROP TABLE a")')
    migrations.add("pass", "op.get_bind().commit()")
    command.ensure_version(migrations.config)
    assert sa.inspect(db).get_table_names() == ["alembic_version"]
    command.upgrade(migrations.config, "+1")
    assert stored(db) == ("1", {"a": 0})
    command.stamp(migrations.config, "head")
    assert stored(db) == ("2", {"a": 0})
    command.stamp(migrations.config, "2", purge=True)
    command.downgrade(migrations.config, "base")
    assert stored(db) == (None, {})


@blocking
def test_multidb_template_migrates_both_databases_or_neither(tmp_path, url, database, scheme):
    migrations = Migrations(tmp_path, url, "multidb")
    urls = [url.replace(database, database + name) for name in ("1", "2")]
    for name, each in zip(("engine1", "engine2"), urls, strict=True):
        migrations.config.set_section_option(name, "sqlalchemy.url", each.replace("%", "%%"))
    migrations.config.set_main_option("databases", "engine1, engine2")
    file = migrations.folder / "versions" / "1.py"
    text = (
        "from alembic import op\nrevision, down_revision = '1', None\n"
        "def upgrade(engine_name):\n    op.execute('CREATE TABLE a (n)')\n"
    )
    file.write_text(text + "    assert engine_name == 'engine1'\n")
    with pytest.raises(AssertionError):
        command.upgrade(migrations.config, "head")
    assert [stored(sa.create_engine(each, poolclass=sa.NullPool)) for each in urls] == [
        (None, {})
    ] * 2
    file.write_text(text)
    for _ in range(2):
        command.upgrade(migrations.config, "head")
    assert [stored(sa.create_engine(each, poolclass=sa.NullPool)) for each in urls] == [
        ("1", {"a": 0})
    ] * 2


@pytest.mark.parametrize("is_in_transaction", [False, True])
def test_several_migration_runs_can_share_one_connection(db, is_in_transaction):
    with db.connect() as connection:
        if is_in_transaction:
            connection.begin()
        for name in "abb":
            run_revisions(connection, [table(name)], version_table=f"version_{name}")
        if is_in_transaction:
            connection.commit()
    assert stored(db) == (None, {"a": 0, "b": 0, "version_a": 1, "version_b": 1})


def test_a_revision_that_closes_its_connection_fails_the_run(db):
    with pytest.raises((sa.exc.ResourceClosedError, CommandError)):
        run(db, table("a"), lambda op: op.get_bind().close())
    run(db, table("b"), dqlite_lock_timeout=20)
    assert stored(db) == ("1", {"b": 0})


@blocking
def test_migration_works_inside_run_transaction(db):
    run_transaction(db, lambda connection: run_revisions(connection, [table("a")]))
    assert stored(db) == ("1", {"a": 0})


def test_connection_state_is_restored_after_a_migration(db):
    with db.connect() as connection:
        run_revisions(connection, [table("a"), in_block])
        driver = connection.connection.driver_connection
        assert (driver.locks, driver.autocommit, driver.in_transaction) == (set(), False, False)
        with pytest.raises(sa.exc.OperationalError, match="within a transaction"):  # noqa: PT012
            connection.exec_driver_sql("DELETE FROM a")
            connection.exec_driver_sql("VACUUM")


# -- views and triggers


def break_view(op):
    op.execute("DROP TABLE a")


@ways
def test_a_broken_view_is_not_committed(db, options):
    view = lambda op: op.execute("CREATE VIEW v AS SELECT n FROM a")  # noqa: E731
    run(db, table("a"), view)
    with pytest.raises(CommandError, match="breaks view v"):
        run(db, table("a"), view, break_view, table("b"), **options)
    with pytest.raises(CommandError, match="breaks view v"), db.begin() as connection:
        break_view(Operations(MigrationContext.configure(connection)))
    assert stored(db) == ("2", {"a": 0})


# -- what revisions do besides


def use_session(db, sql):
    def revision(_):
        with Session(db) as session:
            session.execute(sa.text(sql))
            session.commit()

    return revision


@pytest.mark.parametrize("sql", ["INSERT INTO a VALUES (1)", "SELECT * FROM b"])
def test_an_error_of_a_second_connection_names_its_cause(make_engine, sql):
    db = make_engine("&busy_timeout=0.05")
    run(db, table("a"))
    with pytest.raises(sa.exc.OperationalError, match=r"second connection.*op\.get_bind\(\)"):
        run(db, table("a"), table("b"), use_session(db, sql))


@pytest.mark.parametrize(
    "revision",
    [lambda op: op.execute("SELECT * FROM missing"), lambda op: op.drop_column("a", "missing")],
)
def test_error_on_the_migration_connection_has_no_second_connection_hint(db, revision):
    with pytest.raises(sa.exc.OperationalError, match="no such") as caught:
        run(db, table("a"), revision)
    assert "second connection" not in str(caught.value) + caught.value.orig.details


def test_a_second_connection_works_in_an_autocommit_block(db):
    def revision(op):
        with op.get_context().autocommit_block():
            use_session(db, "INSERT INTO a VALUES (1)")(op)

    run(db, table("a"), revision)
    assert stored(db) == ("2", {"a": 1})


def second_history(db):
    return lambda _: run(db, table("b"), version_table="second", dqlite_lock_timeout=1)


def test_nested_migration_in_an_autocommit_block_shares_the_outer_lock(db):
    def revision(op):
        with op.get_context().autocommit_block():
            second_history(db)(op)

    run(db, table("a"), revision, table("c"))
    assert stored(db) == ("3", {"a": 0, "b": 0, "c": 0, "second": 1})


def test_nested_migration_works_on_the_same_connection(db):
    def revision(op):
        run_revisions(op.get_bind(), [table("b"), in_block], version_table="second")

    run(db, table("a"), revision, table("c"))
    assert stored(db) == ("3", {"a": 2, "b": 0, "c": 0, "second": 1})


def test_nested_migration_on_another_connection_fails_instead_of_deadlocking(db):
    with pytest.raises(CommandError, match=r"another migration.*op\.get_bind\(\)"):
        run(db, table("a"), second_history(db))
    assert stored(db) == (None, {})


ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n"


def test_a_timeout_in_the_url_holds_for_a_migration(make_engine):
    with pytest.raises(sa.exc.OperationalError, match="timeout"):
        run(make_engine("&timeout=0.5"), lambda op: op.execute(ENDLESS))


@blocking
def test_by_default_a_migration_has_no_timeout(db, monkeypatch):
    def revision(op):
        op.execute("SELECT 1")
        assert limits[-1] > 86400

    limits = []
    with db.connect() as connection:
        io = connection.connection.driver_connection._io
        set_limit = type(io)._set_limit

        def record(self, seconds, *more):
            limits.append(seconds)
            set_limit(self, seconds, *more)

        monkeypatch.setattr(type(io), "_set_limit", record)
        run_revisions(connection, [revision])
    assert limits[-1] == 30


FILL = "INSERT INTO a WITH n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n LIMIT 9000) SELECT i FROM n"


def free_pages(db):
    with db.connect() as connection:
        return connection.exec_driver_sql("PRAGMA freelist_count").scalar()


@ways
def test_vacuum_in_a_revision_is_deferred_until_after_the_commit(db, options):
    def shrink(op):
        op.execute("DELETE FROM a")
        op.execute("VACUUM")

    def fail(op):
        shrink(op)
        raise RuntimeError

    first = [table("a"), lambda op: op.execute(FILL)]
    run(db, *first)
    with pytest.raises(RuntimeError):
        run(db, *first, fail, **options)
    assert stored(db) == ("2", {"a": 9000})
    run(db, *first, shrink, **options)
    assert stored(db) == ("3", {"a": 0})
    assert free_pages(db) <= 1  # the page of the lease


@blocking
def test_vacuum_works_in_an_offline_script(migrations, db):
    statements = ("CREATE TABLE a (n)", FILL, "DELETE FROM a", "VACUUM")
    migrations.add("\n".join(f"op.execute({sql!r})" for sql in statements))
    command.upgrade(migrations.config, "head", sql=True)
    with db.connect() as connection:
        connection.connection.executescript(migrations.output.getvalue())
    assert (stored(db), free_pages(db)) == (("1", {"a": 0}), 0)
