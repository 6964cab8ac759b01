"""Scripts with an archive: their stop waits for a slow store, and its work does not grow."""

from __future__ import annotations

import random
import subprocess
import sys
import threading
from itertools import count, pairwise

import pytest

from dqlite_dbapi import OperationalError, connect
from dqlite_node.archive import store_watch
from dqlite_node.archive.base_backups import BaseBackups, remove_older
from dqlite_node.archive.bucket import MIN_RATE
from dqlite_node.archive.generation import Generation
from dqlite_node.archive.longest_stop import SHORT, longest_stop
from dqlite_node.archive.objects import BaseBackup, Checksums, Objects, Start
from dqlite_node.archive.restore_points import NEWEST
from dqlite_node.archive.store import FolderStore
from dqlite_node.archive.store_watch import StoreWatch
from dqlite_node.binding import libdqlite
from dqlite_node.cli import time_format
from dqlite_node.control import attach_or_start
from dqlite_node.data.base.page_changes import now
from dqlite_node.data.checkpoint.checkpointer import Checkpointer
from dqlite_node.data.history.clock_jumps import Jump
from dqlite_node.errors import ArchiveError
from dqlite_node.restore.archive_reader import Archive
from dqlite_node.restore.restore import restore_member
from tests.node.archive.made_up import restored
from tests.node.archive.test_archive import PATIENT_STOP, begin, insert, last_number
from tests.node.archive.test_damage import write
from tests.support.launchers import running_first

pytestmark = pytest.mark.slow

HOUR = 3600 * 10**6
WEEK = 7 * 24 * HOUR

#: The store answers nothing before the stop, and then each of its first writes takes 1.5 s.
SLOW_AT_THE_STOP = """
import threading, time
from dqlite_node.archive import store, writer
from dqlite_node.process import attached_programs
writer.STOP_TIMEOUT, attached_programs.STOP_TIMEOUT = 0, 3
stopping, delays = threading.Event(), [1.5] * 3
def finishing(self, keep_alive, real=writer.ArchiveWriter.finishing):
    stopping.set()
    return real(self, keep_alive)
def create(self, name, content, real=store.FolderStore.create):
    stopping.wait()
    time.sleep(delays.pop() if delays else 0)
    return real(self, name, content)
writer.ArchiveWriter.finishing, store.FolderStore.create = finishing, create
"""
SCRIPT = """
import os, sys, dqlite_dbapi
from dqlite_node.control import stop_at_exit
stop_at_exit.TIMEOUT = 3
directory, archive, ending, *launcher = sys.argv[1:]
options = {"archive": archive, "launcher": launcher, "stop_timeout": 3, "handover_timeout": 0}
url = f"dqlite:///app?dir={directory}&connect_timeout=60"
db = dqlite_dbapi.connect(url, autocommit=True, member_options=options)
db.execute("INSERT INTO t (b) VALUES (1)")
exec(ending)
"""


@pytest.mark.parametrize(
    "ending",
    ["pass", *(pytest.param(e, marks=pytest.mark.release) for e in ("db.close()", "os._exit(0)"))],
)
def test_exiting_script_waits_until_a_slow_store_has_its_commits(
    make_node, folder, tmp_path, eventually, ending
):
    """It has restored first, so it needs a segment and a base. No other time limit ends it."""
    with make_node(archive=folder, **PATIENT_STOP) as member:
        begin([member.address])
    restore_member(str(folder), tmp_path / "job", "", time_format.NEWEST, continues_archive=True)
    arguments = [tmp_path / "job", folder, ending, *running_first(SLOW_AT_THE_STOP)]
    done = subprocess.run(
        [sys.executable, "-c", SCRIPT, *arguments], capture_output=True, text=True, check=True
    )
    if ending == "os._exit(0)":  # nothing waits for its member
        eventually(lambda: last_number(folder, tmp_path / "then"))
    assert last_number(folder, tmp_path / "then") == 1
    assert "stops before" not in done.stderr


#: The stop waits for the store until the archive has a file `go`.
HELD_AT_THE_STOP = """
import pathlib, time
from dqlite_node.archive import writer
def finishing(self, keep_alive, real=writer.ArchiveWriter.finishing):
    folder = pathlib.Path(self._location)
    (folder / "stopping").touch()
    while not (folder / "go").exists():
        keep_alive()
        time.sleep(0.05)
    return real(self, keep_alive)
writer.ArchiveWriter.finishing = finishing
"""


def test_connect_timeout_during_a_long_stop_advises_a_longer_timeout(folder, tmp_path, eventually):
    url = f"dqlite:///app?dir={tmp_path / 'job'}"
    options = {"archive": str(folder), "launcher": running_first(HELD_AT_THE_STOP)}
    first = connect(url, connect_timeout=60, member_options=options)
    closer = threading.Thread(target=first.close)
    closer.start()
    try:
        eventually((folder / "stopping").exists)
        with pytest.raises(OperationalError, match="is still stopping") as refusal:
            connect(url, connect_timeout=2)
    finally:
        (folder / "go").touch()
        closer.join()
    assert "raise connect_timeout" in refusal.value.hint
    connect(url, connect_timeout=60).close()


def test_connect_without_a_timeout_waits_for_a_stopping_member(
    folder, tmp_path, eventually, monkeypatch
):
    def end_stop_when_late(*arguments, real=attach_or_start._still_stopping):
        (folder / "go").touch()
        return real(*arguments)

    monkeypatch.setattr(attach_or_start, "_still_stopping", end_stop_when_late)
    url = f"dqlite:///app?dir={tmp_path / 'job'}"
    options = {"archive": str(folder), "launcher": running_first(HELD_AT_THE_STOP)}
    closer = threading.Thread(target=connect(url, connect_timeout=60, member_options=options).close)
    closer.start()
    try:
        eventually((folder / "stopping").exists)
        connect(url).close()
        assert (folder / "go").exists()
    finally:
        (folder / "go").touch()
        closer.join()


SILENT = """
import threading
from dqlite_node.archive import store, store_watch
store_watch.STALL_TIMEOUT = 0.5
store.FolderStore.create = lambda *_: threading.Event().wait()
"""


def test_stop_gives_up_on_an_unresponsive_store_with_a_warning(make_node, folder, caplog):
    with make_node(archive=folder, launcher=running_first(SILENT)) as member:
        begin([member.address])
        insert([member.address], 1)
    assert "stops before the archive has all commits" in caplog.text


def test_stall_timeout_restarts_on_each_response_and_expires_only_once(
    make_node, folder, monkeypatch
):
    seconds = count()
    monkeypatch.setattr(store_watch, "time", type("Clock", (), {"monotonic": seconds.__next__}))
    watch = StoreWatch()
    archive = watch.open(make_node(archive=folder)._settings)
    polls = []

    def is_done(_seconds):
        if len(polls) <= 100:
            archive.store.read("name")
        return False

    assert not watch.wait(is_done, lambda: polls.append(1))
    assert len(polls) == 100 + store_watch.STALL_TIMEOUT
    assert not watch.wait(is_done, lambda: polls.append(1))
    assert len(polls) == 101 + store_watch.STALL_TIMEOUT


@pytest.mark.parametrize("has_failed", [False, True])
def test_stall_timeout_grows_with_the_size_of_a_running_upload(
    make_node, folder, monkeypatch, has_failed
):
    polls = []  # each takes a second
    monkeypatch.setattr(store_watch, "time", type("Clock", (), {"monotonic": polls.__len__}))
    watch = StoreWatch()

    def wait():
        assert not watch.wait(lambda _seconds: False, lambda: polls.append(1))

    def create(*_arguments):
        if not has_failed:
            wait()
        raise ArchiveError("no answer")

    monkeypatch.setattr(FolderStore, "create", create)
    with pytest.raises(ArchiveError):
        watch.open(make_node(archive=folder)._settings).store.create("name", bytes(40 * MIN_RATE))
    if has_failed:
        wait()
    assert len(polls) == (0 if has_failed else 40) + store_watch.STALL_TIMEOUT + 1


@pytest.mark.parametrize("has_successor", [True, False])
def test_final_flush_gives_up_if_there_is_a_successor_or_no_progress(
    make_writer, monkeypatch, has_successor
):
    monkeypatch.setattr("dqlite_node.archive.writer.STOP_TIMEOUT", -1)
    monkeypatch.setattr("dqlite_node.archive.writer.MAX_FLUSH_STEPS", 5)
    monkeypatch.setattr(store_watch, "POLL", 0)
    monkeypatch.setattr(libdqlite, "leader_term", lambda: 1)
    monkeypatch.setattr(libdqlite, "commit_index", lambda: 7)  # which never reaches the disk
    writer = make_writer()
    assert not writer._flush(writer._step, lambda: has_successor)
    assert writer._steps == (1 if has_successor else 6)


def test_store_requests_do_not_grow_with_the_number_of_earlier_runs(
    log, folder, make_writer, requests
):
    write(log, make_writer())
    archive, counts = Archive(str(folder)), []
    for first in (1, 101):
        stamps = range(first, first + 100)
        archive.put_jumps(1, [Jump(at - 1, at, 0, 0, False) for at in stamps])
        for at in stamps:
            archive.put_base(1, BaseBackup("", 0, at, 0, at, [], [], 0, 0))
        requests.clear()
        write(log, make_writer())
        counts.append(len(requests))
    assert max(counts) < 30


def runs(folder, stamps, *, restore):
    """Return an archive of runs at some timestamps. `restore`: each begins a generation."""
    archive = Objects(str(folder))
    for number, (before, at) in enumerate(zip([stamps[0] - 1, *stamps], stamps, strict=False), 1):
        generation = number if restore else 1
        if generation == number:
            archive.begin(generation, Start(number + 1, at, number, before))
        archive.put_jumps(generation, [Jump(before, at, 0, 0, False)])
        archive.put_base(generation, BaseBackup("", number, at, number, at, [], [], 0, 0))
    return archive


@pytest.fixture
def unsynced(monkeypatch):
    """Makes it fast to store many objects."""
    monkeypatch.setattr("os.fsync", lambda _: None)


@pytest.mark.usefixtures("unsynced")
@pytest.mark.parametrize("restore", [False, True])
def test_retention_needs_few_requests_after_many_runs(make_node, folder, requests, restore):
    """A job has run twice an hour for nine days, and each run has applied the retention."""
    latest = now()
    archive = runs(folder, range(latest - 9 * 24 * HOUR, latest + 1, HOUR // 2), restore=restore)
    settings = make_node(archive_keep=7)._settings
    backups = BaseBackups(settings, Checkpointer(settings, threading.Event()), lambda: None)
    for _ in range(2):
        requests.clear()
        cutoff = backups._kept_since(archive, archive.generations()[-1])
        remove_older(archive, cutoff / 1e6)
    assert len(requests) < 100
    oldest = Generation.all(archive)[0].bases[0].at
    assert latest - WEEK * (1 + SHORT) - HOUR <= oldest <= latest - WEEK


@pytest.mark.usefixtures("unsynced")
@pytest.mark.parametrize("restore", [False, True])
@pytest.mark.parametrize("seed", range(10))
def test_longest_downtime_is_never_underestimated(folder, seed, restore):
    chance, stamps = random.Random(seed), [1000 * WEEK]
    for _ in range(chance.randrange(1, 60)):
        stamps.append(stamps[-1] + round(chance.lognormvariate(1, 2) * HOUR))
    oldest, exact = stamps[-1] - WEEK, 0
    for at, before in zip(stamps[:0:-1], stamps[-2::-1], strict=True):
        if at > oldest - exact:
            exact = max(exact, at - before)
    generations = Generation.all(runs(folder, stamps, restore=restore))
    found = longest_stop(generations, oldest, stamps[-1])
    assert found >= exact
    assert found <= WEEK * SHORT or found in {b - a for a, b in pairwise(stamps)}


def test_restore_to_now_skips_generations_without_a_commit(log, folder, make_writer, caplog):
    write(log, make_writer())
    archive = Archive(str(folder))
    for number in (2, 3):
        archive.begin(number, Start(log.index + 1, log.stamp + number, log.index, log.stamp))
        assert restored(archive, NEWEST) == log.files
        assert f"generation {number} of the archive has no commit" in caplog.text
        assert archive.check()


@pytest.mark.parametrize("proof", ["start", "segment", "checksums"])
def test_restore_to_now_fails_if_a_commit_is_known_to_be_missing(log, folder, make_writer, proof):
    write(log, make_writer())
    archive, last = Archive(str(folder)), log.stamp + (proof == "start")
    archive.begin(2, Start(log.index + 1, log.stamp + 2, log.index, last))
    if proof == "segment":
        FolderStore(folder).create(f"000002/log/{log.index + 1:016}", b"damaged")
    elif proof == "checksums":
        archive.put_checksums(2, Checksums(log.index + 1, log.index + 1, {}))
    with pytest.raises(ArchiveError, match="000002/"):
        restored(archive, NEWEST)
