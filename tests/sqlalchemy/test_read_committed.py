"""READ COMMITTED runs like the default level, but a first savepoint takes the write lock."""

from __future__ import annotations

import pytest
import sqlalchemy as sa

from dqlite_dbapi import Busy

LEVEL = "READ COMMITTED"
INSERT = sa.text("INSERT INTO t VALUES (1)")
COUNT = sa.text("SELECT count(*) FROM t")


@pytest.fixture
def other(make_engine):
    """A connection in autocommit that does not wait for the write lock, and a table `t`."""
    with make_engine("&busy_timeout=0", isolation_level="AUTOCOMMIT").connect() as connection:
        connection.exec_driver_sql("CREATE TABLE t (x)")
        yield connection


def test_each_read_sees_the_latest_commit_and_takes_no_lock(make_engine, other):
    with make_engine(isolation_level=LEVEL).begin() as connection:
        assert connection.scalar(COUNT) == 0
        other.execute(INSERT)
        assert connection.scalar(COUNT) == 1


def test_first_savepoint_takes_the_write_lock(make_engine, other):
    with make_engine(isolation_level=LEVEL).begin() as connection, connection.begin_nested():
        assert connection.scalar(COUNT) == 0
        with pytest.raises(sa.exc.OperationalError) as caught:
            other.execute(INSERT)
        assert isinstance(caught.value.orig, Busy)
        connection.execute(INSERT)
    assert other.scalar(COUNT) == 1


@pytest.mark.parametrize(
    ("suffix", "options"),
    [
        ("&begin=concurrent", {}),
        ("", {"dqlite_read_only": True}),
        ("", {"isolation_level": "READ UNCOMMITTED"}),
    ],
)
def test_savepoint_takes_no_lock_with_other_options(make_engine, other, suffix, options):
    engine = make_engine(suffix, isolation_level=LEVEL).execution_options(**options)
    with engine.begin() as connection, connection.begin_nested():
        assert connection.scalar(COUNT) == 0
        assert other.execute(INSERT).rowcount == 1
