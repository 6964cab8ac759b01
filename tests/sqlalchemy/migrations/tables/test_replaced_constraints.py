"""A rule that a revision restates goes, any other stays, and the log says which."""

from __future__ import annotations

import io

import pytest
import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations

PARENT = "CREATE TABLE p (id INTEGER PRIMARY KEY, code UNIQUE);"


def relax(batch):
    batch.alter_column("b", nullable=True)


@pytest.mark.parametrize("way", ["batch", "plain"])
@pytest.mark.parametrize("old", ["a REFERENCES p", "a, FOREIGN KEY (a) REFERENCES p (id)"])
def test_a_new_key_replaces_the_unnamed_one(site, caplog, old, way):
    site.script(f"{PARENT} CREATE TABLE t ({old} ON DELETE RESTRICT)")
    if way == "batch":
        site.batch(lambda b: b.create_foreign_key("fk", "p", ["a"], ["id"], ondelete="CASCADE"))
    else:
        site.migrate(
            lambda op: op.create_foreign_key("fk", "t", "p", ["a"], ["id"], ondelete="CASCADE")
        )
    found = sa.inspect(site.engine).get_foreign_keys("t")
    assert [(key["name"], key["options"]) for key in found] == [("fk", {"ondelete": "CASCADE"})]
    assert "RESTRICT" not in site.sql()
    assert "ON DELETE CASCADE replaces" in caplog.text


def test_different_existing_constraints_are_kept_when_new_ones_are_added(site):
    site.script(f"{PARENT} CREATE TABLE t (a REFERENCES p (code), UNIQUE (a COLLATE NOCASE))")
    site.batch(
        lambda batch: batch.create_foreign_key("fk", "p", ["a"], ["id"]),
        lambda batch: batch.create_unique_constraint("uq", ["a"]),
    )
    assert [site.sql().count(word) for word in ("REFERENCES", "UNIQUE")] == [2, 2]


def test_the_old_key_may_be_dropped_after_the_new_one_is_created(site):
    site.script(f"{PARENT} CREATE TABLE t (a REFERENCES p (id) ON DELETE CASCADE)")
    site.batch(
        lambda batch: batch.create_foreign_key("fk", "p", ["a"], ["id"]),
        lambda batch: batch.drop_constraint("fk_t_a"),
    )
    assert [key["name"] for key in sa.inspect(site.engine).get_foreign_keys("t")] == ["fk"]


def test_a_check_replaces_only_one_of_the_same_columns_and_only_in_a_batch(site, caplog):
    site.script("CREATE TABLE t (a CHECK (a > 0), b CHECK (b > 0), CHECK (a < b))")
    site.migrate(lambda op: op.create_check_constraint("small", "t", "b < 9"))
    site.batch(lambda batch: batch.create_check_constraint("ck", "a >= 0"))
    found = {check["sqltext"] for check in sa.inspect(site.engine).get_check_constraints("t")}
    assert found == {"a >= 0", "b > 0", "b < 9", "a < b"}
    assert caplog.messages == ["in t, CONSTRAINT ck CHECK (a >= 0) replaces CHECK (a > 0)"]


def test_type_change_keeps_a_handwritten_in_list_check(site):
    site.script("CREATE TABLE t (b VARCHAR(10), CHECK (b IN ('x', 'y')))")
    site.batch(lambda batch: batch.alter_column("b", type_=sa.String(20)))
    assert "CHECK" in site.sql()


@pytest.mark.parametrize("scheme", ["dqlite", "dqlite+aio"])
def test_a_create_that_fails_leaves_the_old_object(site, caplog):
    site.script("CREATE TABLE t (a); CREATE INDEX ix ON t (a + 1); INSERT INTO t VALUES (1), (1)")

    def upgrade(op):
        with pytest.raises(sa.exc.IntegrityError):
            op.execute("CREATE UNIQUE INDEX ix ON t (a + 2)")

    site.migrate(upgrade)
    assert site.sql("ix") == "CREATE INDEX ix ON t (a + 1)"
    assert not caplog.messages
    site.migrate(lambda op: op.execute("CREATE INDEX IX ON T (a + 2)"))
    assert caplog.messages == ["the new index IX replaces this one: CREATE INDEX ix ON t (a + 1)"]
    with pytest.raises(sa.exc.OperationalError, match="already exists"):
        site.script("CREATE INDEX ix ON t (a + 3)")  # outside a migration


def test_adding_a_column_that_already_exists_with_data_fails(site):
    site.script("CREATE TABLE t (b, n); INSERT INTO t VALUES (1, 2)")
    with pytest.raises(sa.exc.OperationalError, match="duplicate column name: n"):
        site.batch(relax, lambda batch: batch.add_column(sa.Column("n", sa.Integer)))


@pytest.mark.parametrize(
    "rest",
    ["INSERT INTO t VALUES ('x', 1)", "CREATE VIRTUAL TABLE words USING fts5 (b, content = t)"],
)
def test_int_primary_key_is_unchanged_if_it_cannot_become_the_rowid(site, rest):
    site.script(f"CREATE TABLE t (id INT PRIMARY KEY, b NOT NULL); {rest}")
    site.batch(relax)
    assert "id INT PRIMARY KEY" in site.sql()


def test_an_offline_script_creates_an_index_again_that_copy_from_lacks(site):
    site.script("CREATE TABLE t (a INTEGER, b INTEGER); CREATE INDEX ix ON t (a)")
    table = sa.Table("t", sa.MetaData(), sa.Column("a", sa.Integer), sa.Column("b", sa.Integer))
    output = io.StringIO()
    options = {"as_sql": True, "output_buffer": output}
    op = Operations(MigrationContext.configure(dialect=site.engine.dialect, opts=options))
    with op.batch_alter_table("t", copy_from=table) as batch:
        batch.drop_column("b")
    op.create_index("ix", "t", ["a"], unique=True)
    site.script(output.getvalue())
    assert site.sql("ix") == "CREATE UNIQUE INDEX ix ON t (a)"
