"""Databases that are larger than a member's cache, on real members."""

from __future__ import annotations

import json
import os
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from dqlite_dbapi import Client, connect
from dqlite_node import LocalCluster
from dqlite_node.data.checkpoint.apply import Base
from tests.support.raw import RawClient
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.sanitizer]

MIB = 1 << 20
ROWS = 6000  #: of 1 kB
FILL = (
    "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?)"
    " INSERT INTO t SELECT i, i, randomblob(1000) FROM n"
)
ALL = "SELECT k, a, b FROM t"


@pytest.fixture(scope="module")
def member():
    with LocalCluster(1, cache_size=MIB, kept_log=MIB) as cluster:
        yield cluster.members[0]
        assert cluster.members[0].crash is None


@pytest.fixture
def writer(member, database):
    with closing(connect(member.address, database, autocommit=True)) as connection:
        connection.execute("CREATE TABLE t (k INTEGER PRIMARY KEY, a, b)")
        connection.execute(FILL, [ROWS])
        bring_to_files(member)
        yield connection


def cache_of(member):
    with RawClient(member.address) as raw:
        return json.loads(raw.read_copy("", "SELECT dqlite_cache()")[0][0])


def bring_to_files(member):
    """Write to another database until the base has all that was committed before."""
    with closing(connect(member.address, "other", autocommit=True)) as other:
        other.execute("CREATE TABLE IF NOT EXISTS t (a)")
        (index,) = other.execute("SELECT dqlite_index()").fetchone()
        other.execute("REPLACE INTO t (rowid, a) VALUES (1, randomblob(600000))")
        other.execute("REPLACE INTO t (rowid, a) VALUES (1, randomblob(600000))")
    wait_until(lambda: Base(Path(member.data_dir)).checkpoint.index >= index)


def forget_files(member):
    """Let the system drop what it has of the base in memory."""
    for path in Path(member.data_dir, "base").glob("[0-9]*"):
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


@pytest.mark.parametrize(
    "change",
    [["UPDATE t SET b = randomblob(1000)"], ["DELETE FROM t WHERE k > 10", "VACUUM"]],
    ids=["written over", "cut off"],
)
def test_open_read_transaction_keeps_its_snapshot_while_files_are_rewritten(
    member, writer, database, change
):
    rows = writer.execute(ALL).fetchall()
    with closing(connect(member.address, database, autocommit=True)) as reader:
        reader.execute("BEGIN")
        reader.execute("SELECT a FROM t WHERE k = 1").fetchall()
        for statement in change:
            writer.execute(statement)
        bring_to_files(member)
        assert cache_of(member)["overflow"] > 4 * MIB
        assert reader.execute(ALL).fetchall() == rows
    assert writer.execute(ALL).fetchall() != rows
    wait_until(lambda: cache_of(member)["overflow"] < 2 * MIB)


def test_the_event_loop_never_waits_for_a_page(member, writer, database):
    """The statements are so short and frequent that they would run there."""
    before = cache_of(member)
    with RawClient(member.address) as raw:
        for key in range(1, ROWS, 97):
            forget_files(member)
            assert raw.read_copy(database, "SELECT a FROM t WHERE k = ?", key) == [(key,)]
            found = writer.execute("SELECT a FROM t WHERE k = ?", [key + 20]).fetchall()
            assert found == [(key + 20,)]
            assert writer.execute("UPDATE t SET a = 0 WHERE k = ?", [key + 40]).rowcount == 1
    after = cache_of(member)
    assert after["misses"] - before["misses"] > 150
    assert after["loop_waits"] == before["loop_waits"]


@pytest.mark.parametrize("end", ["rollback", "close"])
def test_rollback_or_disconnect_frees_spilled_pages_and_changes_no_rows(
    member, writer, database, end
):
    rows = writer.execute(ALL).fetchall()
    with RawClient(member.address, database) as raw:
        raw.execute("BEGIN")
        raw.execute("UPDATE t SET b = randomblob(2000)")
        assert cache_of(member)["overflow"] > 4 * MIB
        if end == "rollback":
            raw.execute("ROLLBACK")
            assert raw.query("SELECT sum(length(b)) FROM t") == [(1000 * ROWS,)]
    wait_until(lambda: cache_of(member)["overflow"] < 2 * MIB)
    assert writer.execute(ALL).fetchall() == rows


def test_databases_stay_readable_when_they_outnumber_the_open_files(member, database):
    names = [f"{database}_{number}" for number in range(40)]
    with ExitStack() as stack:
        connections = [
            stack.enter_context(closing(connect(member.address, name, autocommit=True)))
            for name in names
        ]
        for number, connection in enumerate(connections):
            connection.execute("CREATE TABLE t (k INTEGER PRIMARY KEY, a, b)")
            connection.execute(FILL, [100 + number])
        bring_to_files(member)
        for number, connection in [*enumerate(connections)] * 2:
            assert connection.execute("SELECT max(a) FROM t").fetchone() == (100 + number,)


def test_database_recreated_after_a_drop_reads_back_its_own_rows(member, writer, database):
    writer.execute(ALL).fetchall()
    with Client(member.address) as client:
        client.drop_database(database, force=True)
    with closing(connect(member.address, database, autocommit=True)) as connection:
        connection.execute("CREATE TABLE t (k INTEGER PRIMARY KEY, a, b)")
        connection.execute(FILL, [ROWS // 2])
        rows = connection.execute(ALL).fetchall()
    bring_to_files(member)
    with closing(connect(member.address, database)) as connection:
        assert connection.execute(ALL).fetchall() == rows


def test_journal_mode_is_always_reported_as_wal(raw):
    assert raw.query("PRAGMA journal_mode = DELETE") == [("wal",)]
    assert raw.query("SELECT * FROM pragma_journal_mode") == [("wal",)]
