"""Replacing a database by the pages of a file: what the member checks by itself."""

from __future__ import annotations

import sqlite3
from contextlib import closing

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

import dqlite_dbapi
from dqlite_dbapi.snapshot import restore
from dqlite_node import LocalCluster
from tests.fuzz.stage import PAGE, send
from tests.support.raw import RawClient, Refused

pytestmark = pytest.mark.sanitizer

#: The index has the third page, and two entries.
INDEXED = "CREATE TABLE t (a); CREATE INDEX i ON t (a); INSERT INTO t VALUES ('pear'), ('plum');"
INDEX = 2 * PAGE


def file_of(script):
    with closing(sqlite3.connect(":memory:")) as database:
        database.executescript(script)
        return database.serialize()


def with_bytes(file, at, content):
    return file[:at] + content + file[at + len(content) :]


def defined_as(sql, name="t", script=INDEXED):
    update = f"UPDATE sqlite_master SET sql = '{sql}' WHERE name = '{name}'"
    return file_of(f"{script} PRAGMA writable_schema = ON; {update}")


SOUND = file_of(INDEXED)
CELLS = SOUND[INDEX + 8 : INDEX + 12]
TWICE = f"{INDEXED} INSERT INTO t VALUES ('pear');"
#: The header of an entry gives its rowid two bytes. Its last two still have that value.
LONGER_ROWID = file_of(
    "CREATE TABLE t (a); CREATE INDEX i ON t (a); INSERT INTO t (rowid, a) VALUES (5, x'7700')"
).replace(b"\3\x10\1\x77\0\5", b"\3\x10\2\x77\0\5")
FAULTS = {
    "not that of a SQLite file": with_bytes(SOUND, 0, b"x"),
    "another page size": file_of(f"PRAGMA page_size = 8192; {INDEXED}"),
    "auto-vacuum": file_of(f"PRAGMA auto_vacuum = FULL; {INDEXED}"),
    "another encoding": file_of(f"PRAGMA encoding = 'UTF-16'; {INDEXED}"),
    "another number of pages": SOUND[:-PAGE],
    "the file is refused: .*page 3": with_bytes(SOUND, INDEX, bytes(PAGE)),
    "index i is refused: its entries differ": with_bytes(SOUND, SOUND.rindex(b"plum"), b"plus"),
    "index i is refused: .* out of order": with_bytes(SOUND, INDEX + 8, CELLS[2:] + CELLS[:2]),
    "index i is refused: database disk image is malformed": LONGER_ROWID,
    "not unique": defined_as("CREATE UNIQUE INDEX i ON t (a)", "i", TWICE),
    "malformed database schema": defined_as("CREATE TABLE t (a"),
    "CHECK constraint failed in t": defined_as("CREATE TABLE t (a CHECK (a = 1))"),
    "unknown function: f": defined_as("CREATE TABLE t (a, b AS (f(a)) STORED)"),
    "no such module: m": file_of(
        "PRAGMA writable_schema = ON; INSERT INTO sqlite_master"
        " VALUES ('table', 'v', 'v', 0, 'CREATE VIRTUAL TABLE v USING m')"
    ),
    "tree is too large": defined_as(f"CREATE TABLE t (a CHECK (a{' COLLATE b' * 100_000}))"),
    "as run_transaction needs": file_of("CREATE TABLE dqlite_transactions (token, fence, expires)"),
}


@pytest.fixture
def client(single, database):
    with RawClient(single.addresses[0], database) as client:
        client.execute("CREATE TABLE t AS SELECT 'old' AS a")
        yield client


def is_old(client):
    return client.query("SELECT a FROM t") == [("old",)]


@pytest.mark.parametrize("fault", FAULTS)
def test_a_fault_is_named_and_changes_nothing(client, fault):
    with pytest.raises(Refused, match=fault):
        send(client, FAULTS[fault])
    with pytest.raises(Refused, match="in this order"):
        client.execute("PRAGMA dqlite_replace = 1")
    assert is_old(client)


EDGES = [2**53, 2**53 + 1, float(2**53), 2**63 - 1, float(2**63), -(2**63), 0, -0.0, "", b"", b"\0"]
VALUES = (
    st.sampled_from([None, *EDGES])
    | st.integers(-(2**63), 2**63 - 1)
    | st.floats(allow_nan=False)
    | st.text("\0\1aé", max_size=3)
    | st.binary(max_size=3)
)


@pytest.mark.slow
@settings(max_examples=40, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(rows=st.lists(st.tuples(VALUES, VALUES), min_size=20, max_size=40))
def test_a_sound_index_passes_whatever_its_values(client, rows):
    with closing(sqlite3.connect(":memory:")) as database:
        database.executescript(
            "CREATE TABLE t (a, b REAL); CREATE INDEX up ON t (b, a);"
            "CREATE UNIQUE INDEX down ON t (a DESC, b)"
        )
        with database:
            database.executemany("INSERT OR IGNORE INTO t VALUES (?, ?)", rows)
        send(client, database.serialize())
    assert client.query("PRAGMA integrity_check") == [("ok",)]


@pytest.mark.parametrize(("offset", "size"), [(2 * PAGE, PAGE), (-1, PAGE), (PAGE, 100), (PAGE, 0)])
def test_pages_have_to_be_whole_and_in_order(client, offset, size):
    client.query("SELECT dqlite_stage(0, ?)", SOUND[:PAGE])
    with pytest.raises(Refused, match=f"whole pages for offset {PAGE}"):
        client.query("SELECT dqlite_stage(?, ?)", offset, bytes(size))


def test_no_page_is_added_after_the_check(client):
    client.query("SELECT dqlite_stage(0, ?)", SOUND)
    client.execute("PRAGMA dqlite_check_stage = 0")
    with pytest.raises(Refused, match="for offset 0"):
        client.query("SELECT dqlite_stage(?, ?)", len(SOUND), bytes(PAGE))


def test_pages_that_were_not_checked_replace_nothing(client):
    client.query("SELECT dqlite_stage(0, ?)", SOUND)
    with pytest.raises(Refused, match="in this order"):
        client.execute("PRAGMA dqlite_replace = 1")
    assert is_old(client)


@pytest.mark.parametrize(
    ("before", "refusal"),
    [("BEGIN IMMEDIATE", "outside of a transaction"), ("PRAGMA query_only = 1", "readonly")],
)
def test_a_connection_that_may_not_commit_replaces_nothing(client, before, refusal):
    client.execute(before)
    with pytest.raises(Refused, match=refusal):
        send(client, SOUND)
    assert is_old(client)


def test_a_file_does_not_choose_the_cache_of_connections(single, database, client):
    usual = client.query("PRAGMA cache_size")
    send(client, with_bytes(SOUND, 48, (10**9).to_bytes(4)))
    with RawClient(single.addresses[0], database) as other:
        assert other.query("PRAGMA cache_size") == usual


@pytest.mark.release
def test_a_file_beyond_the_lock_byte_page_is_restored(tmp_path):
    with closing(sqlite3.connect(tmp_path / "large.db")) as file, file:
        file.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, content)")
        file.executemany("INSERT INTO t VALUES (?, zeroblob(1e6))", [(n,) for n in range(1100)])
    with LocalCluster(1, directory=tmp_path) as cluster:
        url = f"dqlite://{cluster.addresses[0]}/large"
        assert restore(url, tmp_path / "large.db").rows == 1100
        cluster.kill(0)
        cluster.restart(0)
        with closing(dqlite_dbapi.connect(url, timeout=120)) as connection:
            assert connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
            [(pages,)] = connection.execute("PRAGMA page_count")
    assert pages * PAGE == (tmp_path / "large.db").stat().st_size > 1 << 30
