"""The records of which members support chunked transactions are stored, and the newest wins."""

from __future__ import annotations

import pytest

from dqlite_node.cluster.chunk_support import MAX_RECORDS, ChunkSupport
from dqlite_node.data.directory.file_names import CHUNK_SUPPORT_FILE


def test_merging_an_older_record_does_not_undo_a_newer_one(tmp_path):
    witness, absent = ChunkSupport(tmp_path), ChunkSupport(tmp_path)
    for is_supported in (False, True, False, True):
        witness.observe(7, is_supported=is_supported)
        witness.merge(absent.records)
        absent.merge({str(member): each for member, each in witness.records.items()})
        assert witness.known == absent.known == {7: is_supported}


def test_record_limit_never_evicts_current_members(tmp_path):
    support = ChunkSupport(tmp_path)
    support.merge(dict.fromkeys(range(1, 2 * MAX_RECORDS), 1))
    support.store({1})
    known = ChunkSupport(tmp_path).known
    assert (len(known), known[1]) == (MAX_RECORDS, True)


@pytest.mark.parametrize("content", [b"", b"\xff\0", b"[1]", b"{a: 1, 2: b, -1: 1}", b"{"])
def test_a_damaged_file_counts_as_empty(tmp_path, content):
    (tmp_path / CHUNK_SUPPORT_FILE).write_bytes(content)
    assert ChunkSupport(tmp_path).known == {}
