"""What CPython's tests of `sqlite3` (test_types) ask that dqlite can answer.

Adapters and converters belong to one connection here; declared types other than dates and booleans
do not reach the client. See docs/topics/any-program.md.
"""

from __future__ import annotations

import datetime
import sqlite3

import pytest

from dqlite_dbapi import (
    PARSE_COLNAMES,
    PARSE_DECLTYPES,
    DataError,
    PrepareProtocol,
    ProgrammingError,
)

pytestmark = pytest.mark.versions

DAY = datetime.date(2004, 2, 14)
MOMENT = datetime.datetime(2004, 2, 14, 7, 15)


def one(connection, sql, *parameters):
    """The only value of a query."""
    ((value,),) = connection.execute(sql, parameters).fetchall()
    return value


# -- storage classes


def test_non_ascii_literal_round_trips(connection):
    assert one(connection, "SELECT 'Österreich'") == "Österreich"


@pytest.mark.parametrize("value", [2**63, -(2**63) - 1, 2**64, "\ud8ff", "a\0b"])
def test_out_of_range_integers_and_invalid_text_raise_data_error(connection, value):
    connection.execute("CREATE TABLE test (a)")
    with pytest.raises(DataError):
        connection.execute("INSERT INTO test VALUES (?)", (value,))
    assert one(connection, "SELECT count(*) FROM test") == 0


@pytest.mark.parametrize("base", [str, int, float, bytes])
def test_subclasses_of_native_types_are_bound_as_their_base_type(connection, base):
    value = type("Special", (base,), {})(base())
    found = one(connection, "SELECT ?", value)
    assert (type(found), found) == (base, value)


# -- adapters and __conform__


class Conforming:
    """Stored by what it says of itself, to either module's protocol."""

    def __init__(self, value, protocols=(PrepareProtocol, sqlite3.PrepareProtocol)):
        self.value = value
        self.protocols = protocols

    def __conform__(self, protocol):
        if protocol in self.protocols:
            if isinstance(self.value, type):
                raise self.value
            return self.value
        return None


class Unknown:
    """Stored by nothing."""


@pytest.mark.parametrize("parameters", [lambda x: (x,), lambda x: {"v": x}])
@pytest.mark.parametrize(
    ("value", "error"),
    [
        (Unknown(), ProgrammingError),
        (Conforming(Unknown()), ProgrammingError),
        (Conforming(1, []), ProgrammingError),
        (Conforming(ZeroDivisionError), ZeroDivisionError),
    ],
)
def test_unadaptable_parameter_raises_and_leaves_the_connection_usable(
    connection, value, error, parameters
):
    given = parameters(value)
    with pytest.raises(error):
        connection.execute(f"SELECT {'?' if isinstance(given, tuple) else ':v'}", given)
    assert one(connection, "SELECT 1") == 1


def test_adapter_of_a_native_type_affects_only_its_connection(connect):
    connection, other = connect(), connect()
    connection.register_adapter(int, float)
    assert type(one(connection, "SELECT ?", 4)) is float
    assert type(one(other, "SELECT ?", 4)) is int


def test_binding_survives_an_adapter_that_clears_the_parameters(connection):
    parameters = [Unknown(), 0]

    def adapt(value):
        parameters.clear()
        return "..."

    connection.register_adapter(Unknown, adapt)
    assert connection.execute("SELECT ?, ?", parameters).fetchone() == ("...", 0)
    assert parameters == []


@pytest.mark.parametrize(("kind", "adapter"), [({}, None), (int, 3), ("int", str)])
def test_invalid_adapters_are_refused(connection, kind, adapter):
    with pytest.raises(ProgrammingError):
        connection.register_adapter(kind, adapter)


# -- converters by column name


@pytest.fixture
def named(connect):
    """A connection with converters by name, and a table with one row of three values."""
    connection = connect(detect_types=PARSE_COLNAMES)
    connection.register_converter("BAR", lambda value: f"<{value.decode()}>")
    connection.register_converter("exc", lambda value: 5 / 0)
    connection.execute("CREATE TABLE test (x bar, n, d DATE)")
    connection.execute("INSERT INTO test VALUES ('xxx', NULL, '2004-02-14')")
    return connection


@pytest.mark.parametrize(
    ("column", "value", "name"),
    [
        ("x", "xxx", "x"),
        ("d", "2004-02-14", "d"),
        ('x AS "x y [bar]"', "<xxx>", "x y"),
        ('x AS "x [BaR]"', "<xxx>", "x"),
        ('x AS "x[bar]"', "<xxx>", "x"),
        ('x AS "x [nothing]"', "xxx", "x"),
        ('n AS "n [bar]"', None, "n"),
        ('5 AS "five [bar]"', "<5>", "five"),
        ('d AS "d [date]"', DAY, "d"),
        ("'2004-02-14 07:15:00' AS \"t [timestamp]\"", MOMENT, "t"),
    ],
)
def test_type_in_a_column_name_selects_the_converter(named, column, value, name):
    cursor = named.execute(f"SELECT {column} FROM test")
    assert cursor.description[0][0] == name
    assert cursor.fetchone() == (value,)


def test_converter_error_is_raised_by_fetch(named):
    cursor = named.execute('SELECT 1 AS "x [exc]"')
    with pytest.raises(ZeroDivisionError):
        cursor.fetchone()
    assert one(named, "SELECT 1") == 1


def test_empty_select_has_a_description_and_insert_has_none(named):
    assert named.execute("SELECT * FROM test WHERE 0").description[0][0] == "x"
    assert named.execute("INSERT INTO test (x) VALUES (1)").description is None


@pytest.mark.parametrize(
    ("sql", "name"),
    [
        ("WITH one AS (SELECT 1) SELECT * FROM one", "1"),
        ("WITH c AS (SELECT * FROM test) SELECT * FROM c", "x"),
        ("WITH c AS (SELECT * FROM test) SELECT * FROM test WHERE x = 'none'", "x"),
    ],
)
def test_description_names_the_columns_of_a_cte(named, sql, name):
    assert named.execute(sql).description[0][0] == name


# -- dates by declared type


@pytest.fixture
def dated(connect):
    connection = connect(detect_types=PARSE_DECLTYPES)
    connection.execute("CREATE TABLE test (d DATE, ts TIMESTAMP, b BOOLEAN)")
    return connection


def test_current_timestamp_is_converted_to_a_utc_datetime(dated):
    dated.execute("INSERT INTO test (ts) VALUES (current_timestamp)")
    found = one(dated, "SELECT ts FROM test")
    assert abs(datetime.datetime.now(datetime.UTC).replace(tzinfo=None) - found) < (
        datetime.timedelta(minutes=5)
    )


def test_custom_date_converter_replaces_the_default(dated):
    dated.register_converter("date", lambda value: value.decode().split("-"))
    dated.execute("INSERT INTO test (d) VALUES (?)", (DAY,))
    assert one(dated, "SELECT d FROM test") == ["2004", "02", "14"]


def test_conversion_follows_the_type_of_a_recreated_table(dated):
    dated.execute("INSERT INTO test (ts) VALUES (?)", (MOMENT,))
    assert one(dated, "SELECT ts FROM test") == MOMENT
    dated.execute("DROP TABLE test")
    dated.execute("CREATE TABLE test (ts INTEGER)")
    dated.execute("INSERT INTO test VALUES (5)")
    assert one(dated, "SELECT ts FROM test") == 5
