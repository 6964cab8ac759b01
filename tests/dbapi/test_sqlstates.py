"""Errors have the codes that PostgreSQL has for the same things."""

from __future__ import annotations

import pytest

import dqlite_dbapi

SCHEMA = """
CREATE TABLE parent (id INTEGER PRIMARY KEY, name NOT NULL UNIQUE CHECK (name > ''));
CREATE TABLE child (parent REFERENCES parent ON DELETE RESTRICT);
INSERT INTO parent VALUES (1, 'a');
INSERT INTO child VALUES (1);
"""


@pytest.mark.parametrize(
    ("sql", "state"),
    [
        ("INSERT INTO parent VALUES (1, 'b')", "23505"),
        ("INSERT INTO parent VALUES (2, 'a')", "23505"),
        ("INSERT INTO parent VALUES (2, NULL)", "23502"),
        ("INSERT INTO parent VALUES (2, '')", "23514"),
        ("INSERT INTO child VALUES (2)", "23503"),
        ("DELETE FROM parent", "23503"),
        ("SELECT * FROM missing", "42P01"),
        ("SELECT missing FROM parent", "42703"),
        ("CREATE TABLE child (a)", "42P07"),
        ("SELECT FROM", "42601"),
        ("SELECT json('{')", None),
    ],
)
def test_error_of_a_statement(connection, sql, state):
    connection.executescript(SCHEMA)
    with pytest.raises(dqlite_dbapi.Error) as caught:
        connection.execute(sql)
    assert caught.value.sqlstate == state


@pytest.mark.parametrize(
    ("name", "state"), [("Busy", "55P03"), ("BusySnapshot", "40001"), ("CommitUnknown", "08007")]
)
def test_error_of_a_transaction(name, state):
    assert getattr(dqlite_dbapi, name)("it has failed").sqlstate == state
