"""Real members merge their archive. SQLite runs the same statements, and gives the right rows."""

from __future__ import annotations

import sqlite3
import time
from contextlib import closing

import pytest

from dqlite_dbapi import connect
from dqlite_node import App, LocalCluster
from dqlite_node.archive.objects import index_of, last_of
from dqlite_node.restore.archive_reader import Archive
from dqlite_node.restore.restore import restore_file
from tests.node.archive.test_archive import PATIENT_STOP, SOON, begin
from tests.node.archive.test_merger import SLOW_BUCKET
from tests.node.archive.test_owner import branch_of, sites  # noqa: F401
from tests.support.launchers import with_constants
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

KEPT, GROUP = 2, 4
PATIENT = {f"archive.{each}.STOP_TIMEOUT": 30 for each in ("writer", "base_backups", "checksums")}
EARLY = {
    "archive.merger.KEPT_SEGMENTS": KEPT,
    "archive.merger.MAX_SEGMENTS": GROUP,
    "archive.merger.TRUSTED_FOR": 0,
    "archive.merger.INTERVAL": SOON,
}
#: Options of a member that merges after a few segments.
MERGES_EARLY = PATIENT_STOP | {"launcher": with_constants(PATIENT | EARLY)}
#: The same, but only at its stop, as in a run that is too short for anything else.
MERGES_AT_STOP = PATIENT_STOP | {
    "launcher": with_constants(
        PATIENT | EARLY | {"archive.merger.INTERVAL": 1e6, "archive.merger.BACKLOG_PAUSE": 1e6}
    )
}
#: Each row changes pages of earlier ones, so an entry that is applied twice shows.
STATEMENT = (
    "INSERT INTO t VALUES ({0}, printf('%{0}0d', {0})); UPDATE t SET b = b || {0} WHERE a % 3"
)


def rows_in(connection):
    with closing(connection):
        assert connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return connection.execute("SELECT * FROM t ORDER BY a").fetchall()


class Workload:
    """Commits to a cluster and to SQLite. `moments`: the rows at a time after each commit."""

    def __init__(self, location, key_file=None):
        self.archive = Archive(str(location), key_file)
        self.location = str(location)
        self.moments = {}
        self._script = "CREATE TABLE t (a INTEGER PRIMARY KEY, b);"

    def names(self, kind):
        return self.archive.names(f"000001/{kind}/")

    def commit(self, addresses, count=1):
        """Commit some times, and wait for a segment after each."""
        for _ in range(count):
            before = self.names("log")[-1:]
            statements = STATEMENT.format(len(self.moments) + 1)
            with closing(connect(addresses, "app", connect_timeout=60)) as connection:
                connection.executescript(f"BEGIN; {statements}; COMMIT")
            self._script += f"{statements};"
            expected = sqlite3.connect(":memory:")
            expected.executescript(self._script)
            self.moments[time.time()] = rows_in(expected)
            wait_until(lambda before=before: self.names("log")[-1:] > before, 60, pause=0.02)

    def await_merging(self):
        """Wait until there are too few segments left to merge."""
        wait_until(lambda: self.names("merged") and len(self.names("log")) < KEPT + GROUP, 60)

    def check(self, target, moments=None):
        key_file = self.archive.key_file
        for moment in moments or self.moments:
            restored = restore_file(self.location, "app", target, moment, key_file=key_file)
            assert rows_in(sqlite3.connect(target)) == self.moments[moment]
            assert restored.proof or moments


@pytest.mark.parametrize(
    ("store", "kills"),
    [
        ("folder", 1),
        pytest.param("folder", 6, marks=pytest.mark.release),
        pytest.param("bucket", 2, marks=SLOW_BUCKET),
    ],
)
def test_restores_stay_correct_during_merges_and_failovers(request, tmp_path, store, kills):
    work = Workload(request.getfixturevalue(store))
    options = {"archive": work.archive.location, "archive_interval": SOON, **MERGES_EARLY}
    with LocalCluster(3, **options) as cluster:
        begin(cluster.addresses)
        for number in range(kills):
            work.commit(cluster.addresses, KEPT + GROUP + number)
            leader, merged = cluster.leader_index(), len(work.names("merged"))
            cluster.kill(leader)
            for _ in range(KEPT + GROUP):
                work.commit(cluster.addresses)
                work.check(tmp_path / "then.db", [*work.moments][-KEPT - GROUP :: GROUP][:1])
            work.await_merging()
            assert len(work.names("merged")) > merged
            cluster.restart(leader)
    assert work.archive.generations() == [1]
    assert work.archive.check()
    work.check(tmp_path / "then.db")


def test_a_short_run_merges_one_group_of_a_backlog(sites, tmp_path):  # noqa: F811
    work = Workload(sites.archive, sites.key)
    with closing(sites.start("job", App)) as member:
        begin([member.address])
        work.commit([member.address], KEPT + 3 * GROUP)
    for runs in (1, 2):
        with closing(sites.start("job", App, **MERGES_AT_STOP)) as member:
            work.commit([member.address])
        assert len(work.names("merged")) == runs
        assert index_of(work.names("log")[0]) == last_of(work.names("merged")[-1]) + 1
    work.check(tmp_path / "then.db")


def test_short_run_makes_the_archive_restorable_again_after_a_lost_segment(sites, tmp_path, caplog):  # noqa: F811
    work = Workload(sites.archive, sites.key)
    with closing(sites.start("job", App)) as member:
        begin([member.address])
        work.commit([member.address], KEPT + GROUP + 1)
    lost = work.names("log")[0]
    work.archive.store.remove([lost])
    with closing(sites.start("job", App, **MERGES_AT_STOP)) as member:
        work.commit([member.address])
    assert caplog.text.count(f"again: {lost} is missing") == 1
    work.check(tmp_path / "then.db", [*work.moments][-1:])


def test_clone_from_before_a_merge_still_forks_the_archive(sites, tmp_path):  # noqa: F811
    """The name of the copy's next segment is free again."""
    work = Workload(sites.archive, sites.key)
    with closing(sites.start("production", App)) as member:
        begin([member.address])
        work.commit([member.address])
    sites.copy("clone")
    with closing(sites.start("production", App, **MERGES_EARLY)) as member:
        work.commit([member.address], KEPT + 2 * GROUP)
        work.await_merging()
    before = work.names("log")
    sites.run("trial", 2, **MERGES_EARLY)
    assert branch_of(sites, "trial") == f"{sites.archive}/branch-1"
    assert sites.archived(1) == 3
    assert work.names("log") == before
    work.location += "/branch-0"
    work.check(tmp_path / "then.db")
