"""A restore of more databases than a process may have open files."""

from __future__ import annotations

import resource
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

from dqlite_dbapi.wire.log import PAGE, Transaction
from dqlite_node.archive.objects import Start
from dqlite_node.data.base.checkpoint_record import CheckpointRecord
from dqlite_node.data.log.packed_segment import PackedSegment
from dqlite_node.restore.archive_reader import Archive

pytestmark = pytest.mark.slow

DATABASES, OPEN_FILES = 300, 64


@pytest.mark.release
def test_restore_handles_more_databases_than_the_open_file_limit(folder, tmp_path):
    with closing(sqlite3.connect(tmp_path / "model")) as model:
        model.executescript("PRAGMA journal_mode = WAL; CREATE TABLE t (a)")
    content = memoryview((tmp_path / "model").read_bytes())
    pages = {1: content[:PAGE], 2: content[PAGE:]}
    transactions = [Transaction(f"db{n}", pages, 2, n, n) for n in range(1, DATABASES + 1)]
    archive = Archive(str(folder))
    archive.begin(1, Start(1, 1, 0, 0))
    archive.put(f"000001/log/{1:016}", *PackedSegment(1, DATABASES, transactions, {}).encode())

    def restore(*words):
        return subprocess.run(
            [sys.executable, "-m", "dqlite_dbapi", "restore", folder, *words, "--at", "now"],
            preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (OPEN_FILES,) * 2),
            capture_output=True,
            text=True,
            check=False,
        )

    assert "name one database" in restore(tmp_path / "one.db").stderr
    done = restore(tmp_path / "new", "--address", "127.0.0.1:9001")
    assert done.returncode == 0, done.stderr
    base = tmp_path / "new" / "base"
    assert len(CheckpointRecord.from_json((base / "mark").read_bytes()).databases) == DATABASES
    assert all((base / str(place)).read_bytes() == content for place in range(DATABASES))
