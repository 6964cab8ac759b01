"""pandas reads and writes through SQLAlchemy, and through its code for `sqlite3` connections."""

from __future__ import annotations

import datetime
import sqlite3
from contextlib import closing

import pytest
import sqlalchemy as sa

from dqlite_dbapi import OperationalError, connect
from tests.support.components import need

pytestmark = pytest.mark.programs

MODES = [("append", 6), ("replace", 3), ("delete_rows", 3)]


@pytest.fixture
def pandas():
    return need("pandas", "'pandas>=2.2'")


@pytest.fixture
def frame(pandas):
    """Every kind of column, and a gap in most of them."""
    return pandas.DataFrame(
        {
            "number": [1, 2, 3],
            "name": ["a", "ü", None],
            "share": [0.5, None, 2.0],
            "at": pandas.to_datetime(["2026-11-24 10:00", "2026-11-25 00:00", None]),
            "day": [datetime.date(2026, 11, 24)] * 3,
            "flag": [True, False, True],
            "maybe": [True, None, False],
            "data": [b"x", b"\0", b""],
        }
    )


@pytest.fixture
def made_engine(url):
    engine = sa.create_engine(url)
    yield engine
    engine.dispose()


@pytest.fixture
def file_engine(tmp_path):
    engine = sa.create_engine(f"sqlite:///{tmp_path / 'file.db'}")
    yield engine
    engine.dispose()


def test_dataframe_round_trips_as_with_a_sqlite_engine(pandas, frame, made_engine, file_engine):
    found = []
    for each in (made_engine, file_engine):
        assert frame.to_sql("frames", each, index=False) == 3
        found.append(pandas.read_sql_table("frames", each))
    pandas.testing.assert_frame_equal(*found)
    assert list(found[0]["at"])[:2] == list(frame["at"])[:2]
    assert list(found[0]["maybe"]) == [True, None, False]


def test_to_sql_returns_the_full_row_count(pandas, made_engine):
    many = pandas.DataFrame({"n": range(5000)})
    assert many.to_sql("many", made_engine, index=False) == 5000


def test_to_sql_and_read_sql_accept_a_url_string(pandas, frame, url):
    assert frame.to_sql("frames", url, index=False) == 3
    assert len(pandas.read_sql("SELECT name FROM frames WHERE number < 3", url)) == 2
    assert pandas.read_sql_table("frames", url, columns=["share"])["share"][0] == 0.5


def test_chunked_writes_and_reads_keep_all_rows(pandas, made_engine):
    frame = pandas.DataFrame({"n": range(5000)})
    frame.to_sql("numbers", made_engine, index_label="i", chunksize=700)
    frame.to_sql("numbers", made_engine, index_label="i", method="multi", if_exists="append")
    chunks = list(pandas.read_sql("SELECT n FROM numbers", made_engine, chunksize=999))
    assert len(chunks) == 11
    assert pandas.concat(chunks)["n"].sum() == 2 * sum(range(5000))
    with made_engine.connect() as connection:
        assert sa.inspect(connection).get_indexes("numbers")[0]["column_names"] == ["i"]


def check_a_table_that_exists(pandas, frame, target, mode, count):
    frame.to_sql("frames", target, index=False)
    with pytest.raises(ValueError, match="exists"):
        frame.to_sql("frames", target)
    frame.to_sql("frames", target, index=False, if_exists=mode)
    assert len(pandas.read_sql("SELECT * FROM frames", target)) == count


@pytest.mark.parametrize(("mode", "count"), MODES)
def test_to_sql_honours_if_exists(pandas, frame, made_engine, mode, count):
    check_a_table_that_exists(pandas, frame, made_engine, mode, count)


def test_to_sql_joins_the_callers_transaction(pandas, frame, made_engine):
    with made_engine.connect() as connection:
        connection.begin()
        frame.to_sql("frames", connection, index=False)
        assert len(pandas.read_sql("SELECT * FROM frames", connection)) == 3
        connection.rollback()
        assert not sa.inspect(connection).has_table("frames")
        frame.to_sql("frames", connection, index=False)
        connection.commit()
    assert len(pandas.read_sql_table("frames", made_engine)) == 3


def test_parameters_and_dtypes_work_with_sqlalchemy_statements(pandas, frame, made_engine):
    frame.to_sql(
        "frames", made_engine, dtype={"number": sa.BigInteger(), "share": sa.Numeric(9, 2)}
    )
    table = sa.Table("frames", sa.MetaData(), autoload_with=made_engine)
    query = sa.select(table.c.index, table.c.share).where(table.c.number >= sa.bindparam("least"))
    found = pandas.read_sql(query, made_engine, params={"least": 2}, index_col="index")
    assert list(found.index) == [1, 2]
    assert isinstance(table.c.number.type, sa.BigInteger)
    text = sa.text("SELECT at FROM frames WHERE number = :n")
    assert pandas.read_sql(text, made_engine, params={"n": 1}, parse_dates=["at"])["at"][0] == (
        pandas.Timestamp("2026-11-24 10:00")
    )


@pytest.fixture
def connection(single, database):
    with closing(connect(single.addresses, database)) as connection:
        yield connection


@pytest.fixture
def theirs():
    with closing(sqlite3.connect(":memory:")) as connection:
        yield connection


@pytest.mark.filterwarnings("ignore:pandas only supports SQLAlchemy connectable:UserWarning")
class TestWithoutSqlalchemy:
    def test_dataframe_round_trips_as_with_a_sqlite3_connection(
        self, pandas, frame, connection, theirs
    ):
        found = []
        for each in (connection, theirs):
            assert frame.to_sql("frames", each, index=False) == 3
            found.append(pandas.read_sql_query("SELECT * FROM frames", each, parse_dates=["at"]))
        pandas.testing.assert_frame_equal(*found)
        assert list(found[0]["at"])[:2] == list(frame["at"])[:2]
        assert connection.execute("SELECT sql FROM sqlite_schema").fetchone() == (
            theirs.execute("SELECT sql FROM sqlite_schema").fetchone()
        )

    def test_chunked_writes_and_reads_keep_all_rows(self, pandas, connection):
        frame = pandas.DataFrame({"n": range(1000)})
        assert frame.to_sql("numbers", connection, index=False, chunksize=300) == 1000
        chunks = list(pandas.read_sql_query("SELECT n FROM numbers", connection, chunksize=400))
        assert [len(chunk) for chunk in chunks] == [400, 400, 200]
        assert pandas.concat(chunks)["n"].sum() == 499500

    @pytest.mark.parametrize(("mode", "count"), MODES)
    def test_to_sql_honours_if_exists(self, pandas, frame, connection, mode, count):
        check_a_table_that_exists(pandas, frame, connection, mode, count)

    def test_to_sql_commits_so_that_other_connections_see_the_rows(
        self, frame, connection, single, database
    ):
        frame.to_sql("frames", connection)
        with closing(connect(single.addresses, database)) as other:
            assert other.execute("SELECT count(*) FROM frames").fetchone() == (3,)

    def test_read_sql_query_applies_params_index_col_and_dtype(self, pandas, frame, connection):
        frame.to_sql("frames", connection, index_label="i", method="multi")
        found = pandas.read_sql_query(
            "SELECT i, share FROM frames WHERE number >= ?",
            connection,
            params=(2,),
            index_col="i",
            dtype={"share": "float32"},
        )
        assert list(found.index) == [1, 2]
        assert found["share"].dtype == "float32"

    def test_an_empty_result_keeps_its_columns(self, pandas, frame, connection):
        frame.to_sql("frames", connection, index=False)
        found = pandas.read_sql_query("SELECT * FROM frames WHERE 0", connection)
        assert list(found.columns) == list(frame.columns)

    def test_timestamp_and_nat_are_accepted_as_parameters(self, pandas, connection):
        row = connection.execute("SELECT ?, ?", (pandas.Timestamp("2026-11-24 10:00"), pandas.NaT))
        assert row.fetchone() == ("2026-11-24 10:00:00", None)

    def test_errors_are_as_with_sqlite3(self, pandas, connection):
        with pytest.raises(pandas.errors.DatabaseError, match="syntax error") as caught:
            pandas.read_sql_query("SELECT * FROM nothing", connection)
        assert isinstance(caught.value.__cause__, OperationalError)
        assert len(pandas.read_sql_query("SELECT 1", connection)) == 1
