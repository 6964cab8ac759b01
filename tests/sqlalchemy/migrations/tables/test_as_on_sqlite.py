"""Revisions rely on what Alembic's rebuild does besides. Each test also runs on plain SQLite."""

from __future__ import annotations

import datetime
import uuid

import pytest
import sqlalchemy as sa
from alembic.ddl.base import AddColumn, visit_add_column
from sqlalchemy.ext.compiler import compiles

pytestmark = [
    pytest.mark.filterwarnings(
        "ignore:Unnamed CHECK constraint", "ignore:Skipped unsupported reflection"
    ),
    pytest.mark.oldest,
]
PARENT = "CREATE TABLE p (id INTEGER PRIMARY KEY);"
STATES = "CREATE TABLE t (a VARCHAR(4), b INTEGER, CHECK (a IN ('open', 'done')))"
WIDER = "a IN ('open', 'done', 'parked')"


@pytest.fixture(params=["dqlite", "sqlite+dqlite", "sqlite"])
def site(site, request, tmp_path, create):
    if request.param == "sqlite+dqlite":
        site.engine = create(site.engine.url.set(drivername=request.param))
    if request.param == "sqlite":
        site.engine = sa.create_engine(f"sqlite:///{tmp_path}/plain", poolclass=sa.NullPool)
    return site


def relax(batch):
    """An operation for which Alembic rebuilds the table."""
    batch.alter_column("b", nullable=True)


def add(*args, **options):
    return lambda batch: batch.add_column(sa.Column("n", *args, **options))


def accepts(site, column, *values):
    """Whether the table takes a row for each value."""
    with site.engine.connect() as connection:
        try:
            for value in values:
                connection.exec_driver_sql(f"INSERT INTO t ({column}) VALUES (?)", (value,))
        except sa.exc.IntegrityError:
            return False
    return True


def keys(site):
    return [(row[3], row[6]) for row in site.rows("PRAGMA foreign_key_list(t)")]


@pytest.mark.parametrize(
    ("kind", "default", "stored"),
    [
        (sa.Boolean, True, 1),
        (sa.Text, "it's :x 100% {}", "it's :x 100% {}"),
        (sa.Float, 0.1 + 0.2, 0.1 + 0.2),
        (sa.LargeBinary, b"\0\xff", b"\0\xff"),
        (sa.JSON, dict, "{}"),
        (sa.Uuid, uuid.UUID(int=10), "0" * 31 + "a"),
        (sa.Date, lambda: datetime.date(2020, 1, 2), "2020-01-02"),
        (sa.Integer, lambda context: len(context.dialect.name), 6),
        (sa.Integer, sa.func.length("four"), 4),
        (sa.Integer, sa.select(sa.func.count()).select_from(sa.table("t")).scalar_subquery(), 1),
    ],
)
def test_python_default_of_a_new_column_fills_existing_rows_in_a_rebuild(
    site, kind, default, stored
):
    site.script("CREATE TABLE t (b INTEGER); INSERT INTO t VALUES (1)")
    site.batch(add(kind, default=default, nullable=False), relax)
    assert site.rows("SELECT +n FROM t") == [(stored,)]
    assert "DEFAULT" not in site.sql()


def test_python_default_takes_precedence_over_the_server_default(site):
    site.script("CREATE TABLE t (b INTEGER); INSERT INTO t VALUES (1)")
    more = [sa.Column("m", sa.Integer, default=4)]
    site.batch(add(sa.Integer, default=2, server_default="3"), relax, table_args=more)
    assert site.rows("SELECT n FROM t") == [(2,)]
    assert site.rows("SELECT m FROM t") == [(4,)]


def test_a_python_default_fills_nothing_in_a_batch_that_only_adds(site):
    site.script("CREATE TABLE t (b INTEGER); INSERT INTO t VALUES (1)")
    site.batch(add(sa.Integer, default=2))
    assert site.rows("SELECT n FROM t") == [(None,)]


@pytest.mark.parametrize(
    "how",
    [
        lambda site: site.batch(relax, table_args=[sa.CheckConstraint(WIDER)]),
        lambda site: site.batch(relax, table_args=[sa.CheckConstraint(f"{WIDER} OR b > 9")]),
        lambda site: site.batch(lambda batch: batch.create_check_constraint("ck", WIDER)),
        lambda site: site.batch(relax, reflect_args=[sa.CheckConstraint(WIDER, name="ck")]),
        lambda site: site.batch(relax, reflect_args=[sa.Column("a", sa.String(9))]),
        lambda site: site.batch(lambda batch: batch.alter_column("a", type_=sa.String(9))),
        lambda site: site.batch(
            lambda batch: batch.drop_column("a"),
            lambda batch: batch.add_column(sa.Column("a", sa.Text)),
        ),
    ],
)
def test_wider_check_replaces_the_old_narrow_one(site, how):
    site.script(STATES)
    how(site)
    assert accepts(site, "a", "parked")


def test_changing_an_added_enum_column_to_string_drops_its_check(site):
    site.script("CREATE TABLE t (b INTEGER)")
    site.batch(add(sa.Enum("open", "done", create_constraint=True)))
    assert not accepts(site, "n", "parked")
    site.batch(lambda batch: batch.alter_column("n", type_=sa.String(9)))
    assert accepts(site, "n", "parked")


def test_a_new_column_has_its_own_check_and_a_named_one(site):
    site.script("CREATE TABLE t (b INTEGER)")
    own = sa.CheckConstraint("n > 0")
    site.batch(add(sa.Integer, own), lambda batch: batch.create_check_constraint("ck", "n < 9"))
    assert [accepts(site, "n", value) for value in (0, 5, 9)] == [False, True, False]


@pytest.mark.parametrize("is_enum", [False, True])
def test_type_change_drops_a_check_only_if_copy_from_declares_an_enum(site, is_enum):
    site.script(STATES)
    if is_enum:
        parts = [sa.Column("a", sa.Enum("open", "done", create_constraint=True))]
    else:
        parts = [sa.Column("a", sa.String(4)), sa.CheckConstraint("a IN ('open', 'done')")]
    table = sa.Table("t", sa.MetaData(), *parts)
    site.batch(lambda batch: batch.alter_column("a", type_=sa.String(9)), copy_from=table)
    assert accepts(site, "a", "parked") is is_enum


def test_a_check_of_copy_from_stays_beside_a_new_one(site):
    site.script("CREATE TABLE t (b INTEGER)")
    table = sa.Table("t", sa.MetaData(), sa.Column("b", sa.Integer), sa.CheckConstraint("b > 0"))
    site.batch(lambda batch: batch.create_check_constraint("ck", "b < 9"), copy_from=table)
    assert [accepts(site, "b", value) for value in (0, 5, 9)] == [False, True, False]


def test_foreign_key_in_table_args_is_added_to_the_existing_ones(site):
    site.script(f"{PARENT} CREATE TABLE t (a INTEGER REFERENCES p (id), b INTEGER)")
    site.batch(relax, table_args=[sa.ForeignKeyConstraint(["b"], ["p.id"], ondelete="CASCADE")])
    assert sorted(keys(site)) == [("a", "NO ACTION"), ("b", "CASCADE")]


def test_column_in_reflect_args_loses_its_foreign_key(site):
    site.script(
        f"{PARENT} CREATE TABLE t (a INTEGER REFERENCES p (id), b INTEGER REFERENCES p (id))"
    )
    site.batch(relax, reflect_args=[sa.Column("a", sa.Integer)])
    assert keys(site) == [("b", "NO ACTION")]


def test_column_dropped_and_added_in_one_batch_keeps_its_constraints(site):
    site.script(f"{PARENT} CREATE TABLE t (n INTEGER UNIQUE REFERENCES p (id), b INTEGER)")
    site.batch(lambda batch: batch.drop_column("n"), add(sa.Integer))
    assert keys(site) == [("n", "NO ACTION")]
    assert not accepts(site, "n", 1, 1)


def test_copy_from_makes_an_index_unique(site):
    site.script("CREATE TABLE t (b INTEGER); CREATE INDEX ix ON t (b)")
    index = sa.Index("ix", "b", unique=True)
    site.batch(relax, copy_from=sa.Table("t", sa.MetaData(), sa.Column("b", sa.Integer), index))
    assert not accepts(site, "b", 1, 1)


def test_copy_from_is_applied_even_if_the_batch_only_renames(site):
    site.script("CREATE TABLE t (b INTEGER)")
    table = sa.Table("t", sa.MetaData(), sa.Column("b", sa.Integer, nullable=False))
    site.batch(lambda batch: batch.alter_column("b", new_column_name="z"), copy_from=table)
    assert not accepts(site, "z", None)


@pytest.mark.parametrize("is_stored", [False, True])
def test_copy_from_may_have_the_new_column(site, is_stored):
    site.script(f"CREATE TABLE t (b INTEGER{', n TEXT' * is_stored}); INSERT INTO t (b) VALUES (1)")
    table = sa.Table("t", sa.MetaData(), sa.Column("b", sa.Integer), sa.Column("n", sa.Boolean))
    site.batch(add(sa.Boolean, server_default=sa.false()), copy_from=table)
    assert site.rows("SELECT * FROM t") == [(1, 0)]


def test_rebuild_makes_an_int_primary_key_auto_generated(site):
    site.script("CREATE TABLE t (id INT PRIMARY KEY, b INTEGER); INSERT INTO t VALUES (7, 1)")
    site.batch(relax)
    site.script("INSERT INTO t (b) VALUES (2)")
    assert site.rows("SELECT * FROM t") == [(7, 1), (8, 2)]


def test_autoincrement_key_can_be_changed_to_text(site):
    site.script("CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO t VALUES (1)")
    site.batch(lambda batch: batch.alter_column("id", type_=sa.String(36)))
    assert site.rows("SELECT id FROM t") == [("1",)]
    assert [accepts(site, "id", value) for value in ("x", "1")] == [True, False]


def test_dropping_a_missing_column_or_index_raises_alembics_usual_errors(site):
    site.script("CREATE TABLE t (a INTEGER, b INTEGER)")
    with pytest.raises(KeyError, match="fax"):
        site.batch(lambda batch: batch.drop_column("fax"))
    with pytest.raises(ValueError, match=r"(?i)no such index"):
        site.batch(relax, lambda batch: batch.drop_index("ix"))
    with pytest.raises(sa.exc.OperationalError, match="no such index"):
        site.batch(lambda batch: batch.drop_index("ix"))


def test_batch_may_create_an_index_before_dropping_the_old_one_of_that_name(site):
    site.script("CREATE TABLE t (a INTEGER, b INTEGER); CREATE INDEX ix ON t (a)")
    site.batch(relax, lambda b: b.create_index("ix", ["b"]), lambda b: b.drop_index("ix"))
    assert site.rows("SELECT name FROM pragma_index_info('ix')") == [("b",)]


@pytest.mark.parametrize("way", ["batch", "plain"])
def test_dropping_alembics_leftover_temporary_index_name_succeeds(site, way):
    site.script("CREATE TABLE t (b INTEGER)")
    site.batch(relax, add(sa.Integer, index=True))
    if way == "batch":
        site.batch(lambda batch: batch.drop_index("ix__alembic_tmp_t_n"))
    else:
        site.migrate(lambda op: op.drop_index("ix__alembic_tmp_t_n"))
    assert site.rows("SELECT name FROM pragma_index_list('t')") == [("ix_t_n",)]


def test_keys_stay_unnamed_until_a_convention_names_them(site):
    site.script(
        f"{PARENT} CREATE TABLE t (a INTEGER, b INTEGER,"
        " FOREIGN KEY (a) REFERENCES p (id), CONSTRAINT uq UNIQUE (a))"
    )
    site.batch(lambda batch: batch.drop_constraint("uq"))
    assert "CONSTRAINT" not in site.rows("SELECT sql FROM sqlite_master WHERE name = 't'")[0][0]
    site.batch(
        lambda batch: batch.alter_column("a", new_column_name="z"),
        naming_convention={"fk": "%(column_0_name)s_to_%(referred_table_name)s"},
    )
    site.batch(lambda batch: batch.drop_constraint("a_to_p"))
    assert keys(site) == []


@pytest.mark.parametrize("clause", ["", "IF NOT EXISTS"])
def test_later_migration_can_recreate_an_index_and_a_trigger_that_a_batch_kept(site, clause):
    index = f"CREATE UNIQUE INDEX {clause} ix ON t (lower(a))"
    trigger = f"CREATE TRIGGER {clause} tr AFTER INSERT ON t BEGIN SELECT 'old'; END"
    site.script(f"CREATE TABLE t (a TEXT, b INTEGER); {index}; {trigger}")
    site.batch(relax)
    site.migrate(lambda op: [op.execute(index), op.execute(trigger.replace("old", "new"))])
    assert not accepts(site, "a", "x", "X")
    assert "'new'" in site.sql("tr")


def test_later_migration_can_recreate_an_index_that_copy_from_omitted(site):
    site.script("CREATE TABLE t (b INTEGER); CREATE INDEX ix ON t (b)")
    site.batch(relax, copy_from=sa.Table("t", sa.MetaData(), sa.Column("b", sa.Integer)))
    site.migrate(lambda op: op.create_index("ix", "t", ["b"], unique=True))
    assert not accepts(site, "b", 1, 1)


def test_if_not_exists_keeps_a_plain_index(site):
    site.script("CREATE TABLE t (a INTEGER, b INTEGER); CREATE INDEX ix ON t (a)")
    site.migrate(lambda op: op.create_index("ix", "t", ["b"], if_not_exists=True))
    assert site.sql("ix").endswith("(a)")


def test_an_index_of_another_table_is_not_replaced(site):
    site.script(f"{PARENT} CREATE TABLE t (b INTEGER); CREATE INDEX ix ON p (id + 1)")
    with pytest.raises(sa.exc.OperationalError, match="already exists"):
        site.migrate(lambda op: op.execute("CREATE INDEX ix ON t (b + 1)"))


def test_batch_honours_schema_translate_map(site):
    site.script("CREATE TABLE t (a INTEGER, b INTEGER); CREATE INDEX old ON t (a)")
    site.engine = site.engine.execution_options(schema_translate_map={"tenant": None})
    site.batch(
        lambda b: b.create_index("ix", ["b"]), lambda b: b.drop_index("old"), schema="tenant"
    )
    assert site.rows("SELECT name FROM pragma_index_list('t')") == [("ix",)]


def test_custom_compile_hook_for_add_column_is_applied(site):
    @compiles(AddColumn)
    def with_collation(element, compiler, **kw):
        return visit_add_column(element, compiler, **kw) + " COLLATE NOCASE"

    site.script("CREATE TABLE t (b INTEGER)")
    try:
        site.migrate(lambda op: op.add_column("t", sa.Column("n", sa.Text)))
    finally:
        compiles(AddColumn)(visit_add_column)
    assert "n TEXT COLLATE NOCASE" in site.sql()


def test_check_widened_with_another_column_replaces_the_narrow_one(site):
    site.script("CREATE TABLE t (is_refund INTEGER DEFAULT 1, b INTEGER, CHECK (b > 0))")
    site.batch(lambda batch: batch.create_check_constraint("c", "(b > 0) OR is_refund"))
    assert accepts(site, "b", -1)
