"""The states around one commit differ by that commit, and by nothing else."""

from __future__ import annotations

import os
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, nullcontext

import pytest

from dqlite_dbapi import Client, Error, connect
from dqlite_dbapi.options import parse
from dqlite_dbapi.wire.log import COMMAND
from dqlite_node import LocalCluster
from dqlite_node.archive.restore_points import Stamp, show_stamp
from dqlite_node.cli.history import read_time
from dqlite_node.data.checkpoint import apply as base_module
from dqlite_node.data.log.reader import LocalFiles
from dqlite_node.errors import ArchiveError
from dqlite_node.restore import commit_states
from dqlite_node.restore.commit_states import first_commit_after, last_entry, time_before_commit
from dqlite_node.restore.history_reader import MemberHistory
from dqlite_node.restore.restore import periods
from tests.node.archive.made_up import base_of, follow, member
from tests.support.logins import OLD
from tests.support.logs import command, page, write_segment
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

SCHEMA = f"""
CREATE TABLE orders AS SELECT key AS id FROM json_each('{[0] * 300}');
CREATE TABLE visits (a);
"""
COUNTS = "SELECT (SELECT count(*) FROM orders), (SELECT count(*) FROM visits)"


def opened(options):
    return closing(connect(options, autocommit=True, timeout=60, busy_timeout=60))


def counts(path):
    with closing(sqlite3.connect(path)) as database:
        assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return database.execute(COUNTS).fetchone()


@pytest.fixture
def shop(cluster, database):
    with opened(parse(cluster.addresses, database)) as connection:
        connection.executescript(SCHEMA)
        yield connection


@contextmanager
def six_writers(connection):
    stopped = threading.Event()

    def write():
        with opened(connection.options) as own:
            while not stopped.is_set():
                own.execute("INSERT INTO visits VALUES (1)")

    with ThreadPoolExecutor(6) as pool:
        calls = [pool.submit(write) for _ in range(6)]
        try:
            wait_until(lambda: connection.execute(COUNTS).fetchone()[1] > 50, 60)
            yield
        finally:
            stopped.set()
        for call in calls:
            call.result()


def test_listed_time_leads_to_the_mistake_alone_beside_six_writers(shop):
    with six_writers(shop):
        for limit in (100, 200, 300):
            shop.execute("DELETE FROM orders WHERE id < ?", [limit])

    [period] = periods(shop.options)
    own = [each for each in sorted(period.landmarks) if each.database == shop.options.database]
    for landmark, orders in zip(own, (300, 200, 100), strict=True):
        listed = show_stamp(period.timeline, landmark.at - 1)
        with first_commit_after(shop.options, read_time(listed)) as states:
            visits = counts(states.before)[1]
            assert counts(states.before) == (orders, visits)
            assert counts(states.after) == (orders - 100, visits)
        assert states.is_single
        assert states.time_before == listed
        assert not states.before.parent.exists()


def test_a_connection_finds_its_own_commit_beside_six_writers(shop):
    with six_writers(shop):
        shop.execute("BEGIN IMMEDIATE")
        entry = last_entry(shop)
        before = shop.execute(COUNTS).fetchone()
        shop.execute("DELETE FROM orders WHERE id = 0")
        shop.execute("COMMIT")

    time = read_time(time_before_commit(shop.options, entry))
    reports = []
    with first_commit_after(shop.options, time, lambda *each: reports.append(each)) as states:
        assert counts(states.before) == before
        assert counts(states.after)[0] == 299
        assert reports[-1] == (2 * states.before.stat().st_size,) * 2


def test_a_login_without_an_operators_rights_is_refused():
    with LocalCluster(1, secret=OLD) as cluster:
        with Client(cluster.addresses, secret=OLD) as client:
            password = client.add_user("shop", role="client")
        options = parse(cluster.addresses, "app", user="shop", password=password)
        with pytest.raises(Error, match="operator"), first_commit_after(options, 0.0):
            pass


# --- made-up logs ---------------------------------------------------------------------------------


@pytest.fixture
def around(log, monkeypatch):
    """Returns the contents of both files for the database `app` in `log`."""
    for name in ("fsync", "fdatasync"):
        monkeypatch.setattr(os, name, lambda _file: None)
    monkeypatch.setattr(base_module, "BATCH_BYTES", 1)
    monkeypatch.setattr(commit_states, "member_histories", lambda _: nullcontext([member(log)]))

    def read(stamp):
        log.close()
        with first_commit_after(parse("127.0.0.1:1", "app"), Stamp(stamp)) as states:
            assert not states.is_single  # these entries are like those of earlier releases
            return states.before.read_bytes(), states.after.read_bytes()

    return read


def test_a_leader_that_may_lack_commits_does_not_deny_them(log, monkeypatch, caplog):
    log.commit("app", 5)
    log.close()
    history = MemberHistory(LocalFiles(log.directory), lag="no majority")
    monkeypatch.setattr(commit_states, "member_histories", lambda _: nullcontext([history]))
    with pytest.raises(ArchiveError, match=r"cannot know whether .*: no majority"):
        time_before_commit(parse("127.0.0.1:1", "app"), log.index)

    assert history.periods(10)
    assert caplog.messages == ["no majority"]


def as_file(pages):
    content = b"".join(pages)
    return content[:18] + b"\1\1" + content[20:]


@pytest.mark.parametrize("has_checkpoints", [False, True])
def test_each_time_leads_to_the_next_commit_among_chunks_and_other_databases(
    log, around, has_checkpoints
):
    log.commit("app", 5)
    list(log.work(8))
    log.commit("app", 5, 1)
    log.close()
    if has_checkpoints:
        follow(base_of(log), log)

    states = [(stamp, as_file(files["app"])) for stamp, files in log.states.items()]
    for stamp, before in states[:-1]:
        after = next(file for at, file in states if at > stamp and file != before)
        assert around(stamp) == (before, after)


def test_commits_of_other_databases_and_empty_entries_do_not_count(log, around):
    log.commit("app", 2)
    stamp = log.stamp
    log.commit("other", 2)
    log.add("app", {})
    with pytest.raises(ArchiveError, match="'app' has no commit after this time"):
        around(stamp)


def test_a_time_before_the_history_is_refused(log, around):
    for _ in range(3):
        log.commit("app", 20)
    base = base_of(log)
    follow(base, log)
    base.history.discard()
    log.commit("app", 2)
    with pytest.raises(ArchiveError, match="does not reach back"):
        around(min(log.states))


def test_creating_and_removing_the_database_are_refused(log, around):
    log.commit("other", 2)
    log.commit("app", 2)
    log.add("app", {1: page(1, 0, 0)})
    before_creation, before_removal, _ = log.states
    with pytest.raises(ArchiveError, match="no database 'app' at that time"):
        around(before_creation)
    with pytest.raises(ArchiveError, match="removed the database 'app'"):
        around(before_removal)


def test_a_commit_without_a_timestamp_is_not_passed_over(log, around):
    stamps = (log.stamp, 0, log.stamp + 10)
    entries = [(1, COMMAND, command("app", log.change("app", 2), at=at)) for at in stamps]
    write_segment(log.directory, 1, entries)
    with pytest.raises(ArchiveError, match="cannot know which commit came first"):
        around(log.stamp)
