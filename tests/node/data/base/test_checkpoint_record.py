"""The checksum of `base/mark`, which earlier releases neither write nor notice."""

from __future__ import annotations

import json

import pytest

from dqlite_node.data.base.checkpoint_record import CheckpointRecord
from dqlite_node.data.base.reader import read_checkpoint
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.log.reader import LocalFiles
from dqlite_node.errors import FileDamaged

MARK = CheckpointRecord(17, 3, 19, 2, "01ab", ("app", "b\udcffcher"), 16, 1_700_000_000_000_000)


def is_refused(content):
    try:
        CheckpointRecord.from_json(content)
    except ValueError:
        return True
    return False


def test_each_flipped_bit_and_each_truncation_is_noticed():
    content = MARK.to_json()
    assert CheckpointRecord.from_json(content) == MARK
    flipped = [
        content[:at] + bytes([byte ^ 1 << bit]) + content[at + 1 :]
        for at, byte in enumerate(content)
        for bit in range(8)
    ]
    cut = [content[:at] for at in range(len(content))]
    assert [each for each in (*flipped, *cut) if not is_refused(each)] == []


def test_record_stays_readable_for_earlier_releases():
    values = json.loads(MARK.to_json())
    assert {**values, "databases": tuple(values["databases"])} == MARK.to_dict()


def test_the_checkpoint_record_of_an_earlier_release_gets_its_checksum_at_the_start(tmp_path):
    path = tmp_path / "base" / "mark"
    path.parent.mkdir()
    path.write_text(json.dumps(CheckpointRecord(5, 1, 5, databases=("app",)).to_dict()))
    mark = Base(tmp_path).checkpoint
    with Base(tmp_path).as_snapshot():
        assert path.read_bytes() == mark.to_json()


def test_missing_record_beside_database_files_is_reported_as_damage(tmp_path):
    assert read_checkpoint(LocalFiles(tmp_path)) == CheckpointRecord()
    (tmp_path / "base").mkdir()
    (tmp_path / "base" / "0").touch()
    with pytest.raises(FileDamaged, match="base/mark is damaged: it is missing"):
        read_checkpoint(LocalFiles(tmp_path))
