"""What gets into the archive while the members' copies differ, and no majority agrees."""

from __future__ import annotations

import shutil
from contextlib import contextmanager

import pytest

from dqlite_dbapi import Client, Role
from dqlite_node import LocalCluster
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.log.segments import closed_segments
from tests.support.forgery import OPTIONS, RIGHT, WRONG, execute, fill, forge, restored_payment
from tests.support.launchers import running_first
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

SOON = """
from dqlite_node.archive import base_backups
from dqlite_node.cluster.replica import verifier
base_backups.MIN_COST, base_backups.INTERVAL, verifier.INTERVAL = 4 << 20, 0.05, 0.5
"""
FULL_DISK = """
import errno
def write_copy_status(*_):
    raise OSError(errno.ENOSPC, "No space left on device")
verifier.write_copy_status = write_copy_status
"""
#: Adds a byte to a file each time the member has decided whether a base is due.
COUNT_LOOKS = """
def look(self, place, real=base_backups.BaseBackups._maintain):
    real(self, place)
    with open({!r}, "ab") as file:
        file.write(b".")
base_backups.BaseBackups._maintain = look
"""
#: Creates a file when the first base is begun, and waits until that file is removed.
HOLD_BASE = """
import os, time
def store_file(self, *arguments, real=base_backups.BaseBackups._store_file):
    base_backups.BaseBackups._store_file = real
    open({0!r}, "x").close()
    while os.path.exists({0!r}):
        time.sleep(0.05)
    return real(self, *arguments)
base_backups.BaseBackups._store_file = store_file
"""


@pytest.fixture
def looks(tmp_path):
    """The file for COUNT_LOOKS."""
    path = tmp_path / "looks"
    path.touch()
    return path


@contextmanager
def dispute(folder, code="", before=lambda voter, client: None):
    """Yield a voter with a wrong copy, a standby with the right one, and a client."""
    options = {"archive": folder, "archive_interval": 0.1, "launcher": running_first(SOON + code)}
    with (
        LocalCluster(2, **options, **OPTIONS) as cluster,
        Client(cluster.addresses, timeout=60) as client,
    ):
        voter, standby = cluster.members
        client.assign(standby.id, Role.STANDBY)
        fill(cluster.addresses, cluster.members)
        before(voter, client)
        forge(voter.data_dir, RIGHT, WRONG)
        wait_until(lambda: client.profile(voter.address).is_undecided, 60)
        yield voter, standby, client


def grow(voter, client):
    """Write 10 MB, and wait until the voter's files have some of it."""
    entry = client.inspect().entries
    inserts = ["INSERT INTO filler VALUES (randomblob(1000000))"] * 10
    execute([voter.address], *inserts, database="filler")
    wait_until(lambda: Base(voter.data_dir).checkpoint.index > entry, 60)


def wait_for_looks(looks):
    """Wait until the member has decided anew whether a base is due."""
    before = looks.stat().st_size
    wait_until(lambda: looks.stat().st_size > before + 2, 60)


def end_dispute_and_wait_for_base(folder, standby, client):
    standby.stop()
    client.remove(standby.id)
    wait_until(lambda: list(folder.glob("*/base/*")), 60)


@pytest.mark.parametrize("code", ["", FULL_DISK], ids=["on disk", "only in memory"])
def test_disputed_replica_is_not_stored_as_a_base_backup(folder, tmp_path, looks, code):
    with dispute(folder, code + COUNT_LOOKS.format(str(looks))) as (voter, _, client):
        grow(voter, client)
        wait_until(lambda: sum(each.stat().st_size for each in folder.glob("*/log/0*")) > 9e6, 60)
        wait_for_looks(looks)  # a base would be due now
    assert not list(folder.glob("*/base/*"))
    assert restored_payment(str(folder), tmp_path) == RIGHT


def test_disputed_replica_is_not_stored_even_as_the_first_base_backup(folder, looks):
    """Although the archive cannot be restored without one, since it lacks the start of the log."""
    with dispute(folder, COUNT_LOOKS.format(str(looks))) as (voter, standby, client):
        grow(voter, client)
        wait_until(lambda: closed_segments(voter.data_dir)[0].first > 1, 60)
        voter.kill()
        shutil.rmtree(folder)
        folder.mkdir()
        voter.start()
        grow(voter, client)
        wait_for_looks(looks)
        assert not list(folder.glob("*/base/*"))
        end_dispute_and_wait_for_base(folder, standby, client)


def test_base_backup_is_abandoned_when_replicas_start_to_differ(folder, tmp_path, looks):
    hold = tmp_path / "hold"

    def begin_base(voter, client):
        grow(voter, client)
        wait_until(hold.exists, 60)

    code = COUNT_LOOKS.format(str(looks)) + HOLD_BASE.format(str(hold))
    with dispute(folder, code, begin_base):
        hold.unlink()
        wait_for_looks(looks)
    assert not list(folder.glob("*/base/*"))
    assert restored_payment(str(folder), tmp_path) == RIGHT


def test_replica_kept_after_a_dispute_is_stored_as_a_base_backup(folder, tmp_path):
    """Otherwise the archive would not restore what the cluster has."""
    with dispute(folder) as (voter, standby, client):
        execute([voter.address], "CREATE TABLE during (a)")
        end_dispute_and_wait_for_base(folder, standby, client)
    assert restored_payment(str(folder), tmp_path) == WRONG
