"""Kills of the leader or the client while a restore replaces a database of 100 MB."""

from __future__ import annotations

import os
import random
import secrets
import sqlite3
import subprocess
import sys
import time
from collections import Counter
from contextlib import closing

import pytest

import dqlite_dbapi
from benchmarks.restores import SHAPES, make_file
from dqlite_node import LocalCluster
from dqlite_node.restore.restore import restore_file
from tests.support.waiting import wait_until

KILLS = 20
STATE = "SELECT count(*), sum(unicode(note)), (SELECT group_concat(sql) FROM sqlite_master) FROM t"


def state_of(path):
    with closing(sqlite3.connect(path)) as file:
        return file.execute(STATE).fetchone()


def is_archived(archive, path):
    """Whether the archive has the database as `path` has it."""
    latest = path.with_name("latest.db")
    latest.unlink(missing_ok=True)
    restore_file(str(archive), "app", latest, time.time())
    return state_of(latest) == state_of(path)


@pytest.mark.timeout(1800)
def test_a_kill_leaves_the_old_rows_or_the_new_ones(tmp_path):
    files = [tmp_path / f"{name}.db" for name in SHAPES]
    for path, shape in zip(files, SHAPES.values(), strict=True):
        make_file(path, shape, 100 * shape.rows_per_megabyte)
    states = [*map(state_of, files)]
    secret, archive = secrets.token_hex(32), tmp_path / "archive"
    archive.mkdir()
    draw, outcomes = random.Random(1), Counter()

    with LocalCluster(3, directory=tmp_path, secret=secret, archive=str(archive)) as cluster:
        url = "dqlite://{}/app?host={}&host={}".format(*cluster.addresses)
        target = dqlite_dbapi.parse_options(url, secret=secret, timeout=120, autocommit=True)

        def begin(number):
            words = "-m", "dqlite_dbapi", "restore", url, files[number], "--overwrite"
            environment = {**os.environ, "DQLITE_SECRET": secret}
            return subprocess.Popen([sys.executable, *words], env=environment)

        def present():
            with closing(dqlite_dbapi.connect(target)) as connection:
                connection.execute("BEGIN IMMEDIATE")  # after a commit that is still under way
                assert connection.execute("PRAGMA quick_check").fetchall() == [("ok",)]
                return states.index(connection.execute(STATE).fetchone())

        began = time.monotonic()
        assert begin(0).wait() == 0
        seconds, old = time.monotonic() - began, 0
        for number in range(KILLS):
            victim, before = ("leader", "client")[number % 2], time.time()
            leader, client = cluster.leader_index(), begin(1 - old)
            time.sleep(seconds * (number + draw.random()) / KILLS)
            cluster.kill(leader) if victim == "leader" else client.kill()
            status, now = client.wait(), present()
            assert status != 0 or now != old
            outcomes[victim, status, "old" if now == old else "new"] += 1
            if now != old:
                moments = {old: before, now: time.time()}
            old = now
            cluster.heal(120)
        print(f"a restore takes {seconds:.1f} s; victim, exit status and rows: {dict(outcomes)}")

        wait_until(lambda: is_archived(archive, files[old]), 300)
        for source in (str(archive), target):
            for number, moment in moments.items():
                restore_file(source, "app", tmp_path / "then.db", moment)
                assert state_of(tmp_path / "then.db") == states[number]
                (tmp_path / "then.db").unlink()
