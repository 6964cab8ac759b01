"""A damaged member takes the base of a copy, and keeps what only its own log has."""

from __future__ import annotations

import struct

import pytest

from dqlite_dbapi.wire.log import Segment, checksum
from dqlite_node.data.base.checkpoint_record import CheckpointRecord
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.log.segments import METADATA, closed_segments, open_segments, read_segment
from dqlite_node.data.offline.install_copy import install_copy
from dqlite_node.data.resync_request import resync_for_bad_record

BARRIER = 2


def segment(terms):
    content = (1).to_bytes(8, "little")
    for term in terms:
        header, data = struct.pack("<QQB3xI", 1, term, BARRIER, 8), bytes(8)
        content += struct.pack("<II", checksum(header), checksum(data)) + header + data
    return content


def member(directory, index, first, closed, opened=()):
    """Make a directory whose log begins at `first`, and has entries of these terms."""
    (directory / "base").mkdir(parents=True)
    (directory / "base" / "mark").write_bytes(CheckpointRecord(index, 1, index).to_json())
    (directory / Segment.name_of(first, first + len(closed) - 1)).write_bytes(segment(closed))
    (directory / "open-1").write_bytes(segment(opened) + bytes(100))
    return directory


def terms(directory):
    assert not open_segments(directory)
    segments = closed_segments(directory)
    return {entry.index: entry.term for each in segments for entry in read_segment(each)}


@pytest.fixture
def own(tmp_path):
    """Entries 3 to 8, the base at 4; it has voted for member 7 in term 3."""
    directory = member(tmp_path / "own", 4, 3, [1, 1, 1], [2, 2, 2])
    (directory / "metadata1").write_bytes(METADATA.pack(1, 1, 3, 7))
    yield directory
    assert [each.read_bytes() for each in directory.glob("metadata?")] == [
        METADATA.pack(1, 1, 3, 7)
    ]


@pytest.mark.parametrize("index", [2, 5], ids=["an older base", "a newer base"])
def test_entries_that_the_copy_lacks_are_kept(own, index):
    copy = member(own / "copy", index, index + 1, [1] * (5 - index) + [2])
    assert install_copy(own, copy, 6, is_damaged=True)
    assert Base(own).checkpoint.index == index
    expected = {3: 1, 4: 1, 5: 1, 6: 2, 7: 2, 8: 2}
    assert terms(own) == {entry: term for entry, term in expected.items() if entry > index}


def test_committed_entries_are_taken_from_the_copy(own):
    """The member's own may be damaged, or differ under the same number and term."""
    copy = member(own / "copy", 2, 3, [1, 1, 1, 2, 2])
    (closed,) = closed_segments(own)
    closed.path.write_bytes(b"damage")
    assert install_copy(own, copy, 6, is_damaged=True)
    assert terms(own) == {3: 1, 4: 1, 5: 1, 6: 2, 7: 2, 8: 2}


def test_entries_that_a_later_leader_has_replaced_are_dropped(own):
    assert install_copy(own, member(own / "copy", 5, 6, [2, 3]), 7, is_damaged=True)
    assert terms(own) == {6: 2, 7: 3}


def test_an_uncommitted_entry_of_the_copy_replaces_nothing(own):
    assert install_copy(own, member(own / "copy", 5, 6, [2, 3]), 6, is_damaged=True)
    assert terms(own)[8] == 2


def test_copy_that_would_leave_a_gap_before_the_log_is_refused(own):
    assert not install_copy(own, member(own / "copy", 1, 2, [1]), 1, is_damaged=True)
    assert (Base(own).checkpoint.index, Base(own).last_entry) == (4, 8)


@pytest.mark.parametrize("index", [2, 5], ids=["an older base", "a newer base"])
def test_a_member_with_a_damaged_checkpoint_record_keeps_its_later_entries(own, index):
    (own / "base" / "mark").write_bytes(CheckpointRecord(4, 1, 4).to_json().replace(b": 4", b": 6"))
    assert "base/mark is damaged" in resync_for_bad_record(own).reason
    copy = member(own / "copy", index, index + 1, [1] * (5 - index) + [2])
    assert install_copy(own, copy, 6, is_damaged=True)
    assert (resync_for_bad_record(own), Base(own).checkpoint.index, terms(own)[8]) == (
        None,
        index,
        2,
    )


def test_damaged_checkpoint_record_without_closed_segments_starts_no_resync(own):
    (own / "base" / "mark").write_bytes(b"damage")
    closed_segments(own)[0].path.unlink()
    assert resync_for_bad_record(own) is None
