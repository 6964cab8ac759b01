"""A checkpoint leaves room on the disk for the writes of commits."""

from __future__ import annotations

import errno
import os
from unittest.mock import Mock

import pytest

from dqlite_dbapi.wire.log import PAGE
from dqlite_node.binding.libdqlite import write_back
from dqlite_node.data.base import database_file
from dqlite_node.data.base.database_file import MAX_QUEUED_WRITES, DatabaseFile


@pytest.mark.parametrize(("distance", "waits"), [(1, 0), (2, 5)], ids=["adjacent", "scattered"])
def test_only_scattered_pages_are_written_back_early(tmp_path, monkeypatch, distance, waits):
    counted = Mock(wraps=write_back)
    monkeypatch.setattr(database_file, "write_back", counted)
    numbers = range(1, 5 * MAX_QUEUED_WRITES * distance + 1, distance)

    with DatabaseFile(tmp_path / "0") as file:
        file.write_pages(numbers, dict.fromkeys(numbers, memoryview(b"x" * PAGE)))

    assert counted.call_count == waits
    assert (tmp_path / "0").read_bytes().count(b"x") == len(numbers) * PAGE


def test_a_failed_write_back_raises():
    with pytest.raises(OSError, match=os.strerror(errno.EBADF)):
        write_back(-1)
