"""The checkpoint record names all databases, so a member must not read it again and again."""

from __future__ import annotations

from pathlib import Path

from dqlite_node.data.base.checkpoint_record import CheckpointRecord
from dqlite_node.data.checkpoint.apply import Base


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
