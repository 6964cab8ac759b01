"""Texts and classes of errors, as programs written for `sqlite3` know them."""

from __future__ import annotations

import pickle
import sqlite3
import traceback

import pytest

import dqlite_dbapi
from dqlite_dbapi import errors

NAMES = (
    *("Warning", "Error", "InterfaceError", "DatabaseError", "DataError", "OperationalError"),
    *("IntegrityError", "InternalError", "ProgrammingError", "NotSupportedError"),
)


@pytest.mark.parametrize("name", NAMES)
def test_each_exception_subclasses_its_sqlite3_counterpart(name):
    assert issubclass(getattr(dqlite_dbapi, name), getattr(sqlite3, name))


@pytest.mark.parametrize(
    ("sql", "kind", "text"),
    [
        ("INSERT INTO t VALUES (1, 'x')", sqlite3.IntegrityError, "UNIQUE constraint failed: t.id"),
        ("SELECT * FROM missing", sqlite3.OperationalError, "no such table: missing"),
        ("SELEC 1", sqlite3.OperationalError, 'near "SELEC": syntax error'),
    ],
)
def test_error_text_is_exactly_the_sqlite_message(connection, table, sql, kind, text):
    with pytest.raises(kind) as caught:
        connection.execute(sql)
    error = caught.value
    assert str(error) == text
    assert error.address in error.details
    shown = "".join(traceback.format_exception(error))
    assert f"member {error.address}" in shown.splitlines()[-1]
    assert str(pickle.loads(pickle.dumps(error))) == text  # noqa: S301


#: The class that `sqlite3` raises for each of SQLite's primary result codes.
CLASSES_OF_SQLITE3 = {
    **dict.fromkeys((1, 3, 4, 5, 6, 8, 9, 10, 13, 14, 15, 16, 17), sqlite3.OperationalError),
    **dict.fromkeys((11, 22, 23, 24, 26, 27, 28), sqlite3.DatabaseError),
    **dict.fromkeys((2, 12), sqlite3.InternalError),
    **dict.fromkeys((19, 20), sqlite3.IntegrityError),
    **dict.fromkeys((21, 25), sqlite3.InterfaceError),
    7: MemoryError,
    18: sqlite3.DataError,
}


def test_only_the_documented_codes_have_another_class_than_in_sqlite3():
    assert sorted(CLASSES_OF_SQLITE3) == list(range(1, 29))
    ours = {code: errors.from_failure(code, "text") for code in CLASSES_OF_SQLITE3}
    others = {
        code: type(error).__name__
        for code, error in ours.items()
        if not isinstance(error, CLASSES_OF_SQLITE3[code])
    }
    assert others == {
        7: "OperationalError",
        12: "NotLeader",
        21: "ProgrammingError",
        25: "ProgrammingError",
    }


def test_a_key_of_the_wrong_type_is_an_integrity_error_and_a_data_error(connection, table):
    with pytest.raises(sqlite3.IntegrityError, match="datatype mismatch") as caught:
        connection.execute("INSERT INTO t VALUES ('abc', 'x')")
    assert isinstance(caught.value, dqlite_dbapi.IntegrityError)
    assert isinstance(caught.value, dqlite_dbapi.DataError)
    assert type(pickle.loads(pickle.dumps(caught.value))).__name__ == "DataError"  # noqa: S301


def test_hint_appears_in_the_exception_notes(connection, database):
    with pytest.raises(sqlite3.OperationalError) as caught:
        connection.execute("SELECT * FROM missing")
    assert database in caught.value.hint
    assert database in caught.value.__notes__[0]
    caught.value.add_note("from the program")
    caught.value.hint = "look there"
    ours, other = caught.value.__notes__
    assert (caught.value.details, other) == (f"{caught.value} {ours}", "from the program")


@pytest.mark.parametrize(
    ("sql", "parameters"),
    [("SELECT %s", (1,)), ("SELECT * FROM t WHERE a = %s", (1,)), ("SELECT %(a)s", {"a": 1})],
)
def test_percent_placeholders_get_a_hint(connection, sql, parameters):
    with pytest.raises(errors.Error) as caught:
        connection.execute(sql, parameters)
    assert "write ? or :name" in caught.value.hint


def test_errors_of_the_driver_keep_address_and_hint_in_their_text():
    error = errors.NoLeader("no leader", address="h1:9001", hint="check the port")
    assert str(error) == error.details == "no leader [member h1:9001] (hint: check the port)"
    assert error.args == (str(error),)  # other libraries make their own errors of these
    lost = errors.Interrupted("the connection was closed", address="h1:9001")
    assert "h1:9001" in str(lost)
    assert not hasattr(lost, "__notes__")
