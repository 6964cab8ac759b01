"""An automatic key is never used again, in new tables and after each change."""

from __future__ import annotations

import pytest
import sqlalchemy as sa


def table(*items, **options):
    return sa.Table("t", sa.MetaData(), *items, sa.Column("n", sa.Integer), **options)


def key(kind=sa.Integer, *items, **options):
    return sa.Column("id", kind, *items, primary_key=True, **options)


def next_key(site):
    """Delete the newest row, which has the key 1, and return the key of the next."""
    site.script("INSERT INTO t (n) VALUES (1); DELETE FROM t")
    return site.rows("INSERT INTO t (n) VALUES (1) RETURNING id")[0][0]


@pytest.mark.parametrize(
    ("made", "expected"),
    [
        (table(key()), 2),
        (table(key(sa.BigInteger, sa.Identity())), 2),
        (table(key(sqlite_on_conflict_primary_key="FAIL")), 2),
        (table(key(), sqlite_autoincrement=True), 2),
        (table(key(), sqlite_autoincrement=False), 1),
        (table(key(), dqlite_autoincrement=False), 1),
        (table(key(autoincrement=False)), 1),
        (table(key(sa.Integer, sa.ForeignKey("t.id"))), 1),
    ],
)
def test_a_new_table(site, made, expected):
    made.create(site.engine)
    assert next_key(site) == expected


@pytest.mark.parametrize("scheme", ["sqlite+dqlite"])
def test_code_for_sqlite_gets_keys_as_on_a_file(site):
    table(key()).create(site.engine)
    assert next_key(site) == 1


@pytest.mark.parametrize(
    "made",
    [
        table(key(), sqlite_with_rowid=False),
        table(key(autoincrement=False), sa.Column("b", sa.Integer, primary_key=True)),
        table(key(sa.String)),
    ],
)
def test_a_key_that_is_no_rowid_gets_no_counter(site, made):
    made.create(site.engine)
    assert "AUTOINCREMENT" not in site.sql()


@pytest.mark.parametrize("has_copy", [False, True])
def test_a_rebuild_keeps_the_counter_and_the_name(site, has_copy):
    made = table(sa.Column("id", sa.Integer), sa.PrimaryKeyConstraint("id", name="pk_t"))
    made.create(site.engine)
    site.script("INSERT INTO t VALUES (7, 1); DELETE FROM t")
    site.batch(recreate="always", copy_from=made if has_copy else None)
    assert next_key(site) == 9
    assert sa.inspect(site.engine).get_pk_constraint("t")["name"] == "pk_t"


@pytest.mark.parametrize(
    ("columns", "call", "arguments", "expected"),
    [
        ("", lambda b: b.add_column(key()), {}, 2),
        ("", lambda b: b.add_column(key(autoincrement=False)), {}, 1),
        ("id INTEGER,", lambda b: b.create_primary_key("pk", ["id"]), {}, 2),
        ("id TEXT PRIMARY KEY,", lambda b: b.alter_column("id", type_=sa.Integer), {}, 2),
        ("id INTEGER PRIMARY KEY,", lambda b: None, {}, 1),
        ("id INTEGER PRIMARY KEY,", lambda b: None, {"copy_from": table(key())}, 1),
        (
            "id INTEGER PRIMARY KEY,",
            lambda b: None,
            {"table_kwargs": {"sqlite_autoincrement": True}},
            2,
        ),
        (
            "id INTEGER,",
            lambda b: b.create_primary_key("pk", ["id"]),
            {"table_kwargs": {"sqlite_autoincrement": False}},
            1,
        ),
    ],
)
def test_a_batch_gives_the_counter_to_a_key_that_it_makes(site, columns, call, arguments, expected):
    site.script(f"CREATE TABLE t ({columns} n INTEGER)")
    site.batch(call, recreate="always", **arguments)
    assert next_key(site) == expected
