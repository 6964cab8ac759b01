"""What ALTER TABLE can do copies no row: in batch mode, without it, and in an offline script."""

from __future__ import annotations

import pytest
import sqlalchemy as sa
from alembic.util import CommandError

TABLES = """
CREATE TABLE p (id INTEGER PRIMARY KEY);
CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT, b INTEGER NOT NULL, c, CONSTRAINT ck CHECK (b > 0));
INSERT INTO t VALUES (1, 'x', 2, NULL);
"""


def flag():
    return sa.Column("n", sa.Boolean, nullable=False, server_default=sa.false())


def key():
    return sa.Column("n", sa.Integer, sa.ForeignKey("p.id", name="fk", ondelete="CASCADE"))


def choice():
    return sa.Column("n", sa.Enum("y", name="e", create_constraint=True))


#: A call, for `op` with ("t",) or for a batch with (); a text that appears, and one that goes.
CHANGES = {
    "flag": (lambda o, t: o.add_column(*t, flag()), "n BOOLEAN DEFAULT 0 NOT NULL", None),
    "key": (lambda o, t: o.add_column(*t, key()), "fk REFERENCES p (id) ON DELETE CASCADE", None),
    "choice": (lambda o, t: o.add_column(*t, choice()), "CHECK (n IN ('y'))", None),
    "drop": (lambda o, t: o.drop_column(*t, "a"), "KEY, b", "a TEXT"),
    "rename": (lambda o, t: o.alter_column(*t, "b", new_column_name="z"), "(z > 0)", "b INT"),
    "not null": (lambda o, t: o.alter_column(*t, "a", nullable=False), "a TEXT NOT NULL", None),
    "null": (lambda o, t: o.alter_column(*t, "b", nullable=True), "b INTEGER", "NOT NULL"),
    "check": (lambda o, t: o.create_check_constraint("new", *t, "b < 9"), "CHECK (b < 9)", None),
    "no check": (lambda o, t: o.drop_constraint("ck", *t, type_="check"), "a TEXT", "CHECK"),
}


@pytest.fixture(autouse=True)
def tables(site):
    site.script(TABLES)


@pytest.mark.parametrize("way", ["batch", "plain", "offline"])
@pytest.mark.parametrize("name", CHANGES)
def test_changes_that_alter_table_supports_do_not_rebuild_the_table(site, name, way):
    call, new, gone = CHANGES[name]
    before = site.place()
    if way == "plain":
        site.migrate(lambda op: call(op, ("t",)))
    else:
        getattr(site, way)(lambda batch: call(batch, ()))
    assert site.place() == before
    assert new in site.sql()
    assert gone is None or gone not in site.sql()


@pytest.mark.parametrize("name", ["drop", "not null", "null", "check", "no check"])
def test_older_sqlite_falls_back_to_a_table_rebuild(site, name):
    call, new, gone = CHANGES[name]
    before = site.place()
    site.engine.dialect.server_version_info = (3, 34, 1)
    site.migrate(lambda op: call(op, ("t",)))
    assert site.place() != before
    assert new in site.sql()
    assert gone is None or gone not in site.sql()


def test_table_is_rebuilt_if_the_leader_rejects_the_alter_syntax(site):
    """The engine knows the version of the first leader only."""

    @sa.event.listens_for(site.engine, "before_cursor_execute", retval=True)
    def spoil(connection, cursor, statement, parameters, *_):
        return statement.replace("ALTER COLUMN", "UNKNOWN WORDS"), parameters

    site.batch(lambda b: b.drop_column("c"), lambda b: b.alter_column("a", nullable=False))
    assert "a TEXT NOT NULL" in site.sql()
    assert site.rows("SELECT * FROM t") == [(1, "x", 2)]


@pytest.mark.parametrize("scheme", ["dqlite", "dqlite+aio"])
def test_operations_outside_a_batch_rebuild_the_table_when_needed(site):
    def upgrade(op):
        op.alter_column("t", "b", type_=sa.Text, server_default="7")
        op.create_unique_constraint("uq", "t", ["a"])
        op.add_column("t", sa.Column("n", sa.Integer, sa.Computed("id + 1", persisted=True)))
        op.add_column("t", sa.Column("m", sa.Integer, server_default=sa.text("(1 + 2)")))

    site.migrate(upgrade)
    assert site.rows("SELECT * FROM t") == [(1, "x", "2", None, 2, 3)]
    assert "CONSTRAINT uq UNIQUE (a)" in site.sql()


def test_adding_a_constraint_that_rows_violate_raises_integrity_error(site):
    with pytest.raises(sa.exc.IntegrityError, match=r"NOT NULL constraint failed: t\.c"):
        site.batch(lambda batch: batch.alter_column("c", nullable=False))
    with pytest.raises(sa.exc.IntegrityError, match="CHECK constraint failed: big"):
        site.batch(lambda batch: batch.create_check_constraint("big", "b > 5"))


def test_new_check_accepts_existing_rows_for_which_it_is_null(site):
    site.batch(lambda batch: batch.create_check_constraint("big", "c > 5"))
    with pytest.raises(sa.exc.IntegrityError, match="big"):
        site.script("UPDATE t SET c = 1")


@pytest.mark.parametrize(
    ("upgrade", "message"),
    [
        (lambda op: op.add_column("t", sa.Column("A", sa.Text)), "duplicate column name: A"),
        (lambda op: op.add_column("t", sa.Column("n", sa.Text, nullable=False)), "NOT NULL column"),
        (lambda op: op.drop_column("t", "nothing"), "no such column"),
        (lambda op: op.drop_column("absent", "a"), "no such table"),
    ],
)
def test_invalid_operations_raise_sqlites_own_errors(site, upgrade, message):
    with pytest.raises(sa.exc.OperationalError, match=message):
        site.migrate(upgrade)


@pytest.mark.parametrize(
    ("call", "reason"),
    [
        (lambda b: b.alter_column("a", type_=sa.Integer), "change the type of a"),
        (lambda b: b.alter_column("a", server_default=None), "remove the DEFAULT of a"),
        (lambda b: b.create_unique_constraint("uq", ["a"]), "add the UNIQUE constraint uq"),
        (lambda b: b.drop_constraint("fk", type_="foreignkey"), "FOREIGN KEY constraint fk"),
        (lambda b: b.add_column(sa.Column("n", sa.Date, server_default=sa.func.now())), "column n"),
    ],
)
def test_offline_mode_explains_why_a_change_needs_copy_from(site, call, reason):
    with pytest.raises(CommandError, match=f"{reason}.* without --sql.*copy_from"):
        site.offline(call)


def renames(*pairs):
    return [lambda b, p=pair: b.alter_column(p[0], new_column_name=p[1]) for pair in pairs]


def test_batch_can_rotate_column_names_and_views_follow(site):
    site.script("CREATE VIEW v AS SELECT a, b FROM t")
    site.batch(*renames("ab", "bc", "ca"))
    assert site.rows("SELECT a, b, c FROM t") == [(None, "x", 2)]
    assert site.rows("SELECT * FROM v") == [("x", 2)]


def test_offline_script_swaps_column_names_but_fails_on_an_ambiguous_chain(site):
    site.offline(*renames("ab", "ba"))
    with pytest.raises(sa.exc.OperationalError, match="duplicate column name"):
        site.offline(*renames("ab", "bz"))
    assert site.rows("SELECT a, b FROM t") == [(2, "x")]


@pytest.mark.parametrize("way", ["batch", "offline"])
def test_column_can_be_renamed_twice_in_one_batch(site, way):
    getattr(site, way)(*renames("az", "ba", "zb"))
    assert site.rows("SELECT a, b FROM t") == [(2, "x")]


def test_a_new_column_takes_the_name_of_a_renamed_one(site):
    site.batch(
        lambda batch: batch.alter_column("a", new_column_name="old"),
        lambda batch: batch.add_column(sa.Column("a", sa.Integer, server_default="5")),
    )
    assert site.rows("SELECT old, a FROM t") == [("x", 5)]


def test_already_broken_view_does_not_block_in_place_changes(site):
    site.script(
        "CREATE VIEW old AS SELECT * FROM p, gone;"
        "CREATE TRIGGER its INSTEAD OF DELETE ON old BEGIN SELECT 1; END"
    )
    before = site.place(), site.sql("old"), site.sql("its")
    site.batch(lambda b: b.drop_column("c"), lambda b: b.alter_column("a", new_column_name="z"))
    assert (site.place(), site.sql("old"), site.sql("its")) == before
    assert site.rows("SELECT id, z, b FROM t") == site.rows("SELECT * FROM t")


def test_a_revision_may_repair_a_view_afterwards(site):
    site.script("CREATE VIEW v AS SELECT a, b FROM t")

    def upgrade(op):
        op.drop_column("t", "a")
        op.execute("DROP VIEW v")
        op.execute("CREATE VIEW v AS SELECT b FROM t")

    site.migrate(upgrade)
    assert site.rows("SELECT * FROM v") == [(2,)]


def test_a_run_that_breaks_a_view_and_a_trigger_names_both(site):
    site.script(
        'CREATE VIEW v AS SELECT "a" FROM t;'
        "CREATE TRIGGER copy AFTER INSERT ON p BEGIN UPDATE t SET a = new.id; END"
    )
    with pytest.raises(CommandError, match=r"trigger copy \(no such column: a\), view v \("):
        site.batch(lambda batch: batch.drop_column("a"), lambda batch: batch.drop_column("c"))
    assert site.rows("SELECT * FROM v") == [("x",)]


def test_if_exists_and_if_not_exists_make_operations_repeatable(site):
    def upgrade(op):
        for _ in range(2):
            op.add_column("t", key(), if_not_exists=True)
            op.drop_column("t", "a", if_exists=True)
            op.drop_constraint("ck", "t", if_exists=True)

    site.migrate(upgrade)
    assert site.rows("SELECT * FROM t") == [(1, 2, None, None)]
    assert site.sql().count("REFERENCES") == 1
    assert "CHECK" not in site.sql()
