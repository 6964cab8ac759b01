"""A member keeps its log for those who copy its files, within limits."""

from __future__ import annotations

import threading
from contextlib import closing, suppress

import pytest

from dqlite_dbapi import Client, connect
from dqlite_dbapi.protocol.member_queries import CHECKPOINT, DONE
from dqlite_dbapi.wire.log import Segment
from dqlite_node import LocalCluster
from dqlite_node.binding import libdqlite
from dqlite_node.data.base.checkpoint_record import CheckpointRecord
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.checkpoint.checkpointer import LEASE_FACTOR, Checkpointer
from dqlite_node.data.directory.contents import MIB
from dqlite_node.data.log.compaction_lease import log_lease
from dqlite_node.data.log.segments import closed_segments
from dqlite_node.settings import Settings
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

SEGMENT = 8  #: MiB
EXPIRY = 20  #: seconds after which a loan ends by itself


class Source:
    """A member with a small database, and a client of it."""

    def __init__(self, member, client, connection):
        self.directory, self.address = member.data_dir, member.address
        self.client, self._connection = client, connection
        connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, v)")

    def read(self, name=CHECKPOINT):
        self.client.read_file(self.address, name, 0, 1, bytes)

    def write(self, mebibytes):
        """Write so much log while somebody keeps reading; wait until the base has it."""
        for _ in range(mebibytes):
            self._connection.execute("REPLACE INTO t VALUES (1, randomblob(?))", [MIB])
            self.read()
        base = Base(self.directory)
        wait_until(lambda: self.read() or base.checkpoint.index == self._segments()[-1].last, 60)

    def wait_for_step(self):
        """Wait until the member has decided again what to cut: each step notes the last commit."""
        note = self.directory / "base" / "committed"
        for _ in range(3):
            note.unlink()
            wait_until(note.exists, 30)

    @property
    def first_entry(self):
        return self._segments()[0].first

    def _segments(self):
        return closed_segments(self.directory)


@pytest.fixture
def source():
    with (
        LocalCluster(1, kept_log=MIB, kept_history=0) as cluster,
        Client(cluster.addresses) as client,
        closing(connect(cluster.addresses, "app", autocommit=True)) as connection,
    ):
        yield Source(cluster.members[0], client, connection)


def test_log_lease_outlasts_other_leases_and_is_released_on_an_exception(source):
    with suppress(ZeroDivisionError), log_lease(source.client, source.address):
        source.write(SEGMENT)
        with log_lease(source.client, source.address):
            pass
        source.read(DONE)  # as an older client ends
        source.wait_for_step()
        assert source.first_entry == 1
        raise ZeroDivisionError
    wait_until(lambda: source.first_entry > 1, EXPIRY / 2)


def test_older_client_gets_a_log_lease_implicitly_when_it_reads_files(source):
    source.read()
    source.write(SEGMENT)
    with log_lease(source.client, source.address):
        pass
    source.wait_for_step()
    assert source.first_entry == 1
    source.read(DONE)
    wait_until(lambda: source.first_entry > 1, EXPIRY / 2)


def test_lease_that_is_never_released_retains_a_bounded_amount_of_log(source):
    source.write(LEASE_FACTOR + 2 * SEGMENT)
    source.wait_for_step()
    size = sum(each.weight for each in closed_segments(source.directory))
    assert LEASE_FACTOR * MIB <= size <= (LEASE_FACTOR + SEGMENT) * MIB


@pytest.mark.parametrize(
    ("min_free", "saved", "held"),
    [(0, 5, 3), (0, 4, 2), (2**60, 5, None)],
    ids=["room", "the base lags", "full disk"],
)
def test_log_retention_limit_depends_on_database_size_and_free_disk_space(
    tmp_path, monkeypatch, min_free, saved, held
):
    (tmp_path / "base").mkdir()
    (tmp_path / "base" / "mark").write_bytes(CheckpointRecord(saved, 1, saved).to_json())
    sizes = {Segment.name_of(entry, entry): 100 * MIB for entry in range(1, 6)}
    for name, size in {**sizes, "base/0": 250 * MIB}.items():
        with (tmp_path / name).open("wb") as file:
            file.truncate(size)
    monkeypatch.setattr(libdqlite, "has_leases", lambda: True)
    monkeypatch.setattr(libdqlite, "retained_index", lambda: None)
    address = "127.0.0.1:9001"
    settings = Settings(address, address, str(tmp_path), None, 1, kept_log=MIB, min_free=min_free)
    assert Checkpointer(settings, threading.Event())._held() == held
