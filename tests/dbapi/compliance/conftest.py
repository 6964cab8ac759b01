"""The published suite for PEP 249, ports of CPython's tests of `sqlite3`, and their table.

A port is here only if no other test in tests/dbapi checks the same. CPython's own tests run in
`make suites`, and docs/topics/any-program.md says where the driver differs.
"""

from __future__ import annotations

import pytest


@pytest.fixture
def people(connection):
    """A table with one uncommitted row."""
    connection.execute(
        "CREATE TABLE people (id INTEGER PRIMARY KEY, name TEXT, income NUMBER, code TEXT UNIQUE)"
    )
    connection.execute("INSERT INTO people (name) VALUES (?)", ("foo",))


@pytest.fixture
def cursor(connection, people):
    return connection.cursor()
