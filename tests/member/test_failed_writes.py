"""A write that fails for lack of a file or of memory leaves nothing that a COMMIT could store."""

from __future__ import annotations

from contextlib import closing, suppress

import pytest

from dqlite_dbapi import OperationalError, connect
from dqlite_dbapi.errors import ConnectionLost
from dqlite_dbapi.wire.constants import Request
from dqlite_node import LocalCluster
from dqlite_node.data.checkpoint.apply import Base
from tests.support.raw import RawClient, Refused
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

CANTOPEN, IOERR, TOO_MANY_FILES = 14, 10, 14 | 17 << 8
ENDED = (Refused, ConnectionLost, ConnectionError)
ROWS = 5000  #: of 1 kB, which is more than SQLite keeps in memory
FILL = (
    "CREATE TABLE t (id INTEGER PRIMARY KEY, body); CREATE TABLE runs (a); INSERT INTO t"
    f" WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {ROWS})"
    " SELECT i, hex(randomblob(500)) FROM n"
)
DELETE = "DELETE FROM t WHERE id > 0 RETURNING body"
COUNTS = "SELECT (SELECT count(*) FROM t), (SELECT count(*) FROM runs)"


@pytest.fixture(scope="module")
def member(tmp_path_factory, interposer):
    """Its folder for temporary files is gone."""
    folder = tmp_path_factory.mktemp("temporary")
    launcher = (*interposer.launcher, f"SQLITE_TMPDIR={folder}")
    with LocalCluster(1, launcher=launcher) as cluster:
        folder.rmdir()
        yield cluster.members[0]


@pytest.fixture
def db(member, database):
    with closing(connect(member.address, database, autocommit=True)) as connection:
        connection.executescript(FILL)
        yield connection


def test_a_write_without_its_temporary_file_ends_the_transaction(db):
    db.execute("BEGIN")
    db.execute("INSERT INTO runs VALUES (1)")
    with pytest.raises(OperationalError, match=r"temporary file in .*was rolled back") as caught:
        db.execute(DELETE).fetchall()
    assert caught.value.code == IOERR
    assert not db.in_transaction
    assert db.execute(COUNTS).fetchone() == (ROWS, 0)


def test_autocommit_write_without_its_temporary_file_fails_and_changes_nothing(db):
    with pytest.raises(OperationalError, match="temporary file in") as caught:
        db.execute(DELETE).fetchall()
    assert caught.value.code == CANTOPEN
    assert db.execute(COUNTS).fetchone() == (ROWS, 0)


def test_a_read_without_its_temporary_file_leaves_the_transaction_open(db):
    db.execute("BEGIN")
    db.execute("INSERT INTO runs VALUES (1)")
    with pytest.raises(OperationalError, match="temporary file in") as caught:
        db.execute("SELECT body FROM t ORDER BY body").fetchall()
    assert caught.value.code == CANTOPEN
    db.execute("COMMIT")
    assert db.execute(COUNTS).fetchone() == (ROWS, 1)


def test_query_fails_while_file_descriptors_are_exhausted_and_works_afterwards(interposer):
    options = {"launcher": interposer.launcher, "kept_log": 1 << 20}
    with LocalCluster(1, **options) as cluster:
        (member,) = cluster.members
        with RawClient(member.address, "app") as raw:
            raw.execute(FILL)
            raw.execute("CREATE TABLE more AS SELECT randomblob(600000)")
        wait_until(lambda: "app" in Base(member.data_dir).checkpoint.file_numbers)
        cluster.restart(0)
        base = Base(member.data_dir)
        with RawClient(member.address, "app") as raw:
            with (
                interposer("no descriptor", base.folder / str(base.checkpoint.file_numbers["app"])),
                pytest.raises(Refused, match="no file descriptor left for the database") as caught,
            ):
                raw.query("SELECT sum(length(body)) FROM t")
            assert caught.value.code == TOO_MANY_FILES
            assert raw.query("SELECT sum(length(body)) FROM t") == [(1000 * ROWS,)]


def test_write_without_memory_for_the_rest_of_its_result_is_rolled_back(
    db, member, database, interposer
):
    """The result is larger than the sockets' buffers, so the member waits within it."""
    with RawClient(member.address, database) as raw:
        raw.execute("PRAGMA temp_store = MEMORY")
        raw.send(Request.QUERY_SQL, 0, "DELETE FROM t RETURNING zeroblob(10000)", ())
        assert raw.read_part([])
        with interposer("no tasks", member.pid), pytest.raises(ENDED):
            list(iter(lambda: raw.read_part([]), False))
        with suppress(*ENDED):
            raw.execute("INSERT INTO runs VALUES (1)")
    assert db.execute("SELECT count(*) FROM t").fetchone() == (ROWS,)
