"""Other databases' options are refused if a result depends on them; the rest gets a warning."""

from __future__ import annotations

import io

import pytest
import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations

pytestmark = pytest.mark.oldest

POSITIVE = sa.text("a > 0")


def key(*parts, **options):
    return sa.Column("id", sa.Integer, *parts, primary_key=True, **options)


def unique(**options):
    return sa.Index("ix", "a", unique=True, **options)


#: What the error names, and what makes the parts and keywords of a table with the column `a`.
REFUSED = [
    ("mssql_where", lambda: ([unique(mssql_where=POSITIVE)], {})),
    ("mssql_where", lambda: ([unique(mssql_where="a IS NOT NULL OR a > 0")], {})),
    ("nulls_not_distinct", lambda: ([unique(postgresql_nulls_not_distinct=True)], {})),
    (
        "nulls_not_distinct",
        lambda: ([sa.UniqueConstraint("a", postgresql_nulls_not_distinct=True)], {}),
    ),
    ("postgresql_inherits", lambda: ([], {"postgresql_inherits": "parent"})),
    ("postgresql_on_commit", lambda: ([], {"postgresql_on_commit": "DROP"})),
    ("oracle_on_commit", lambda: ([], {"oracle_on_commit": "DELETE ROWS"})),
    ("mysql_auto_increment", lambda: ([key()], {"mysql_auto_increment": "1000"})),
    ("mssql_identity_start", lambda: ([key(mssql_identity_start=1000)], {})),
    ("Sequence", lambda: ([sa.Column("n", sa.Integer, sa.Sequence("s"))], {})),
    ("Sequence", lambda: ([key(sa.Sequence("s", start=1000))], {})),
    ("Identity", lambda: ([sa.Column("n", sa.Integer, sa.Identity())], {})),
    ("Identity", lambda: ([key(sa.Identity(start=1000))], {})),
    ("Identity", lambda: ([key(sa.Identity(increment=2))], {})),
    ("Identity", lambda: ([key(sa.Identity(minvalue=0))], {})),
    ("Identity", lambda: ([key(sa.Identity(maxvalue=99, cycle=True))], {})),
]
ACCEPTED = [
    lambda: ([unique(postgresql_where=POSITIVE)], {}),
    lambda: ([unique(postgresql_where=POSITIVE, dqlite_where=POSITIVE)], {}),
    lambda: ([unique(postgresql_where=POSITIVE, sqlite_where=POSITIVE)], {}),
    lambda: ([unique(postgresql_where=POSITIVE).ddl_if(dialect="postgresql")], {}),
    lambda: ([unique(mssql_where=sa.column("a").is_not(None))], {}),
    lambda: ([unique(postgresql_where=sa.text('("a" is not null)'))], {}),
    lambda: ([sa.Index("ix", "a", postgresql_where=POSITIVE)], {}),
    lambda: ([key(), sa.UniqueConstraint("id", postgresql_nulls_not_distinct=True)], {}),
    lambda: ([unique(postgresql_nulls_not_distinct=False, mysql_length=10)], {}),
    lambda: ([], {"oracle_on_commit": "PRESERVE ROWS", "postgresql_partition_by": "HASH (a)"}),
    lambda: ([key(sa.Sequence("s"))], {"mysql_auto_increment": "1"}),
    lambda: ([key(sa.Sequence("s", start=1000, optional=True))], {}),
    lambda: ([key(sa.Identity(always=True, start=1, minvalue=1, maxvalue=2**31 - 1))], {}),
]


def table_of(make, metadata, name="t"):
    parts, options = make()
    return sa.Table(name, metadata, sa.Column("a", sa.Integer), *parts, **options)


@pytest.fixture
def op(db):
    with db.connect() as connection:
        yield Operations(MigrationContext.configure(connection))
        connection.rollback()


@pytest.fixture
def offline():
    options = {"as_sql": True, "output_buffer": io.StringIO()}
    return Operations(MigrationContext.configure(dialect_name="dqlite", opts=options))


@pytest.mark.parametrize(("word", "make"), REFUSED)
def test_option_that_changes_the_rules_is_refused(db, offline, word, make):
    metadata = sa.MetaData()
    sa.Table("first", metadata, key())
    table_of(make, metadata)
    with pytest.raises(sa.exc.CompileError, match=f"{word} of .* has no effect: "):
        metadata.create_all(db)
    assert sa.inspect(db).get_table_names() == []

    parts, options = make()
    with pytest.raises(sa.exc.CompileError, match=word):
        offline.create_table("t", sa.Column("a", sa.Integer), *parts, **options)


@pytest.mark.parametrize("make", ACCEPTED)
def test_option_that_changes_no_result_is_accepted(db, make):
    table_of(make, sa.MetaData()).create(db)


def test_autocommit_leaves_no_table_without_its_index(make_engine):
    engine = make_engine(isolation_level="AUTOCOMMIT")
    with pytest.raises(sa.exc.CompileError, match="dqlite_where"):
        table_of(REFUSED[0][1], sa.MetaData()).create(engine)
    assert sa.inspect(engine).get_table_names() == []


def test_create_all_passes_over_a_table_that_exists(db):
    table_of(lambda: ([], {}), sa.MetaData()).create(db)
    table_of(REFUSED[0][1], sa.MetaData()).metadata.create_all(db)


def test_a_sequence_of_two_tables_is_refused(db):
    metadata, shared = sa.MetaData(), sa.Sequence("s")
    for name in "tu":
        sa.Table(name, metadata, key(shared))
    with pytest.raises(sa.exc.CompileError, match="its own Sequence"):
        metadata.create_all(db)


@pytest.mark.parametrize("recreate", ["auto", "always"])
@pytest.mark.parametrize(
    "change",
    [
        lambda b: b.create_index("ix", ["a"], unique=True, mssql_where=POSITIVE),
        lambda b: b.create_index("ix", ["a"], mysql_prefix="UNIQUE"),
        lambda b: b.create_unique_constraint("uq", ["a"], postgresql_nulls_not_distinct=True),
        lambda b: b.add_column(sa.Column("n", sa.Integer, sa.Sequence("s"))),
        lambda b: b.alter_column("a", server_default=sa.Identity()),
        lambda b: b.alter_column("id", server_default=sa.Identity(start=1000)),
    ],
)
def test_a_batch_refuses_them_too(op, change, recreate):
    op.create_table("t", key(), sa.Column("a", sa.Integer))
    with (
        pytest.raises(sa.exc.CompileError, match="has no effect"),
        op.batch_alter_table("t", recreate=recreate) as batch,
    ):
        change(batch)


def test_a_key_may_become_an_identity(op, caplog):
    op.create_table("t", key())
    op.alter_column("t", "id", server_default=sa.Identity())
    assert not caplog.messages


@pytest.mark.parametrize(
    ("scheme", "option"), [("sqlite+dqlite", ""), ("dqlite", "&strict_migrations=false")]
)
def test_revisions_for_sqlite_and_lax_ones_get_a_warning(make_engine, option, caplog):
    with make_engine(option).begin() as connection:
        op = Operations(MigrationContext.configure(connection))
        op.create_table("t", key(sa.Identity(start=1000)), sa.Column("a", sa.Integer))
        op.create_index("ix", "t", ["a"], unique=True, mssql_where=POSITIVE)
    assert [message.partition(" has no effect: ")[0] for message in caplog.messages] == [
        "the Identity of Column id",
        "mssql_where of Index ix",
    ]


@pytest.mark.parametrize("scheme", ["dqlite", "sqlite+dqlite"])
def test_keywords_for_storage_are_warned_of_once(op, scheme, caplog):
    for name in "tu":
        op.create_table(name, sa.Column("a", sa.Integer), mysql_engine="InnoDB")
        op.create_index(f"{name}_hash", name, ["a"], postgresql_using="hash", postgresql_include=[])
    assert [message.partition(" has no effect: ")[0] for message in caplog.messages] == (
        ["mysql_engine of table t", "postgresql_using of Index t_hash"] * (scheme == "dqlite")
    )


def test_a_limit_for_mysql_is_refused(db):
    t = sa.table("t", sa.column("a"))
    for statement in (t.update().values(a=1), t.delete()):
        with pytest.raises(sa.exc.CompileError, match="mysql_limit has no effect"):
            statement.with_dialect_options(mysql_limit=10).compile(db)
