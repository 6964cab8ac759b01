"""The files of libdqlite's log in a directory; `dqlite_dbapi.wire.log` has their format."""

from __future__ import annotations

import os
import struct
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import NamedTuple

from dqlite_dbapi import NodeInfo, Role
from dqlite_dbapi.backup.log_files import Damaged, SegmentData, first_batch
from dqlite_dbapi.util.durable import write_file
from dqlite_dbapi.wire import log
from dqlite_node.binding.libdqlite import checksum
from dqlite_node.data.directory.file_errors import damaged, read_whole
from dqlite_node.data.directory.file_names import METADATA_FILES
from dqlite_node.errors import NodeStartError

#: The files `metadata1` and `metadata2` beside the log: format, version, term, vote.
METADATA = struct.Struct("<4Q")
_ROLES = {Role.STANDBY: 0, Role.VOTER: 1, Role.SPARE: 2}  #: their numbers in the log

#: Bytes of memory that an entry takes in libdqlite, even an empty one as for a named lock.
_MIN_ENTRY = 256
#: A leader writes chunk N of a transaction only after chunk N - CHUNK_WINDOW is committed.
CHUNK_WINDOW = 16


class Segment(NamedTuple):
    """A closed segment, with the indexes of its first and last entry."""

    first: int
    last: int
    path: Path

    @property
    def weight(self) -> int:
        """Bytes that it takes in memory: its size, or more if its entries are empty."""
        return max(self.path.stat().st_size, (self.last - self.first + 1) * _MIN_ENTRY)


class Metadata(NamedTuple):
    """The fields of `METADATA`. The file with the higher `version` counts."""

    disk_format: int = 1
    version: int = 0
    term: int = 0
    vote: int = 0


def read_metadata(directory: Path) -> dict[Path, Metadata]:
    """Read term and vote as libdqlite does, which ignores a file that is too short."""
    metadata = {}
    for path in map(directory.joinpath, METADATA_FILES):
        if path.exists():
            content = read_whole(path)
            if len(content) >= METADATA.size:
                metadata[path] = Metadata(*METADATA.unpack_from(content))
    return metadata


def closed_segments(directory: Path) -> list[Segment]:
    """Return the closed segments in a directory, in order."""
    closed = log.Segments.of(os.listdir(directory)).closed if directory.is_dir() else []
    return [Segment(each.first, each.last, directory / each.name) for each in closed]


def open_segments(directory: Path) -> list[Path]:
    """Return the open segments in a directory, in order."""
    names = log.Segments.of(os.listdir(directory)).opened if directory.is_dir() else []
    return [directory / name for name in names]


def read_segment(segment: Segment) -> Iterator[log.Entry]:
    """Read a closed segment. Raises NodeStartError if it is damaged."""
    first, last, path = segment
    data = SegmentData(path.name, first, last, first_batch(path.name, first), read_whole(path))
    try:
        yield from data.entries(checksum)
    except Damaged as error:
        raise damaged(path, error.reason) from None


def write_segment(directory: Path, entries: Sequence[log.Entry]) -> None:
    """Write consecutive entries as a closed segment, unless there are none."""
    if entries:
        name = log.Segment.name_of(entries[0].index, entries[-1].index)
        write_file(directory / name, log.encode_segment(entries, checksum))


def infer_committed(segments: Sequence[Segment]) -> int:
    """Return the last entry that the chunks in these segments prove committed, or 0 for none.

    Without this, a member that has lost `base/committed` would load a whole transaction at startup.
    """
    committed = 0
    assembly = log.ChunkTracker()
    with suppress(NodeStartError):  # libdqlite reports the damage, or drops the log from there
        for entry in chain.from_iterable(map(read_segment, segments)):
            with suppress(log.MissingChunks):  # the transaction began before these segments
                assembly.read(entry)
            if len(assembly.chunks) > CHUNK_WINDOW:
                committed = assembly.chunks[-1 - CHUNK_WINDOW]
    return committed


def intact(content: bytes) -> tuple[int, int]:
    """Return the size of the intact part of a segment, and the number of entries in it."""
    return log.intact(content, checksum)


def encode_members(members: Iterable[NodeInfo]) -> bytes:
    """Return a list of members as an entry of the kind CHANGE has it."""
    listed = [
        each.id.to_bytes(8, "little") + each.address.encode() + bytes([0, _ROLES[Role(each.role)]])
        for each in members
    ]
    text = b"\1" + len(listed).to_bytes(8, "little") + b"".join(listed)
    return text.ljust(-(-len(text) // 8) * 8, b"\0")


def member_ids(content: bytes) -> list[int]:
    """Return the ids in what `encode_members` gives, or none for no bytes."""
    ids = []
    at = 9  # after the version's byte, and 8 bytes for the number of members
    for _ in range(int.from_bytes(content[1:at], "little")):
        ids.append(int.from_bytes(content[at : at + 8], "little"))
        # Skip the address, the zero that ends it, and the role.
        at = content.index(b"\0", at + 8) + 2
    return ids
