"""Merges the small segments of a log at a start, since each run of a member leaves one.

Only segments before the checkpoint are merged. The result is on disk as `merged-FIRST-LAST` before
its inputs are removed, and the next start finishes what a kill has interrupted.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from dqlite_dbapi.util.durable import sync, write_file
from dqlite_dbapi.wire import log
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.directory.file_errors import read_whole
from dqlite_node.data.directory.file_names import MERGED
from dqlite_node.data.log.segments import Segment, closed_segments, intact
from dqlite_node.errors import NodeStartError

SMALL = 1 << 18  #: bytes of a segment
MAX_SMALL = 16  #: segments that are left as they are


def merge_segments(directory: Path) -> None:
    """Merge small segments, if there are many. libdqlite must not run."""
    _install_merged(directory)
    with suppress(NodeStartError, OSError):  # the start reports damage, and a full disk
        saved = Base(directory).checkpoint.index
        # The last one stays, since it tells which entries the open segments have.
        old = [each for each in closed_segments(directory)[:-1] if each.last <= saved]
        groups = [group for group in _groups(old) if len(group) > 1]
        if sum(map(len, groups)) > MAX_SMALL:
            for group in groups:
                _merge(directory, group)
    _install_merged(directory)


def _groups(segments: Sequence[Segment]) -> Iterator[list[Segment]]:
    """Yield groups of consecutive small segments. A group ends once it is no longer small."""
    group: list[Segment] = []
    size = 0
    for segment in segments:
        weight = segment.weight
        if group and (max(size, weight) >= SMALL or segment.first != group[-1].last + 1):
            yield group
            group = []
            size = 0
        group.append(segment)
        size += weight
    yield group


def _merge(directory: Path, group: Sequence[Segment]) -> None:
    head, *rest = (read_whole(each.path) for each in group)
    content = head + b"".join(each[log.VERSION_SIZE :] for each in rest)
    first = group[0].first
    last = group[-1].last
    if intact(content) == (len(content), last - first + 1):  # damage stays where it is
        write_file(directory / f"{MERGED}{log.Segment.name_of(first, last)}", content)


def _install_merged(directory: Path) -> None:
    names = [each[len(MERGED) :] for each in os.listdir(directory) if each.startswith(MERGED)]
    segments = closed_segments(directory) if names else []
    for first, last, name in log.Segments.of(names).closed:
        for segment in segments:
            if first <= segment.first and segment.last <= last:
                segment.path.unlink()
        sync(directory)
        (directory / f"{MERGED}{name}").rename(directory / name)
        sync(directory)
