"""Indexes are reflected with their expressions, collations, order and conditions."""

from __future__ import annotations

import pytest
import sqlalchemy as sa

pytestmark = pytest.mark.versions

TABLE = 'CREATE TABLE t (Mail TEXT COLLATE NOCASE, n INT, "a, (b" INT, "desc" INT)'
#: What follows the table's name, and how it is reflected.
INDEXES = {
    "(mail, [a, (b] ASC)": {"column_names": ["Mail", "a, (b"]},
    '("desc", n desc)': {"column_names": ["desc", "n"], "column_sorting": {"n": ("desc",)}},
    "(lower(mail), n)": {"column_names": [None, "n"], "expressions": ["lower(mail)", "n"]},
    "(mail COLLATE BINARY)": {"column_names": [None], "expressions": ["mail COLLATE BINARY"]},
    "(n /* a, ) */ + -- b\n 1 DESC)": {"column_names": [None], "expressions": ["n + 1 DESC"]},
    "(mail || ') WHERE :x')WHERE(n > 1)\nAND mail <> ':y' -- end": {
        "column_names": [None],
        "expressions": [r"mail || ') WHERE \:x'"],
        "where": "(n > 1)\nAND mail <> ':y'",
    },
}


@pytest.fixture
def connection(db):
    with db.connect() as opened:
        opened.exec_driver_sql(TABLE)
        for number, rest in enumerate(INDEXES):
            opened.exec_driver_sql(f'CREATE UNIQUE INDEX "i ({number}" ON t {rest}')
        yield opened
        opened.rollback()


def described(connection, table="t"):
    found = []
    for index in sa.inspect(connection).get_indexes(table):
        options = index["dialect_options"]
        where = {"where": str(options["sqlite_where"])} if options else {}
        keys = index.keys() - {"name", "unique", "dialect_options"}
        found.append({**{key: index[key] for key in keys}, **where})
    return found


def test_each_part_is_reflected(connection):
    assert described(connection) == list(INDEXES.values())


def test_reflected_table_creates_the_same_indexes(connection):
    table = sa.Table("t", sa.MetaData(), autoload_with=connection)
    table.drop(connection)
    table.create(connection)
    assert described(connection) == list(INDEXES.values())


def test_index_of_a_temporary_table_is_reflected(connection):
    connection.exec_driver_sql("CREATE TEMP TABLE own (n)")
    connection.exec_driver_sql("CREATE INDEX sum ON own (n + 1) WHERE n")
    expected = {"column_names": [None], "expressions": ["n + 1"], "where": "n"}
    assert described(connection, "own") == [expected]


def test_checkfirst_sees_an_index_on_an_expression(connection):
    table = sa.Table("t", sa.MetaData(), sa.Column("mail", sa.Text))
    index = sa.Index("lower", sa.func.lower(table.c.mail))
    for step, exists in [(index.create, True), (index.drop, False)]:
        for _ in range(2):
            step(connection, checkfirst=True)
            assert sa.inspect(connection).has_index("t", "lower") == exists
