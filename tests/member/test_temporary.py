"""SQLite's temporary files: where they are, and what happens when that disk is full."""

from __future__ import annotations

import os
from contextlib import closing, suppress
from pathlib import Path

import pytest

from dqlite_dbapi import OperationalError, connect
from dqlite_node import LocalCluster, NodeStartError
from tests.support.disks import tmpfs
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

MIB = 2**20
ROWS = "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n LIMIT {})"
#: Of so many rows with 1 kB.
SORT = f"{ROWS} SELECT x, zeroblob(1000) FROM n ORDER BY -x"
TABLE = f"CREATE TEMP TABLE u AS {ROWS} SELECT x, randomblob(1000) AS b FROM n"


def nameless(pid):
    """The folder of each open file of the process that has no name, by its inode."""
    found = {}
    for link in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            if (target := os.readlink(link)).endswith("(deleted)"):
                found[link.stat().st_ino] = Path(target).parent
    return found


@pytest.fixture(autouse=True)
def no_other_place(monkeypatch):
    monkeypatch.delenv("SQLITE_TMPDIR", raising=False)


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    """Its disk has 256 MiB, of which min_free keeps 32."""
    disk = tmp_path_factory.mktemp("temporary") / "disk"
    with tmpfs(disk, 256 * MIB), LocalCluster(1, directory=disk) as cluster:
        yield cluster.members[0]


@pytest.mark.root
@pytest.mark.parametrize("sql", [SORT, TABLE], ids=["sort", "table"])
def test_temporary_files_are_in_the_data_directory_and_vanish_on_disconnect(member, database, sql):
    before = nameless(member.pid)  # the files of the test before may still be open

    def new_folders():
        return [folder for inode, folder in nameless(member.pid).items() if inode not in before]

    with closing(connect(member.address, database, autocommit=True)) as db:
        cursor = db.execute(sql.format(30_000))
        assert member.data_dir in new_folders()
        assert not any("temporary" in path.name for path in member.data_dir.iterdir())
        assert sql == TABLE or cursor.fetchone() == (30_000, bytes(1000))
    wait_until(lambda: member.data_dir not in new_folders())


@pytest.mark.root
def test_data_round_trips_through_temporary_files(member, database):
    with closing(connect(member.address, database, autocommit=True)) as db:
        db.execute(TABLE.format(5000))
        db.execute("CREATE TABLE t AS SELECT * FROM u")
        db.executescript(
            "BEGIN; SAVEPOINT s; UPDATE u SET b = 0; UPDATE t SET b = 0; ROLLBACK TO s; COMMIT;"
            " CREATE INDEX i ON t (b); VACUUM"
        )
        assert db.execute("SELECT count(*) FROM u JOIN t USING (x, b)").fetchone() == (5000,)
        assert db.execute("PRAGMA integrity_check").fetchone() == ("ok",)


@pytest.mark.root
@pytest.mark.parametrize("sql", [SORT, TABLE], ids=["sort", "table"])
def test_temporary_files_cannot_use_the_reserved_disk_space(member, database, sql):
    with closing(connect(member.address, database, autocommit=True)) as db:
        db.execute("CREATE TABLE t (a)")
        with pytest.raises(OperationalError, match="64 MiB have to stay free") as caught:
            db.execute(sql.format(300_000)).fetchall()
        assert caught.value.sqlite_errorname == "SQLITE_FULL"
        assert f"temporary file in {member.data_dir} " in str(caught.value)
        db.execute("INSERT INTO t VALUES (1)")
        assert len(db.execute(SORT.format(9000)).fetchall()) == 9000
        assert member.status == "serving"


@pytest.mark.root
def test_big_sorts_and_rewrites_work_with_a_tiny_system_tmpdir(tmp_path_factory):
    """As in a container with a small /tmp."""
    small = tmp_path_factory.mktemp("system") / "small"
    with (
        tmpfs(small, MIB),
        LocalCluster(1, launcher=["env", f"TMPDIR={small}"]) as cluster,
        closing(connect(cluster.addresses, autocommit=True)) as db,
    ):
        db.execute(f"CREATE TABLE t AS {SORT.format(5000)}")
        db.execute("VACUUM")
        assert db.execute("SELECT count(*) FROM t").fetchone() == (5000,)


@pytest.mark.root
def test_full_sqlite_tmpdir_fails_the_statement_and_is_named_in_the_error(tmp_path, monkeypatch):
    monkeypatch.setenv("SQLITE_TMPDIR", str(tmp_path / "small"))
    with (
        tmpfs(tmp_path / "small", 8 * MIB),
        LocalCluster(1) as cluster,
        closing(connect(cluster.addresses)) as db,
    ):
        with pytest.raises(OperationalError, match=f"in {tmp_path}/small .*No space left"):
            db.execute(SORT.format(20_000)).fetchall()
        assert len(db.execute(SORT.format(5000)).fetchall()) == 5000


def test_missing_sqlite_tmpdir_prevents_startup(tmp_path, monkeypatch):
    monkeypatch.setenv("SQLITE_TMPDIR", str(tmp_path / "missing"))
    with pytest.raises(NodeStartError, match=f"SQLITE_TMPDIR is {tmp_path}/missing, which is not"):
        LocalCluster(1).start()
