"""Every kind and size of value on a real member: parameters, rows, declared types, descriptions."""

from __future__ import annotations

import datetime as dt
import enum
import math
import sqlite3
import uuid
from contextlib import closing
from decimal import Decimal

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from dqlite_dbapi import types
from dqlite_dbapi.errors import DataError, ProgrammingError
from dqlite_dbapi.types import PARSE_COLNAMES, PARSE_DECLTYPES, PrepareProtocol

UTC = dt.UTC
DAY = dt.date(2026, 11, 24)
NOON = dt.datetime(2026, 11, 24, 12, 30, 15, 250)


class Conforming:
    def __conform__(self, protocol):
        return "1;2" if protocol is PrepareProtocol else None


class ConformingToSqlite3:
    def __conform__(self, protocol):
        return "1|2" if protocol is sqlite3.PrepareProtocol else None


class Level(enum.IntEnum):
    HIGH = 3


class Colour(str, enum.Enum):  # noqa: UP042 - its str() is not its value
    RED = "red"


class Shape(enum.Enum):
    ROUND = "round"


CLEAN = st.text(st.characters(exclude_characters="\0", exclude_categories=["Cs"]))
EDGES = [0, -1, 2**31, 2**53 + 1, 2**63 - 1, -(2**63)]
INT64 = st.sampled_from(EDGES) | st.integers(-(2**63), 2**63 - 1)
FLOATS = st.floats(allow_nan=False) | st.sampled_from([5e-324, 2.2250738585072014e-308, -0.0])
VALUES = st.none() | INT64 | FLOATS | CLEAN | st.binary()
MEMBER = settings(
    max_examples=25,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)


def same(found, value):
    """Equal, of one type, and of one sign where both are zero."""
    alike = type(found) is type(value) and found == value
    return alike and (
        type(value) is not float or math.copysign(1, found) == math.copysign(1, value)
    )


@MEMBER
@given(values=st.lists(VALUES, min_size=1, max_size=40))
def test_bound_values_round_trip(connection, values):
    row = connection.execute(f"SELECT {', '.join('?' * len(values))}", values).fetchone()
    assert all(map(same, row, values, strict=False))


@MEMBER
@given(row=st.tuples(INT64, FLOATS, CLEAN, st.binary(), VALUES))
def test_stored_values_round_trip(connection, row):
    connection.execute("CREATE TABLE s (i INTEGER, r REAL, t TEXT, b BLOB, v)")
    connection.execute("INSERT INTO s VALUES (?, ?, ?, ?, ?)", row)
    found = connection.execute("SELECT * FROM s").fetchone()
    connection.rollback()
    assert [type(value) for value in found] == [type(value) for value in row]
    assert found == row


@pytest.mark.slow
@MEMBER
@given(st.datetimes(timezones=st.none() | st.just(UTC)), st.dates(), st.times(), st.booleans())
def test_dates_and_booleans_round_trip(connect, moment, day, clock, flag):
    connection = connect(detect_types=PARSE_DECLTYPES)
    connection.execute("CREATE TABLE d (m TIMESTAMP, d DATE, c TEXT, f BOOLEAN)")
    connection.execute("INSERT INTO d VALUES (?, ?, ?, ?)", (moment, day, clock, flag))
    row = connection.execute("SELECT * FROM d").fetchone()
    connection.rollback()
    connection.close()
    assert row == (moment, day, clock.isoformat(), flag)
    assert row[3] is flag


def test_nan_is_null(connection):
    assert connection.execute("SELECT ?", (math.nan,)).fetchone() == (None,)


@pytest.mark.parametrize(
    ("value", "stored"),
    [
        (Level.HIGH, (3, "integer")),
        (Colour.RED, ("red", "text")),
        (True, (1, "integer")),
        (bytearray(b"ab"), (b"ab", "blob")),
        (memoryview(b"abcd")[::2], (b"ac", "blob")),
        (types.Binary(b"ab"), (b"ab", "blob")),
        (types.Date(2026, 11, 24), ("2026-11-24", "text")),
        (types.Time(1, 2, 3), ("01:02:03", "text")),
        (types.Timestamp(2026, 11, 24, 1, 2, 3), ("2026-11-24 01:02:03", "text")),
        (Conforming(), ("1;2", "text")),
        (ConformingToSqlite3(), ("1|2", "text")),
        (b"", (b"", "blob")),
        ("", ("", "text")),
    ],
)
def test_enums_booleans_and_buffers_are_bound_as_sqlite_types(connection, value, stored):
    assert connection.execute("SELECT ?1, typeof(?1)", (value,)).fetchone() == stored
    assert connection.execute("SELECT :v, typeof(:v)", {"v": value}).fetchone() == stored


@pytest.mark.parametrize("value", [uuid.UUID(int=5), Shape.ROUND, 1j, object()])
def test_types_without_adapter_are_refused_and_nothing_is_sent(connection, value):
    with pytest.raises(ProgrammingError):
        connection.execute("SELECT ?", (value,))
    assert connection.execute("SELECT 1").fetchone() == (1,)


@pytest.mark.parametrize("error", [FileNotFoundError(2, "no file"), KeyError("no key")])
@pytest.mark.parametrize("place", ["adapter", "trace callback"])
def test_exception_in_an_adapter_or_trace_callback_keeps_the_transaction(connection, place, error):
    def fail(_):
        raise error

    connection.execute("CREATE TABLE t (a)")
    if place == "adapter":
        connection.register_adapter(Decimal, fail)
    else:
        connection.set_trace_callback(fail)
    with pytest.raises(type(error)):
        connection.execute("SELECT ?", (Decimal(1),))
    connection.set_trace_callback(None)
    assert connection.execute("SELECT * FROM t").fetchall() == []


def test_adapters_and_converters_belong_to_one_connection(connect):
    connection, other = connect(detect_types=PARSE_COLNAMES), connect(detect_types=PARSE_COLNAMES)
    connection.register_adapter(Decimal, str)
    connection.register_converter("decimal", lambda raw: Decimal(raw.decode()))
    query = 'SELECT ? AS "price [decimal]"'
    cursor = connection.execute(query, (Decimal("1.50"),))
    assert cursor.description[0][0] == "price"
    assert cursor.fetchall() == [(Decimal("1.50"),)]
    assert other.execute(query, ("1.50",)).fetchall() == [("1.50",)]
    assert other.execute(query, (Decimal("1.50"),)).fetchall() == [(1.5,)]


@pytest.mark.parametrize(
    ("text", "sent"),
    [
        ("19.90", 19.9),
        ("2", 2.0),
        ("-1E+3", -1000.0),
        ("0.123456789012345", 0.123456789012345),
        ("9007199254740993", 2**53 + 1),
        ("Infinity", float("inf")),
    ],
)
def test_a_decimal_is_sent_as_a_number(connection, text, sent):
    [(found,)] = connection.execute("SELECT ?", (Decimal(text),)).fetchall()
    assert (found, type(found)) == (sent, type(sent))


@pytest.mark.parametrize("text", ["12345678901234567.89", "NaN", "sNaN", "1E+999", "1E-999"])
def test_a_decimal_that_would_lose_digits_is_refused(connection, text):
    with pytest.raises(DataError, match="round the value"):
        connection.execute("SELECT ?", (Decimal(text),))


def test_an_adapter_for_all_objects_gets_decimals_too(connection):
    connection.register_adapter(object, str)
    assert connection.execute("SELECT ?", (Decimal("19.90"),)).fetchall() == [("19.90",)]


@pytest.mark.parametrize(
    ("expression", "type_object"),
    [("1", types.NUMBER), ("2.5", types.NUMBER), ("'x'", types.STRING), ("x'00'", types.BINARY)],
)
def test_description_has_the_types_of_the_first_row(connection, expression, type_object):
    assert connection.execute(f"SELECT {expression}").description[0][1] == type_object


def test_description_has_type_codes_for_timestamp_and_boolean_columns(connection):
    connection.execute("CREATE TABLE d (m TIMESTAMP, f BOOLEAN, t TEXT)")
    assert [column[1] for column in connection.execute("SELECT * FROM d").description] == [None] * 3
    connection.execute("INSERT INTO d VALUES ('2026-11-24', 1, NULL), (12, 0, 'x')")
    cursor = connection.execute("SELECT m, f, t FROM d")
    assert cursor.description[0][1] == types.DATETIME
    assert cursor.description[1][1] == types.NUMBER
    assert cursor.fetchall() == [("2026-11-24", 1, None), (12, 0, "x")]


def test_timestamp_column_converts_mixed_text_integers_and_nulls(connect):
    connection = connect(detect_types=PARSE_DECLTYPES)
    connection.execute("CREATE TABLE d (m TIMESTAMP)")
    connection.execute("INSERT INTO d VALUES (NULL), (0), ('2026-11-24'), (?)", (NOON,))
    found = [row[0] for row in connection.execute("SELECT m FROM d ORDER BY rowid")]
    assert found == [None, dt.datetime(1970, 1, 1, tzinfo=UTC), DAY, NOON]


STORED = (None, 0, 1, -7, 2.5, "", "x", "2026-11-24", "2026-11-24 12:30:15", b"", b"\0\xff")


@pytest.mark.parametrize("declared", ["BOOLEAN", "DATE", "DATETIME", "TIMESTAMP"])
def test_values_are_read_as_they_are_stored_whatever_the_column_says(connect, declared):
    other = connect()
    with closing(sqlite3.connect(":memory:")) as library:
        for each in (library, other):
            each.execute(f"CREATE TABLE d (v {declared})")
            each.executemany("INSERT INTO d VALUES (?)", [(value,) for value in STORED])
        expected = library.execute("SELECT v, typeof(v) FROM d ORDER BY rowid").fetchall()
    found = other.execute("SELECT v, typeof(v) FROM d ORDER BY rowid").fetchall()
    assert [(*row, type(row[0])) for row in found] == [(*row, type(row[0])) for row in expected]


def test_null_in_the_first_row_does_not_prevent_later_conversion(connect):
    connection = connect(detect_types=PARSE_DECLTYPES)
    connection.execute("CREATE TABLE d (f BOOLEAN, m TIMESTAMP)")
    connection.execute("INSERT INTO d VALUES (NULL, NULL), (1, '2026-11-24'), (0, '')")
    found = connection.execute("SELECT f, m FROM d ORDER BY rowid").fetchall()
    assert found == [(None, None), (True, DAY), (False, "")]
    assert [type(row[0]) for row in found[1:]] == [bool, bool]


# -- on a member: sizes


@pytest.mark.release
def test_64_mib_text_and_blob_round_trip(connect):
    connection = connect(timeout=100)
    text, blob = "é" * (32 << 20), b"\xff\0" * (32 << 20)
    connection.execute("CREATE TABLE big (t, b)")
    connection.execute("INSERT INTO big VALUES (?, ?)", (text, blob))
    connection.commit()
    found = connection.execute("SELECT t, b FROM big").fetchone()
    assert found[0] == text
    assert found[1] == blob


@pytest.mark.parametrize("columns", [1, 16, 17, 33, 255, 2000])
def test_wide_rows_are_returned_intact(connection, columns):
    query = "SELECT " + ", ".join(f"{n} AS c{n % 10}" for n in range(columns))
    cursor = connection.execute(f"{query} UNION ALL {query}")
    assert len(cursor.description) == columns
    assert cursor.fetchall() == [tuple(range(columns))] * 2


def test_table_of_2000_columns_round_trips(connection):
    connection.execute(f"CREATE TABLE wide ({', '.join(f'c{n}' for n in range(2000))})")
    connection.execute(f"INSERT INTO wide VALUES ({', '.join(map(str, range(2000)))})")
    assert connection.execute("SELECT * FROM wide").fetchone() == tuple(range(2000))


@pytest.mark.parametrize("count", [255, 256, 32766, 40_000])
def test_tens_of_thousands_of_parameters_are_bound(connection, count):
    query = _in_list(count)
    assert connection.execute(query, range(count)).fetchone() == (count,)


def _in_list(count):
    places = ", ".join("(?)" for _ in range(count))
    return f"WITH v(n) AS (VALUES {places}) SELECT count(*) FROM v"
