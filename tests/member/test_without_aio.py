"""A member writes its log also if the kernel refuses asynchronous I/O."""

from __future__ import annotations

import errno
from contextlib import closing
from pathlib import Path

import pytest

from dqlite_dbapi import connect
from dqlite_node import LocalCluster

pytestmark = pytest.mark.slow

SECRET = "hush" * 8
ROWS = 30  #: of 1 MB, which fill several segments


def check_that_rows_survive_a_kill(cluster):
    with closing(connect(cluster.addresses, autocommit=True, secret=SECRET, timeout=60)) as db:
        db.execute("CREATE TABLE t (a)")
        for _ in range(ROWS):
            db.execute("INSERT INTO t VALUES (randomblob(1000000))")
        db.execute("INSERT INTO t VALUES ('last')")

        cluster.kill(0)
        cluster.restart(0)
        assert db.execute("SELECT count(*) FROM t").fetchall() == [(ROWS + 1,)]


def test_a_member_runs_on_a_kernel_without_aio(interposer):
    with (
        interposer("no aio", errno.ENOSYS),
        LocalCluster(1, secret=SECRET, launcher=interposer.launcher) as cluster,
    ):
        assert "[aio]" not in Path(f"/proc/{cluster.members[0].pid}/maps").read_text()
        check_that_rows_survive_a_kill(cluster)


def test_a_member_goes_on_when_other_programs_use_up_aio(interposer):
    with (
        LocalCluster(1, secret=SECRET, launcher=interposer.launcher) as cluster,
        interposer("no aio", errno.EAGAIN),
    ):
        check_that_rows_survive_a_kill(cluster)
