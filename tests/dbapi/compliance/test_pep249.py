"""The published suite for PEP 249 on both drivers, and the demands that no other test checks."""

from __future__ import annotations

import unittest
from contextlib import closing
from datetime import date, datetime, time
from time import mktime

import pytest

import dqlite_dbapi
from tests.support.components import need

pytestmark = pytest.mark.versions

BEERS = ["Altbier", "Bock", "Dubbel", "Gose", "Kölsch", "Porter"]
TRICKY = "50%s :not a ?parameter %(nor)s this"
ERRORS = [
    *("Warning", "Error", "InterfaceError", "DatabaseError", "DataError", "OperationalError"),
    *("IntegrityError", "InternalError", "ProgrammingError", "NotSupportedError"),
]


@pytest.fixture
def cursor(connection):
    return connection.cursor()


@pytest.fixture
def beers(cursor):
    """An uncommitted table with a row for each of BEERS; nothing was fetched yet."""
    cursor.execute("CREATE TABLE beers (name VARCHAR(20))")
    for name in BEERS:
        cursor.execute("INSERT INTO beers VALUES (?)", (name,))
    return "SELECT name FROM beers ORDER BY rowid"


# -- module


@pytest.mark.parametrize("name", ERRORS)
def test_module_and_connection_expose_the_exception_hierarchy(connection, name):
    error = getattr(dqlite_dbapi, name)
    assert issubclass(error, Exception)
    assert getattr(connection, name) is error
    assert issubclass(error, dqlite_dbapi.Error) is (name != "Warning")
    is_database_error = name not in ("Warning", "Error", "InterfaceError")
    assert issubclass(error, dqlite_dbapi.DatabaseError) is is_database_error


def test_constructors_agree_with_ticks():
    moment = (2026, 11, 24, 13, 45, 30)
    ticks = mktime((*moment, 0, 0, -1))
    day, clock, both = date(*moment[:3]), time(*moment[3:]), datetime(*moment)
    assert dqlite_dbapi.DateFromTicks(ticks) == dqlite_dbapi.Date(*moment[:3]) == day
    assert dqlite_dbapi.TimeFromTicks(ticks) == dqlite_dbapi.Time(*moment[3:]) == clock
    assert dqlite_dbapi.TimestampFromTicks(ticks) == dqlite_dbapi.Timestamp(*moment) == both
    assert [bytes(dqlite_dbapi.Binary(data)) for data in (b"", b"\0x")] == [b"", b"\0x"]


# -- cursor attributes


def test_cursor_has_the_optional_attributes(connection, beers):
    cursor = connection.cursor()
    assert cursor.connection == connection
    assert (cursor.rowcount, cursor.arraysize) == (-1, 1)
    assert cursor.rownumber is None
    assert cursor.lastrowid is None
    cursor.execute("INSERT INTO beers VALUES ('Weizen')")
    assert cursor.lastrowid == len(BEERS) + 1
    cursor.execute(beers)
    assert cursor.rownumber == 0
    cursor.fetchmany(2)
    assert cursor.rownumber == 2


def test_cursor_has_neither_callproc_nor_nextset(cursor):
    for name in ("callproc", "nextset"):
        assert not hasattr(cursor, name)


# -- execute


def test_placeholders_in_literals_are_ignored(cursor):
    cursor.execute("CREATE TABLE notes (a, b)")
    cursor.setinputsizes((25,))
    cursor.setoutputsize(1000)
    cursor.setoutputsize(2000, 0)
    cursor.execute(f"INSERT INTO notes VALUES ('literal', '{TRICKY}')")
    cursor.execute(f"INSERT INTO notes VALUES (?, '{TRICKY}')", ("it's bound",))
    assert cursor.rowcount == 1
    cursor.execute("SELECT a, b FROM notes ORDER BY rowid")
    assert cursor.fetchall() == [("literal", TRICKY), ("it's bound", TRICKY)]


# -- fetch


@pytest.mark.parametrize(("arraysize", "sizes"), [(4, [4, 2, 0]), (6, [6, 0]), (10, [6, 0])])
def test_fetchmany_follows_arraysize(cursor, beers, arraysize, sizes):
    cursor.arraysize = arraysize
    cursor.execute(beers)
    rows = [cursor.fetchmany() for _ in sizes]
    assert [len(some) for some in rows] == sizes
    assert [name for some in rows for (name,) in some] == BEERS


def test_cursor_is_an_iterator_over_its_rows(cursor, beers):
    cursor.execute(beers)
    assert next(cursor) == (BEERS[0],)
    assert [name for (name,) in cursor] == BEERS[1:]
    with pytest.raises(StopIteration):
        next(cursor)


def test_new_statement_replaces_the_previous_result(cursor, beers):
    cursor.execute(beers)
    cursor.fetchone()
    cursor.execute("SELECT 1")
    assert cursor.fetchall() == [(1,)]


# -- the suite as it is published


def _case(suite, connect):
    """The suite's test case for our driver; the four overridden tests cannot pass as written."""

    class Case(suite.DatabaseAPI20Test):
        driver = dqlite_dbapi

        def _connect(self):
            return connect()

        def test_nextset(self):
            """The suite wants this overridden; see test_cursor_has_neither_callproc_nor_nextset."""

        def test_setoutputsize(self):
            """The suite wants this overridden; see test_placeholders_in_literals_are_ignored."""

        def test_non_idempotent_close(self):
            """The suite wants an error, PEP 249 does not say, `sqlite3` allows it, and so do we."""
            with closing(self._connect()) as connection:
                connection.close()

        def test_description(self):
            """The suite reads a type code from a table without rows, where the server sends none;
            see test_description_names_columns_or_is_none in test_cursor.py."""

    return Case


@pytest.mark.programs
def test_dbapi20_compliance_suite_passes(connect):
    case = _case(need("dbapi20", "dbapi-compliance"), connect)
    outcome = unittest.TestResult()
    unittest.defaultTestLoader.loadTestsFromTestCase(case).run(outcome)
    assert outcome.testsRun >= 36
    assert outcome.failures + outcome.errors == []
