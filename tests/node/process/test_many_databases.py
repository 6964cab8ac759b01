"""What a member does with its files for a commit does not grow with the number of databases."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from dqlite_dbapi import Client, connect
from dqlite_node import LocalCluster
from dqlite_node.data.base.checkpoint_record import CheckpointRecord
from dqlite_node.data.base.reader import read_checkpoint
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.directory.file_names import MANIFEST
from dqlite_node.data.log.reader import LocalFiles
from tests.support.launchers import running_first
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

ROUNDS = 5  #: of the checkpointer, and as many uploads
#: The journal gets a line for each round, each upload, and each use of all databases.
_RECORDER = """
import os, sys
from dqlite_dbapi.backup import checkpoint_file
from dqlite_node.archive.writer import ArchiveWriter
from dqlite_node.data.checkpoint.checkpointer import Checkpointer
journal = os.open({!r}, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
def record(event, values):
    if event in ("os.listdir", "os.scandir") and os.path.exists("%s/mark" % values[0]):
        os.write(journal, b"listing\\n")
def count(owner, name, line):
    usual = getattr(owner, name)
    def counted(*values):
        result = usual(*values)
        os.write(journal, line)
        return result
    setattr(owner, name, counted)
count(Checkpointer, "_follow", b"round\\n")
count(ArchiveWriter, "_put", b"upload\\n")
count(checkpoint_file, "_without_repeated_keys", b"parsing\\n")
sys.addaudithook(record)
"""


def checkpoint(db, directory):
    """Write until the base has files, and no closed segment is left for it."""
    db.execute("CREATE TABLE t (a)")
    while not any(directory.glob("0*-0*")):
        db.execute("INSERT INTO t VALUES (zeroblob(500000))")

    def is_done():
        last = max(int(each.name[-16:]) for each in directory.glob("0*-0*"))
        return read_checkpoint(LocalFiles(directory)).index == last

    wait_until(is_done)


@pytest.mark.parametrize("situation", ["plain", "archive", "copy under way"])
def test_commits_between_checkpoints_list_no_databases(tmp_path, situation):
    journal = tmp_path / "journal"
    options = {"launcher": running_first(_RECORDER.format(str(journal)))}
    events = {"round"}
    if situation == "archive":
        (tmp_path / "archive").mkdir()
        options |= {"archive": tmp_path / "archive", "archive_interval": 0.2}
        events.add("upload")

    with (
        LocalCluster(1, **options) as cluster,
        closing(connect(cluster.addresses, "app", autocommit=True)) as db,
        Client(cluster.addresses) as client,
    ):
        directory = cluster.members[0].data_dir
        checkpoint(db, directory)

        def activity():
            start = journal.stat().st_size

            def write():
                db.execute("INSERT INTO t VALUES (1)")
                if situation == "copy under way":  # each read renews a lease on the log
                    client.read_file(cluster.addresses[0], "base/0", 0, 1, len)
                return journal.read_text()[start:].split()

            wait_until(lambda: min(map(write().count, events)) >= ROUNDS)
            return set(write())

        activity()  # the checkpoint ends, and its new record is read
        assert {"listing", "parsing"} <= set(journal.read_text().split())  # the recorder works
        assert events in (activity() for _ in range(3))  # a scrub reads the record once, too
        assert "base/0" not in (directory / MANIFEST).read_text()


def test_checkpoint_record_is_read_whole_only_after_a_change(tmp_path):
    def bytes_read():
        return int(Path("/proc/thread-self/io").read_text().split()[1])

    base = Base(tmp_path)
    base.folder.mkdir()
    for last in ("one", "two"):  # the files have the same size, and differ at their ends
        record = CheckpointRecord(databases=(*(f"tenant{n}" for n in range(10_000)), last))
        (base.folder / "mark").write_bytes(record.to_json())
        assert base.checkpoint == record
        before = bytes_read()
        assert base.checkpoint == record
        assert bytes_read() - before < 10_000
