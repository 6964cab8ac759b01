"""Reads the log on the disk of a running member."""

from __future__ import annotations

from dqlite_node import Node
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.log.segments import read_metadata


def term_of(*members: Node) -> int:
    """Return the highest term that these members have stored. Each election raises it."""
    stored = (read_metadata(each.data_dir).values() for each in members)
    return max(file.term for files in stored for file in files if file)


def last_written(member: Node) -> int:
    """Return the last entry that a member has written, whether it is committed or not."""
    while True:
        try:
            return Base(member.data_dir).last_entry
        except FileNotFoundError:  # it has just closed a segment
            continue
