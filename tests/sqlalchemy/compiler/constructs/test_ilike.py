"""`ilike()`: which statements use `unicode_fold`, and what they find."""

from __future__ import annotations

from contextlib import closing

import pytest
import sqlalchemy as sa
from alembic.migration import MigrationContext
from sqlalchemy.dialects.sqlite import insert
from sqlalchemy.schema import CreateIndex, CreateTable

import dqlite_dbapi
from dqlite_dbapi.options.url import SCHEMES
from dqlite_dbapi.sql import advice
from dqlite_node import LocalCluster

PERSON = sa.Table("person", sa.MetaData(), sa.Column("name", sa.Text))
NAME = PERSON.c.name
NAMES = ["Émile Zola", "Иванова", "łódź", "ΟΔΟΣ", None]
NOWHERE = "127.0.0.1:1/app"


@pytest.fixture
def people(db):
    with db.begin() as connection:
        PERSON.create(connection)
        connection.execute(PERSON.insert(), [{"name": name} for name in NAMES])


def test_option_decides_even_if_engines_share_their_cache(people, make_engine):
    searches = [NAME.ilike("%émile%"), NAME.icontains("ИВАН"), NAME.istartswith("ŁÓ")]
    searches += [NAME.iendswith("δος"), NAME.not_ilike("é%")]
    cache = {}
    for suffix, expected in (
        ("", [1, 1, 1, 1, 3]),
        ("&ilike=unicode", [1, 1, 1, 1, 3]),
        ("&ilike=ascii", [0, 0, 0, 0, 4]),
    ):
        with make_engine(suffix).execution_options(compiled_cache=cache).connect() as connection:
            found = [connection.scalar(sa.select(sa.func.count()).where(each)) for each in searches]
        assert found == expected


def dotless_lower(text):
    """As in Turkish."""
    return text and text.replace("I", "\N{LATIN SMALL LETTER DOTLESS I}").lower()


@pytest.mark.slow
def test_members_with_the_application_s_lower_keep_using_it(url_for, scheme, create):
    search = sa.select(sa.literal("I").ilike("\N{LATIN SMALL LETTER DOTLESS I}"))
    with LocalCluster(1, functions=[f"lower/1={__name__}:dotless_lower"]) as cluster:
        url = sa.make_url(url_for(cluster.addresses, scheme))
        for options, is_found in (({}, True), ({"ilike": "unicode"}, False)):
            engine = create(url.update_query_dict(options))
            with engine.connect() as connection:
                assert connection.scalar(search) is is_found
            engine.dispose()


def test_concurrent_transaction_that_searches_lets_others_write(people, db, make_engine):
    with make_engine("&ilike=unicode&begin=concurrent").begin() as connection:
        assert connection.execute(PERSON.delete().where(NAME.ilike("émile%"))).rowcount == 1
        with db.begin() as other:
            other.execute(PERSON.insert(), {"name": "Ann"})
    with db.connect() as connection:
        assert set(connection.scalars(sa.select(NAME))) == {*NAMES[1:], "Ann"}


def test_upsert_finds_its_partial_index(make_engine):
    table = sa.Table(
        "t", sa.MetaData(), name := sa.Column("name", sa.Text), sa.Column("n", sa.Integer)
    )
    sa.Index("i", name, unique=True, sqlite_where=name.ilike("%e"))
    row = insert(table).values(name="Émile", n=1)
    upsert = row.on_conflict_do_update([name], name.ilike("%e"), {"n": 2}, name.ilike("é%"))
    with make_engine("&ilike=unicode").begin() as connection:
        table.create(connection)
        connection.execute(row)
        connection.execute(upsert)
        assert connection.execute(table.select()).all() == [("Émile", 2)]


@pytest.mark.skipif(not hasattr(sa.Select, "into"), reason="needs SQLAlchemy 2.1")
def test_create_table_as_copies_the_rows_that_its_query_finds(people, make_engine):
    copy = sa.select(NAME).where(NAME.ilike("émile%")).into("found")
    with make_engine("&ilike=unicode").begin() as connection:
        connection.execute(copy)
        assert connection.scalars(copy.table.select()).all() == ["Émile Zola"]


@pytest.mark.parametrize("name", SCHEMES)
def test_only_ilike_in_statements_changes(name):
    dialect = sa.create_engine(f"{name}://{NOWHERE}?ilike=Unicode").dialect
    query = sa.select(sa.func.lower(NAME)).where(NAME.ilike("a"))
    sql = str(query.compile(dialect=dialect))
    assert (sql.count("lower("), sql.count("unicode_fold(")) == (1, 2)

    table = sa.Table("t", sa.MetaData(), column := sa.Column("a", sa.Text))
    table.append_constraint(sa.CheckConstraint(column.ilike("a%")))
    ddl = [CreateTable(table), CreateIndex(sa.Index("i", column, sqlite_where=column.ilike("a")))]
    texts = [str(each.compile(dialect=dialect)) for each in ddl]
    texts.append(
        MigrationContext.configure(dialect=dialect).impl.render_ddl_sql_expr(NAME.ilike("a"))
    )
    assert all("LIKE lower(" in text and "unicode_fold" not in text for text in texts)


def test_option_is_checked_and_can_come_from_dqlite_url(monkeypatch):
    with pytest.raises(sa.exc.ArgumentError, match="ilike must be ascii or unicode, not 'icu'"):
        sa.create_engine(f"dqlite://{NOWHERE}?ilike=icu")
    monkeypatch.setenv("DQLITE_URL", f"dqlite://{NOWHERE}?ilike=unicode")
    assert sa.create_engine("dqlite://").dialect.ilike == "unicode"
    assert sa.create_engine("dqlite:///app?ilike=ascii").dialect.ilike == "ascii"


def test_driver_accepts_the_url_and_explains_errors(single, database):
    url = f"dqlite://{single.addresses[0]}/{database}?ilike=unicode"
    with closing(dqlite_dbapi.connect(url)) as db, pytest.raises(dqlite_dbapi.Error) as caught:
        db.execute("CREATE TABLE t (a CHECK (unicode_fold(a) = a))")
    assert "column of its own" in caught.value.hint
    assert "plain libdqlite" in advice("no such function: unicode_fold")
