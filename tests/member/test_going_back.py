"""`history` and `restore --at` with real commits: large ones, and many that share an entry."""

from __future__ import annotations

import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest

from dqlite_dbapi import Error, connect
from dqlite_dbapi.options import parse
from dqlite_dbapi.wire.log import Kind
from dqlite_node import LocalCluster, Node
from dqlite_node.archive.objects import decode_segment
from dqlite_node.archive.restore_points import Stamp
from dqlite_node.data.log.reader import ALL, LocalFiles, LogReader
from dqlite_node.restore.archive_reader import Archive
from dqlite_node.restore.commit_states import first_commit_after
from dqlite_node.restore.restore import restore_file, restore_member, survey
from tests.support.leaders import PATIENT
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

KEPT = 1 << 20  #: so that segments have 256 kB, and soon go to the history
FILL = (
    "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?)"
    " INSERT INTO t SELECT i, 0, randomblob(1000) FROM n"
)
CHANGE = "UPDATE t SET gen = gen + 1, pad = randomblob(1000)"
LOOK = "SELECT min(gen), max(gen), count(*) FROM t"


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """An empty one for the archive of members whose parts have 16 kB."""
    monkeypatch.setenv("DQLITE_PART_PAGES", "4")
    (tmp_path / "archive").mkdir()
    return tmp_path / "archive"


def eventually(condition):
    wait_until(condition, 60, pause=0.2)


def opened(addresses, database="app"):
    return closing(connect(addresses, database, autocommit=True, connect_timeout=60))


def fill(connection, rows):
    connection.execute("CREATE TABLE t (k INTEGER PRIMARY KEY, gen INTEGER, pad BLOB)")
    connection.execute(FILL, [rows])


def then(source, moment, target, query=LOOK, database="app"):
    """Return the rows of a query in a database of the past, which has to be intact."""
    restore_file(source, database, target, moment, check=True)
    with closing(sqlite3.connect(target)) as connection:
        return connection.execute(query).fetchall()


def archived(folder):
    """Return what an archive has of each entry."""
    archive = Archive(str(folder))
    parts = (decode_segment(name, archive.get(name)) for name in archive.store.names("000001/log/"))
    return [each for part in parts for each in part.transactions]


def test_state_before_each_step_of_a_migration_can_be_restored(folder, tmp_path):
    steps = [
        "CREATE INDEX by_pad ON t (pad)",
        CHANGE,
        "BEGIN; CREATE TABLE new AS SELECT * FROM t; DROP TABLE t; ALTER TABLE new RENAME TO t;"
        " COMMIT",
        "VACUUM",
    ]
    with LocalCluster(1, archive=folder, kept_log=KEPT) as cluster:
        with opened(cluster.addresses) as connection:
            fill(connection, 1000)
            states = []
            for step in steps:
                states.append(connection.execute("SELECT * FROM t").fetchall())
                for statement in step.split("; "):
                    connection.execute(statement)
        eventually(lambda: list(cluster.members[0].data_dir.glob("history/*.parts")))
        eventually(lambda: len(survey(str(folder)).landmarks) == 1 + len(steps))
        for source in (parse(cluster.addresses, "app"), str(folder)):
            landmarks = sorted(survey(source).landmarks)[1:]
            assert [each.kind & ~Kind.LARGE for each in landmarks] == [
                0, Kind.UPDATED, Kind.DROPPED, 0
            ]  # fmt: skip
            for each, state in zip(landmarks, states, strict=True):
                assert then(source, Stamp(each.at - 1), tmp_path / "db", "SELECT * FROM t") == state
    address = cluster.addresses[0]
    restore_member(str(folder), tmp_path / "new", address, Stamp(landmarks[1].at - 1))
    with Node(address, tmp_path / "new"), opened([address]) as connection:
        assert connection.execute("SELECT * FROM t").fetchall() == states[1]


def test_history_and_archive_record_single_commits_also_of_large_transactions(folder):
    with LocalCluster(1, archive=folder, kept_log=KEPT) as cluster:
        with opened(cluster.addresses) as connection:
            fill(connection, 200)
            for _ in range(60):
                connection.execute(f"{CHANGE} WHERE k <= 40")
        eventually(lambda: list(cluster.members[0].data_dir.glob("history/*.log")))

        source = parse(cluster.addresses, "app")
        landmarks = sorted(survey(source, limit=100).landmarks)
        for gen in (0, 8, 60):  # in chunks, in a packed segment, and in the log
            with first_commit_after(source, Stamp(landmarks[gen].at - 1)) as states:
                assert states.is_single
                with closing(sqlite3.connect(states.after)) as after:
                    assert after.execute(LOOK).fetchall() == [(0, gen, 200)]

    kinds = {(each.commits, each.is_single) for each in archived(folder) if each.database == "app"}
    assert kinds == {(True, True), (False, False)}


@pytest.mark.release
def test_restore_has_no_partial_transaction_after_a_leader_is_killed_mid_commit(folder, tmp_path):
    """No moment has a part of that transaction, or of the one that the next leader commits."""
    rows = 4000
    with LocalCluster(3, archive=folder, archive_interval=0.1, kept_log=KEPT, **PATIENT) as cluster:
        with opened(cluster.addresses) as connection, ThreadPoolExecutor(1) as pool:
            fill(connection, rows)
            leader = cluster.leader_index()
            files = LocalFiles(cluster.members[leader - 1].data_dir)
            filled = LogReader(LocalFiles(cluster.members[leader].data_dir)).read(0, ALL, ALL)[0]
            change = pool.submit(connection.execute, CHANGE)
            while LogReader(files).read(filled + 20, ALL, 1)[0] == filled + 20:
                assert not change.done() or not change.exception()
                time.sleep(0.002)
            cluster.kill(leader)
            with suppress(Error):
                change.result()
        with opened(cluster.addresses) as connection:
            connection.execute(CHANGE)
            [(last, _, _)] = connection.execute(LOOK).fetchall()
        eventually(lambda: sum(each.rows == rows for each in archived(folder)) == last)
        entries = [each for each in archived(folder) if each.entry > filled and each.chunk]
        firsts = [at for at, each in enumerate(entries) if each.chunk == 1]
        chosen = {entries[at + step].at for at in firsts for step in (-1, 10)} | {entries[-2].at}
        for stamp in chosen:
            gen = sum(each.commits and each.at <= stamp for each in entries)
            for source in (parse(cluster.addresses, "app"), str(folder)):
                assert then(source, Stamp(stamp), tmp_path / "db") == [(gen, gen, rows)]


def test_point_in_time_restore_is_exact_for_batched_commits(cluster, database, tmp_path):
    """A moment has all that was acknowledged, and nothing that was begun later."""
    source, times = parse(cluster.addresses, database), {}

    def write(writer):
        with opened(cluster.addresses, database) as connection:
            for key in range(1000 * writer, 1000 * writer + 20):
                began = time.time()
                connection.execute("INSERT INTO t VALUES (?, 1, NULL)", [key])
                times[key] = began, time.time()
                if key == 1010:
                    connection.execute("DELETE FROM t WHERE gen = 0")

    def check(moment):
        found = then(source, moment, tmp_path / "db", "SELECT k, gen FROM t", database)
        keys = {key for key, gen in found if gen}
        assert {key for key, (_, ended) in times.items() if ended < moment} <= keys
        assert keys <= {key for key, (began, _) in times.items() if began < moment}
        return len(found) - len(keys)

    with opened(cluster.addresses, database) as connection:
        fill(connection, 30)
    with ThreadPoolExecutor(12) as pool:
        list(pool.map(write, range(1, 13)))
    for moment in sorted(ended for _, ended in times.values())[20::60]:
        check(moment)
    (deleted,) = [each for each in survey(source).landmarks if each.database == database]
    assert (deleted.rows, deleted.kind) == (30, Kind.DELETED)
    assert (check((deleted.at - 1) / 1e6), check(deleted.at / 1e6)) == (30, 0)
