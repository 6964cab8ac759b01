"""Changes the address of a cluster's only member. The next start completes an interrupted move."""

from __future__ import annotations

from dataclasses import replace
from itertools import chain
from pathlib import Path

from dqlite_dbapi.util.durable import clear_flag, set_flag
from dqlite_dbapi.wire.log import CHANGE, read_entries
from dqlite_node.binding.libdqlite import checksum
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.directory.contents import Identity, has_data, is_joining
from dqlite_node.data.directory.file_errors import read_whole
from dqlite_node.data.directory.file_names import MOVING_FILE
from dqlite_node.data.history.store import History
from dqlite_node.data.lineage import (
    MOVED,
    Origin,
    Source,
    cluster_ids,
    last_tick,
    read_origin,
    read_successor,
)
from dqlite_node.data.log.reader import LocalFiles
from dqlite_node.data.log.segments import closed_segments, member_ids, open_segments, read_segment
from dqlite_node.data.offline.recovery import make_sole_member
from dqlite_node.settings import Settings


def is_alone(directory: Path, identity: Identity) -> bool:
    """Whether the member is the only one of its cluster, by its log.

    The list in `cluster.yaml` may lack a member that has just joined.
    Raises NodeStartError if a file that this needs is damaged.
    """
    if not has_data(directory) or is_joining(directory) or read_successor(directory, identity.id):
        return False

    record = Base(directory).checkpoint
    closed = (read_segment(each) for each in closed_segments(directory) if each.last > record.index)
    opened = (read_entries(read_whole(each), 0, checksum) for each in open_segments(directory))
    members = bytes.fromhex(record.configuration)
    for entry in chain.from_iterable(chain(closed, opened)):
        if entry.kind == CHANGE:
            members = bytes(entry.content)
    return member_ids(members) == [identity.id]


def is_moving(directory: Path) -> bool:
    """Whether a move was interrupted."""
    return (directory / MOVING_FILE).exists()


def move(settings: Settings, new: Identity) -> None:
    """Let the only member continue under another identity.

    Raises NodeError if libdqlite refuses.
    """
    directory = Path(settings.data_dir)
    set_flag(directory / MOVING_FILE)

    # A recovered or restored cluster still has to stop the members of the one that it replaces.
    origin = read_origin(directory, None)
    origin = origin or replace(Origin.begin(MOVED, 0, [], []), is_pending=False)
    # Its archive knows it by the old id.
    source = Source(cluster_ids(directory), last_tick(LocalFiles(directory)).at)
    origin = replace(origin, founder=new.id if origin.founder else 0).with_sources(source)

    make_sole_member(directory, new, 1, origin, History.of(settings))
    clear_flag(directory / MOVING_FILE)
