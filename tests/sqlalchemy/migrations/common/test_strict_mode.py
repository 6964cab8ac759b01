"""With `sqlite+dqlite://`, a revision gives SQLite's rows; if it loses values, only on request."""

from __future__ import annotations

import pytest
import sqlalchemy as sa
from alembic.util import CommandError

pytestmark = pytest.mark.filterwarnings(
    "ignore:Unnamed CHECK constraint", "ignore:Skipping unsupported ALTER"
)
TABLE = """
    CREATE TABLE t (a TEXT, b INTEGER, c FLOAT, CHECK (b > 0)); CREATE INDEX ix ON t (a, c);
    INSERT INTO t VALUES ('red', 2, 19.99), ('red', 3, 1);
    CREATE TABLE u (a); CREATE VIEW v AS SELECT a FROM u
"""
ROWS = "SELECT quote(a), * FROM t"


@pytest.fixture
def scheme():
    return "sqlite+dqlite"


def batch(method, *args, then="SELECT 1", arguments=None, **options):
    def upgrade(op):
        with op.batch_alter_table("t", **(arguments or {})) as table:
            getattr(table, method)(*(a() if callable(a) else a for a in args), **options)
        op.execute(then)

    return upgrade


def add_enum(op):
    op.add_column("t", sa.Column("n", sa.Enum("x", name="e", create_constraint=True)))
    op.execute("UPDATE t SET n = 'y'")


def add_without_default(op):
    with op.batch_alter_table("t") as table:
        table.add_column(sa.Column("n", sa.Text, server_default="new"))
        table.alter_column("n", server_default=None)


COPY = sa.Table("t", sa.MetaData(), sa.Column("a", sa.Text), sa.Column("c", sa.Float))
#: Each under a part of its warning.
HARMLESS = {
    "not fit JSON": batch(
        "alter_column", "a", type_=sa.JSON, then="UPDATE t SET a = json_array(a)"
    ),
    "not fit CHAR(32)": batch("alter_column", "a", type_=sa.Uuid),
    "not fit BOOLEAN": batch("alter_column", "b", type_=sa.Boolean),
    "not fit DATETIME": batch("alter_column", "b", type_=sa.DateTime),
    "not fit NUMERIC": batch("alter_column", "c", type_=sa.Numeric(5, 1)),
    "postgresql_using": batch("alter_column", "b", type_=sa.Text, postgresql_using="abs(b)::text"),
    "nulable has no effect": batch("alter_column", "b", nulable=False),
    "index ix is dropped": batch("drop_column", "c", arguments={"copy_from": COPY}),
    "breaks view v": lambda op: op.drop_table("u"),
    "t.n gets no CHECK": add_enum,
    "t.n is NULL": add_without_default,
}
HARMFUL = {
    "fraction": batch("alter_column", "c", type_=sa.Integer),
    "word": batch("alter_column", "a", type_=sa.Float),
    "column": batch(
        "add_column", lambda: sa.Column("c", sa.Text), arguments={"recreate": "always"}
    ),
    "check": batch("alter_column", "b", nullable=False, then="UPDATE t SET b = 0"),
    "conflict": batch("create_unique_constraint", "uq", ["a"], sqlite_on_conflict="IGNORE"),
}


@pytest.fixture
def on_sqlite(site, tmp_path):
    """Return the rows that a revision leaves in a SQLite file."""
    plain = type(site)(sa.create_engine(f"sqlite:///{tmp_path}/plain", poolclass=sa.NullPool))
    for each in (site, plain):
        each.script(TABLE)
    return lambda upgrade: plain.migrate(upgrade) or plain.rows(ROWS)


@pytest.mark.slow
@pytest.mark.parametrize("warning", HARMLESS)
def test_lossless_revision_matches_sqlite_and_logs_a_warning(site, on_sqlite, warning, caplog):
    site.migrate(HARMLESS[warning])
    assert warning in caplog.text
    assert site.rows(ROWS) == on_sqlite(HARMLESS[warning])


@pytest.mark.slow
@pytest.mark.parametrize("name", HARMFUL)
def test_lossy_revision_is_refused_unless_strict_migrations_is_false(
    site, on_sqlite, name, make_engine
):
    before = site.rows(ROWS)
    with pytest.raises((CommandError, sa.exc.DBAPIError)) as caught:
        site.migrate(HARMFUL[name])
    hint = getattr(caught.value.__cause__, "hint", "")
    assert "strict_migrations=false" in f"{caught.value} {hint}"
    assert site.rows(ROWS) == before
    site.engine = make_engine("&strict_migrations=false")
    site.migrate(HARMFUL[name])
    assert site.rows(ROWS) == on_sqlite(HARMFUL[name])


def test_dropping_a_column_that_a_view_uses_is_refused(site):
    site.script("CREATE TABLE t (a, b); CREATE VIEW v AS SELECT b FROM t")
    with pytest.raises(CommandError, match="breaks view v"):
        site.migrate(batch("drop_column", "b"))


def test_non_strict_datetime_to_date_conversion_keeps_the_date_part(site, make_engine):
    site.engine = make_engine("&strict_migrations=false")
    site.script("CREATE TABLE t (a DATETIME); INSERT INTO t VALUES ('2024-02-29 12:30'), ('soon')")
    site.migrate(batch("alter_column", "a", type_=sa.Date))
    assert site.rows("SELECT a FROM t") == [("2024-02-29",), ("soon",)]


def test_strict_migrations_is_validated_and_can_come_from_dqlite_url(monkeypatch):
    with pytest.raises(sa.exc.ArgumentError, match="must be true or false, not 'never'"):
        sa.create_engine("dqlite://127.0.0.1:1/app?strict_migrations=never")
    monkeypatch.setenv("DQLITE_URL", "dqlite://127.0.0.1:1/app?strict_migrations=false")
    assert not sa.create_engine("dqlite://").dialect.strict_migrations
    assert sa.create_engine("dqlite:///app?strict_migrations=true").dialect.strict_migrations
