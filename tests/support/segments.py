"""Reads the log on the disk of a running member."""

from __future__ import annotations

from dqlite_node import Node
from dqlite_node.data.checkpoint.apply import Base


def last_written(member: Node) -> int:
    """Return the last entry that a member has written, whether it is committed or not."""
    while True:
        try:
            return Base(member.data_dir).last_entry
        except FileNotFoundError:  # it has just closed a segment
            continue
