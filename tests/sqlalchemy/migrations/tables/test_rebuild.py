"""A rebuild keeps all that the revision does not name, and follows the arguments of a batch."""

from __future__ import annotations

import pytest
import sqlalchemy as sa
from alembic.util import CommandError

pytestmark = pytest.mark.oldest

SEARCH = """
CREATE TABLE t (a TEXT, b INTEGER);
CREATE VIRTUAL TABLE words USING fts5 (a, content = t);
CREATE INDEX lowered ON t (lower(a));
CREATE TRIGGER feed AFTER INSERT ON t
BEGIN INSERT INTO words (rowid, a) VALUES (new.rowid, new.a); END;
INSERT INTO t (rowid, a, b) VALUES (7, 'green tea', 1);
"""
TWO_KEYS = """
CREATE TABLE p (id INTEGER PRIMARY KEY); CREATE TABLE q (id INTEGER PRIMARY KEY);
CREATE TABLE t (a REFERENCES p, b UNIQUE, c,
  FOREIGN KEY (a) REFERENCES q, CONSTRAINT uq UNIQUE (c));
"""


def widen(batch):
    batch.alter_column("b", type_=sa.BigInteger)


def drop(name):
    return lambda batch: batch.drop_constraint(name)


def parents(site):
    return sorted(row[2] for row in site.rows("PRAGMA foreign_key_list(t)"))


def columns(site):
    return [row[1] for row in site.rows("PRAGMA table_info(t)")]


def test_rebuild_preserves_the_original_table_sql_including_comments(site):
    body = """(
  a VARCHAR(80) UNIQUE ON CONFLICT IGNORE COLLATE NOCASE, -- the address, if any
  /* in cents */ b INTEGER DEFAULT -1 CHECK (b <> 0) REFERENCES p ON DELETE SET NULL NOT DEFERRABLE,
  [c d] AS (b * 2), -- twice
  PRIMARY KEY (a DESC) -- no rowid
) WITHOUT ROWID"""
    site.script(f"CREATE TABLE p (id INTEGER PRIMARY KEY); CREATE TABLE t {body}")
    site.batch(widen)
    assert site.sql() == f'CREATE TABLE "t" {body.replace("INTEGER", "BIGINT")}'


def test_rebuild_preserves_constraints_written_in_unusual_syntax(site):
    site.script(
        """CREATE TABLE t ('a' "my type"CONSTRAINT idle, b CHECK (t.b <> "text")DEFAULT NULL NULL,
        generated generated, UNIQUE ('a') CHECK (b > 0) CONSTRAINT gone UNIQUE (b));
        INSERT INTO t VALUES (1, 2, 3)"""
    )
    site.batch(widen, drop("gone"), lambda batch: batch.alter_column("a", new_column_name="text"))
    site.script("INSERT INTO t VALUES (2, 2, 3)")
    for values in ("1, 1", "3, 0", "3, 'text'"):
        with pytest.raises(sa.exc.IntegrityError):
            site.script(f"INSERT INTO t (text, b) VALUES ({values})")


def test_rebuild_preserves_full_text_triggers_indexes_and_statistics(site):
    site.script(SEARCH + "ANALYZE")
    before = site.sql("lowered"), site.rows("SELECT * FROM sqlite_stat1 WHERE tbl = 't'")
    site.batch(widen)
    site.script("INSERT INTO t (a) VALUES ('black tea')")
    assert site.rows("SELECT a FROM words('tea')") == [("green tea",), ("black tea",)]
    assert (site.sql("lowered"), site.rows("SELECT * FROM sqlite_stat1 WHERE tbl = 't'")) == before


@pytest.mark.parametrize("scheme", ["dqlite", "dqlite+aio"])
@pytest.mark.parametrize("change", [widen, lambda batch: batch.drop_column("b")])
def test_a_revision_may_create_triggers_and_indexes_again(site, change):
    site.script(SEARCH)
    trigger = "CREATE TRIGGER IF NOT EXISTS Feed AFTER INSERT ON t BEGIN SELECT 'new'; END"

    def upgrade(op):
        with op.batch_alter_table("t") as batch:
            change(batch)
        op.create_index("lowered", "t", [sa.text("upper(a)")])
        op.get_bind().exec_driver_sql(f"-- as before\n{trigger}")

    site.migrate(upgrade)
    assert "upper(a)" in site.sql("lowered")
    assert "'new'" in site.sql("Feed")


def test_executescript_can_recreate_a_trigger_after_a_rebuild(site):
    site.script(SEARCH)

    def upgrade(op):
        with op.batch_alter_table("t") as batch:
            widen(batch)
        script = "CREATE TRIGGER feed AFTER INSERT ON t BEGIN SELECT 'new'; END;"
        op.get_bind().connection.driver_connection.executescript(script)

    site.migrate(upgrade)
    assert "'new'" in site.sql("feed")


def test_rebuild_keeps_the_autoincrement_counter_of_each_table(site):
    for name, last in (("t2", 5), ("t", 70)):
        site.script(f"CREATE TABLE {name} (id INTEGER PRIMARY KEY AUTOINCREMENT, b INTEGER)")
        site.script(f"INSERT INTO {name} VALUES ({last}, 1); DELETE FROM {name}")
    site.batch(widen)
    assert sorted(site.rows("SELECT * FROM sqlite_sequence")) == [("t", 70), ("t2", 5)]


def test_rows_keep_their_rowids_when_a_column_named_rowid_is_dropped(site):
    site.script("CREATE TABLE t (rowid, b); INSERT INTO t (oid, rowid, b) VALUES (7, 99, 1)")
    site.batch(lambda batch: batch.drop_column("rowid"), recreate="always")
    assert site.rows("SELECT oid, b FROM t") == [(7, 1)]


def test_new_integer_primary_key_gets_the_old_rowids(site):
    site.script(SEARCH)
    site.batch(lambda batch: batch.add_column(sa.Column("id", sa.Integer, primary_key=True)))
    assert site.rows("SELECT id FROM t") == [(7,)]
    assert site.rows("SELECT a FROM words('tea')") == [("green tea",)]


def test_rebuild_keeps_triggers_in_their_order_however_they_spell_the_table(site):
    def fired():
        site.script("DELETE FROM calls; INSERT INTO t VALUES (1)")
        return site.rows("SELECT * FROM calls ORDER BY rowid")

    site.script("CREATE TABLE t (b INTEGER); CREATE TABLE calls (name)")
    for name, table in (("y", "t"), ("z", "T"), ("x", "t")):
        body = f"INSERT INTO calls VALUES ('{name}')"
        site.script(f"CREATE TRIGGER {name} AFTER INSERT ON {table} BEGIN {body}; END")
    before = fired()
    assert len(before) == 3
    site.batch(widen)
    assert fired() == before


@pytest.mark.parametrize("setting", [0, 1])
def test_rebuild_restores_the_setting_of_legacy_alter_table(site, setting):
    site.script(f"CREATE TABLE t (b INTEGER); PRAGMA legacy_alter_table = {setting}")
    site.batch(widen)
    assert site.rows("PRAGMA legacy_alter_table") == [(setting,)]


def test_a_view_follows_a_column_that_is_renamed_and_changed(site):
    site.script('CREATE TABLE t (a, b); CREATE VIEW v AS SELECT "b" FROM t')
    site.script("INSERT INTO t VALUES (1, 2)")
    site.batch(lambda b: b.alter_column("b", new_column_name="c", type_=sa.Text, nullable=False))
    assert site.rows("SELECT * FROM v") == [("2",)]


def test_rebuild_fails_instead_of_losing_rows_to_on_conflict_replace(site):
    site.script("CREATE TABLE t (b TEXT UNIQUE ON CONFLICT REPLACE)")
    site.script("INSERT INTO t VALUES ('1'), ('01')")
    with pytest.raises(sa.exc.IntegrityError):
        site.batch(widen)
    assert site.rows("SELECT count(*) FROM t") == [(2,)]


def test_a_failed_batch_in_an_autocommit_block_leaves_nothing(site):
    site.script("CREATE TABLE t (a, b); INSERT INTO t VALUES (1, 1), (2, 1)")

    def upgrade(op):
        with op.get_context().autocommit_block(), op.batch_alter_table("t") as batch:
            batch.alter_column("a", new_column_name="z")
            batch.create_unique_constraint("uq", ["b"])

    with pytest.raises(sa.exc.IntegrityError):
        site.migrate(upgrade)
    assert site.rows("SELECT sql FROM sqlite_master WHERE name LIKE '%t'") == [
        ("CREATE TABLE t (a, b)",)
    ]


def test_type_change_keeps_the_collation_unless_existing_type_names_it(site):
    site.script("CREATE TABLE t (b VARCHAR(5) COLLATE NOCASE)")
    site.batch(lambda batch: batch.alter_column("b", type_=sa.String(9)))
    assert "VARCHAR(9) COLLATE NOCASE" in site.sql()
    old = sa.String(9, collation="NOCASE")
    site.batch(lambda batch: batch.alter_column("b", type_=sa.String(9), existing_type=old))
    assert "COLLATE" not in site.sql()


@pytest.mark.parametrize("name", [None, "kind"])
def test_adding_enum_values_widens_the_check_constraint(site, name):
    def enum(*values):
        return sa.Enum(*values, name=name, create_constraint=True)

    site.migrate(lambda op: op.create_table("t", sa.Column("b", enum("x"))))
    site.batch(lambda b: b.alter_column("b", type_=enum("x", "y"), existing_type=sa.VARCHAR(1)))
    site.script("INSERT INTO t VALUES ('y')")
    with pytest.raises(sa.exc.IntegrityError):
        site.script("INSERT INTO t VALUES ('z')")


def test_primary_key_stays_auto_generated_after_a_change_to_bigint(site):
    site.script("CREATE TABLE t (b INTEGER PRIMARY KEY)")
    site.batch(widen)
    assert site.rows("INSERT INTO t DEFAULT VALUES RETURNING b") == [(1,)]


def test_two_foreign_keys_of_one_column_are_kept_and_dropped_separately(site):
    site.script(TWO_KEYS)
    site.batch(drop("uq"))
    assert parents(site) == ["p", "q"]
    with pytest.raises(ValueError, match=r"several constraints.*fk_t_a_p, fk_t_a_q"):
        site.batch(drop("fk_t_a"))
    site.batch(drop("fk_t_a_q"))
    assert parents(site) == ["p"]


def test_constraint_can_be_dropped_by_its_default_name_after_a_column_rename(site):
    """Earlier releases stored these names when a batch dropped any constraint."""
    site.script(TWO_KEYS)
    site.batch(drop("uq"))
    site.batch(lambda batch: batch.alter_column("b", new_column_name="z"))
    site.batch(drop("uq_t_b"))
    assert "UNIQUE" not in site.sql()


def test_each_constraint_has_a_name_to_drop_it_by(site):
    site.script("CREATE TABLE t (a PRIMARY KEY, b CHECK (b > a), CHECK (a > 0))")
    with pytest.raises(ValueError, match=r"No such constraint: 'x'.*pk_t, ck_t_b_a, ck_t_a"):
        site.batch(drop("x"))
    site.batch(drop("pk_t"), drop("ck_t_b_a"))
    assert site.sql() == 'CREATE TABLE "t" (a, b, CHECK (a > 0))'


def test_constraints_can_be_dropped_by_their_postgresql_default_names(site):
    long = "x" * 70
    site.script(
        f"""CREATE TABLE t (a PRIMARY KEY, b UNIQUE CHECK (b > 0) CHECK (b < 9), c REFERENCES t,
        {long} UNIQUE, UNIQUE (b, c), CHECK (a < b))"""
    )
    names = ["t_b_key", "t_b_check1", "t_c_fkey", "t_b_c_key", "t_check", f"t_{long[:57]}_key"]
    site.batch(*map(drop, names))
    site.migrate(lambda op: op.drop_constraint("t_pkey", "t", if_exists=True))
    assert site.sql().split() == f'CREATE TABLE "t" (a, b CHECK (b > 0), c, {long} )'.split()


def test_a_convention_finds_a_key_that_an_earlier_release_has_named(site):
    site.script('CREATE TABLE t (a, b, CONSTRAINT "uq_t_a" UNIQUE (a))')
    site.batch(drop("one_a"), naming_convention={"uq": "one_%(column_0_name)s"})
    assert "UNIQUE" not in site.sql()


def test_a_key_that_refers_to_another_table_becomes_bigint(site):
    site.script("CREATE TABLE p (id INTEGER PRIMARY KEY)")
    site.script("CREATE TABLE t (b INTEGER PRIMARY KEY REFERENCES p)")
    site.batch(widen)
    assert "b BIGINT" in site.sql()


def test_python_default_equal_to_the_server_default_needs_no_rebuild(site):
    site.script("CREATE TABLE t (a, b); INSERT INTO t VALUES (1, 2)")
    before, new = site.place(), sa.Column("n", sa.Integer, default=0, server_default="0")
    site.batch(lambda batch: batch.add_column(new), lambda batch: batch.drop_column("a"))
    assert (site.place(), site.rows("SELECT * FROM t")) == (before, [(2, 0)])


def test_offline_script_fills_in_a_constant_default_and_refuses_a_callable(site):
    site.script("CREATE TABLE t (b INTEGER); INSERT INTO t VALUES (1)")

    def run(default):
        table = sa.Table("t", sa.MetaData(), sa.Column("b", sa.Integer), sa.Column("n", sa.Text))
        new = sa.Column("n", sa.Text, default=default)
        site.offline(lambda batch: batch.add_column(new), copy_from=table, recreate="always")

    with pytest.raises(CommandError, match=r"cannot fill t\.n with --sql"):
        run(lambda: "x")
    run("it's")
    assert site.rows("SELECT * FROM t") == [(1, "it's")]


def test_dropping_a_column_also_drops_its_constraints(site, caplog):
    site.script(
        "CREATE TABLE t (a, b, c, PRIMARY KEY (a, b), UNIQUE (b, c), CHECK (b > c),"
        ' CONSTRAINT ck CHECK ("b" > 0)); CREATE INDEX ix ON t (b)'
    )
    site.batch(lambda batch: batch.drop_column("b"))
    assert site.sql() == 'CREATE TABLE "t" (a, c, PRIMARY KEY (a))'
    assert "a CHECK constraint is dropped with t.b" in caplog.messages


@pytest.mark.parametrize(
    ("rest", "user"),
    [
        (', c AS ("b" + 1))', "computed column c"),
        (", CONSTRAINT ck CHECK (a < b))", "CHECK constraint ck"),
        ("); CREATE INDEX ix ON t (a) WHERE b", "index ix"),
    ],
)
def test_column_used_by_a_computed_column_check_or_index_cannot_be_dropped(site, rest, user):
    site.script(f"CREATE TABLE t (a, b{rest}")
    with pytest.raises(CommandError, match=f"cannot drop t.b: {user} uses it"):
        site.batch(lambda batch: batch.drop_column("b"))


def test_old_and_new_indexes_follow_a_renamed_column(site):
    site.script("CREATE TABLE t (a, b); CREATE INDEX old ON t (b)")
    site.batch(
        lambda batch: batch.alter_column("b", new_column_name="c"),
        lambda batch: batch.create_index("new", ["c"]),
        lambda batch: batch.create_index("old", ["a"], if_not_exists=True),
        lambda batch: batch.drop_index("none", if_exists=True),
        lambda batch: batch.add_column(sa.Column("n", sa.Integer, unique=True)),
        recreate="always",
    )
    for name in ("old", "new"):
        assert site.rows(f"SELECT name FROM pragma_index_info('{name}')") == [("c",)]
    assert "UNIQUE (n)" in site.sql()


@pytest.mark.parametrize("schema", [None, "other"])
def test_rebuild_works_in_temp_and_attached_schemas(site, schema):
    prefix = f"{schema or 'temp'}."
    site.script("ATTACH '' AS other")
    site.script(f"CREATE TABLE {prefix}t (a, b); CREATE INDEX {prefix}ix ON t (a)")
    site.batch(widen, lambda batch: batch.create_index("iy", ["b"]), schema=schema)
    found = site.rows(f"SELECT name, sql LIKE '%BIGINT%' FROM {prefix}sqlite_master")
    assert found == [("t", 1), ("ix", 0), ("iy", 0)]


def test_rebuild_in_a_named_schema_leaves_a_temporary_table_of_that_name_alone(site):
    site.script("ATTACH '' AS other; CREATE TABLE other.t (b); CREATE TABLE temp.t (b)")
    site.script("INSERT INTO other.t VALUES ('1'); INSERT INTO temp.t VALUES ('2')")
    site.batch(widen, schema="other")
    assert site.rows("SELECT b FROM other.t") == [(1,)]
    assert site.rows("SELECT b FROM temp.t") == [("2",)]


def test_a_virtual_table_is_not_rebuilt(site):
    site.script("CREATE VIRTUAL TABLE t USING fts5 (a, b)")
    with pytest.raises(CommandError, match="Only an ordinary table"):
        site.batch(widen)


# --- the arguments of batch_alter_table


def test_recreate_never_forbids_and_always_forces_a_rebuild(site):
    site.script("CREATE TABLE t (a, b)")
    before = site.place()
    with pytest.raises(CommandError, match='Remove recreate="never"'):
        site.batch(widen, recreate="never")
    site.batch(lambda batch: batch.alter_column("a", nullable=False), recreate="never")
    assert site.place() == before
    site.batch(recreate="always")
    assert site.place() != before


@pytest.mark.parametrize("way", ["batch", "offline"])
def test_copy_from_replaces_the_stored_definition(site, way):
    site.script("CREATE TABLE t (a TEXT UNIQUE, b INTEGER, c); CREATE INDEX ix ON t (a)")
    site.script("INSERT INTO t VALUES ('x', 1, NULL); CREATE INDEX gone ON t (a, c)")
    table = sa.Table("t", sa.MetaData(), sa.Column("a", sa.Text), sa.Column("b", sa.Integer))
    sa.Index("ix", table.c.a)
    sa.Index("new", table.c.a)
    if way == "offline":  # a script cannot ask whether the column has values
        with pytest.raises(sa.exc.OperationalError, match="would lose the column c"):
            site.offline(widen, copy_from=table)
        site.script("DROP INDEX gone; ALTER TABLE t DROP COLUMN c")
    getattr(site, way)(widen, lambda b: b.alter_column("a", new_column_name="z"), copy_from=table)
    site.script("INSERT INTO t (z, b) VALUES ('x', 1)")
    assert site.rows("SELECT * FROM t") == [("x", 1)] * 2
    indexes = "SELECT i.name, c.name FROM pragma_index_list('t') i, pragma_index_info(i.name) c"
    assert sorted(site.rows(indexes)) == [("ix", "z"), ("new", "z")]


@pytest.mark.parametrize("later", [None, "other"])
def test_existing_rows_get_the_first_default_of_a_new_column(site, later):
    site.script("CREATE TABLE t (a); INSERT INTO t VALUES (1)")
    site.batch(
        lambda b: b.add_column(sa.Column("n", sa.Text, server_default="first")),
        lambda b: b.alter_column("n", server_default=later),
    )
    site.script("INSERT INTO t (a) VALUES (2)")
    assert site.rows("SELECT * FROM t") == [(1, "first"), (2, later)]


def test_reflected_copy_from_keeps_autoincrement_and_collation(site):
    site.script(
        "CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, a TEXT COLLATE NOCASE, b INT)"
    )
    site.batch(widen, copy_from=sa.Table("t", sa.MetaData(), autoload_with=site.engine))
    assert "AUTOINCREMENT" in site.sql()
    assert "NOCASE" in site.sql()


def test_offline_batch_replaces_an_index_and_keeps_the_trigger(site):
    site.script(SEARCH)
    table = sa.Table("t", sa.MetaData(), sa.Column("a", sa.Text), sa.Column("b", sa.Integer))

    def change(batch):
        batch.drop_column("b")
        batch.create_index("lowered", ["a"])

    site.offline(change, copy_from=table)
    assert "lower(" not in site.sql("lowered")
    assert "words" in site.sql("feed")


def test_a_later_script_replaces_a_trigger_and_an_index_on_expressions(site):
    site.script(SEARCH)
    site.offline(
        lambda batch: batch.execute("CREATE TRIGGER feed DELETE ON t BEGIN SELECT 'new'; END"),
        lambda batch: batch.create_index("lowered", [sa.text("upper(a)")]),
    )
    assert "'new'" in site.sql("feed")
    assert "upper(a)" in site.sql("lowered")


def test_rebuild_applies_reflect_args_and_reflect_kwargs(site):
    site.script("CREATE TABLE p (id INTEGER PRIMARY KEY)")
    site.script("CREATE TABLE t (a INT UNIQUE ON CONFLICT IGNORE, b INT, c REFERENCES p, d INT, e)")

    def retype(inspector, table, column):
        if column["name"] == "d":
            column["type"] = sa.Text()

    site.batch(
        widen,
        drop("fk"),
        reflect_args=[
            sa.Column("a", sa.Boolean(create_constraint=True, name="ck"), nullable=False),
            sa.ForeignKeyConstraint(["c"], ["p.id"], name="fk"),
        ],
        reflect_kwargs={"listeners": [("column_reflect", retype)], "include_columns": list("abcd")},
    )
    assert " ".join(site.sql().split()) == (
        'CREATE TABLE "t" (a BOOLEAN /* uq_t_a */ UNIQUE ON CONFLICT IGNORE NOT NULL,'
        " b BIGINT, c, d TEXT, CONSTRAINT ck CHECK (a IN (0, 1)) )"
    )


def test_rebuild_applies_table_args_and_table_kwargs(site):
    site.script(
        "CREATE TABLE t (id INTEGER NOT NULL, a TEXT UNIQUE, PRIMARY KEY (id), CHECK (id > 0))"
    )
    more = [
        sa.CheckConstraint("id > 0"),
        sa.UniqueConstraint("a", name="uq"),
        sa.Column("n", sa.Integer),
        sa.Index("ix", "a"),
    ]
    options = {"sqlite_autoincrement": True, "sqlite_strict": True}
    site.batch(recreate="always", table_args=more, table_kwargs=options)
    sql = site.sql()
    assert [sql.count(word) for word in ("CHECK", "UNIQUE", "AUTOINCREMENT", "STRICT")] == [1] * 4
    assert columns(site) == ["id", "a", "n"]
    assert site.sql("ix")
    site.batch(recreate="always", table_kwargs={"sqlite_autoincrement": False})
    assert "AUTOINCREMENT" not in site.sql()


def test_ignored_table_args_log_a_warning(site, caplog):
    site.script("CREATE TABLE t (a, b)")
    site.batch(lambda b: b.create_index("ix", ["a"]), table_args=[sa.CheckConstraint("a > 0")])
    assert 'the batch of t ignores table_args, as in Alembic: pass recreate="always"' in caplog.text


def test_naming_convention_names_the_unnamed_constraints(site):
    site.script(TWO_KEYS.replace("c,", "c PRIMARY KEY,"))
    convention = {
        "fk": "%(column_0_name)s_to_%(referred_table_name)s_%(referred_column_0_name)s",
        "uq": "one_%(column_0_name)s",
        "pk": "key_of_%(table_name)s",
        "ck": "ck_%(constraint_name)s",
    }
    site.batch(drop("a_to_p_id"), naming_convention=convention)
    found = sa.inspect(site.engine)
    assert [key["name"] for key in found.get_foreign_keys("t")] == ["a_to_q_id"]
    assert {key["name"] for key in found.get_unique_constraints("t")} == {"uq", "one_b"}
    assert found.get_pk_constraint("t")["name"] == "key_of_t"


def test_rebuild_honours_the_requested_column_order(site):
    site.script("CREATE TABLE t (a, b, c); INSERT INTO t VALUES (1, 2, 3)")

    def add(name, **place):
        return lambda batch: batch.add_column(sa.Column(name, sa.Integer), **place)

    site.batch(
        add("x", insert_after="a"), add("y", insert_after="a"), add("z", insert_before="a"),
        recreate="always",
    )  # fmt: skip
    assert columns(site) == list("zaxybc")
    site.batch(add("n"), recreate="always", partial_reordering=[("c", "n", "b", "a")])
    assert [name for name in columns(site) if name in "abcn"] == list("cnba")
    assert site.rows("SELECT a, b, c FROM t") == [(1, 2, 3)]
