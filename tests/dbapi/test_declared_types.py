"""Converters for the declared types of columns, which our members tell."""

from __future__ import annotations

import json
from datetime import date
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


BUILT_IN = ("date", "datetime", "timestamp", "boolean")


def converted(connection, declared, values, converters=BUILT_IN):
    """Store and read `values`, with converters that return their own name and what they get."""
    for name in converters:
        connection.register_converter(name, lambda raw, name=name: (name, raw))
    connection.execute(f"CREATE TABLE u (a {declared})")
    connection.executemany("INSERT INTO u VALUES (?)", [(value,) for value in values])
    return [value for (value,) in connection.execute("SELECT a FROM u")]


@pytest.mark.parametrize("declared", BUILT_IN)
def test_converter_of_the_declared_type_gets_each_kind_of_value(typed, declared):
    found = converted(typed, declared.upper(), ["2026-01-31", "2026-01-31 10:00", 0, 2, 1.5, b"x"])
    expected = [b"2026-01-31", b"2026-01-31 10:00", b"0", b"2", b"1.5", b"x"]
    assert found == [(declared, raw) for raw in expected]


@pytest.mark.parametrize("declared", ["DATE", "BOOLEAN"])
@pytest.mark.parametrize("text", [str, bytes])
def test_empty_dates_and_booleans_are_not_converted(typed, declared, text):
    typed.text_factory = text
    assert converted(typed, declared, [None, "", b""]) == [None, text(), b""]


@pytest.mark.parametrize(
    ("declared", "other"), [("DATETIME", "timestamp"), ("TIMESTAMP", "datetime")]
)
def test_value_chooses_the_converter_if_the_declared_type_has_none(typed, declared, other):
    found = converted(typed, declared, ["2026-01-31", "2026-01-31 10:00", 7, 1.5], [other])
    assert found == [date(2026, 1, 31), (other, b"2026-01-31 10:00"), (other, b"7"), 1.5]
