"""Converters for the declared types of columns, which our members tell."""

from __future__ import annotations

import json
from decimal import Decimal

import pytest

from dqlite_dbapi import PARSE_DECLTYPES


@pytest.fixture
def typed(connect):
    """A connection that converts JSON and DECIMAL, and a table with such columns."""
    connection = connect(detect_types=PARSE_DECLTYPES, autocommit=True)
    connection.register_converter("json", json.loads)
    connection.register_converter("DECIMAL", lambda raw: Decimal(raw.decode()))
    connection.execute("CREATE TABLE t (facts JSON, price decimal(10,2) NOT NULL, day DATE, x)")
    connection.execute("""INSERT INTO t VALUES ('{"a": 1}', 2.5, '2026-01-31', 'x')""")
    return connection


def test_converters_apply_to_any_declared_type(typed):
    cursor = typed.execute("SELECT facts, price AS cost, x FROM t WHERE x = ?", ("x",))
    assert [column[0] for column in cursor.description] == ["facts", "cost", "x"]
    assert cursor.fetchall() == [({"a": 1}, Decimal("2.5"), "x")]
    assert typed.execute("SELECT facts || '' FROM t").fetchone() == ('{"a": 1}',)
    assert typed.execute("SELECT day FROM t").fetchone()[0].year == 2026


def test_rows_of_a_returning_clause_are_converted(typed):
    sql = "INSERT INTO t (facts, price) VALUES ('[]', 1) RETURNING facts"
    assert typed.execute(sql).fetchall() == [([],)]


def test_conversion_follows_a_schema_change_by_another_connection(typed, connect):
    typed.execute("CREATE TABLE u (a)")
    typed.execute("INSERT INTO u VALUES ('[1]')")
    assert typed.execute("SELECT a FROM u").fetchone() == ("[1]",)
    with connect(autocommit=True) as other:
        other.executescript("DROP TABLE u; CREATE TABLE u (a JSON); INSERT INTO u VALUES ('[1]')")
    assert typed.execute("SELECT a FROM u").fetchone() == ([1],)


def test_trace_shows_the_original_sql(typed):
    seen = []
    typed.set_trace_callback(seen.append)
    typed.execute("SELECT facts FROM t")
    assert seen == ["SELECT facts FROM t"]


def test_replica_reads_are_converted(typed):
    found = typed.execute("SELECT facts FROM t", consistency="session").fetchall()
    assert found == [({"a": 1},)]


def test_table_with_many_typed_columns_is_readable(typed):
    """The types are sent with the names, which leave enough space for rows."""
    columns = ", ".join(f"c{number} VARYING_CHARACTER" for number in range(900))
    typed.execute(f"CREATE TABLE wide ({columns})")
    typed.execute("INSERT INTO wide (c0) VALUES ('a'), ('b'), ('c')")
    assert [row[0] for row in typed.execute("SELECT * FROM wide")] == ["a", "b", "c"]
