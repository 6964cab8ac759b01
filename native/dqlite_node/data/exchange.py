"""Replaces a member's data by the copy of another member's, while libdqlite does not run.

The copy is complete, and on disk, in the folder `next` before anything of the old data is removed.
What follows is repeated at each start until it is done.
"""

from __future__ import annotations

import shutil
from pathlib import Path

from dqlite_dbapi.core.durable import clear_flag, sync, sync_tree, write_file
from dqlite_node.data.base import Base
from dqlite_node.data.directory import log_files
from dqlite_node.data.log import METADATA, closed_segments, open_segments, read_segment
from dqlite_node.data.log_reader import HISTORY

_NEXT = "next"
_OLD_IS_THERE = "old-data"  #: a file in `next` until the old data is gone


def exchange(directory: Path, copy: Path, committed: int) -> bool:
    """Let a copied folder take the place of a member's data; False if the member has more.

    `committed`: the last entry that the copied member knew to be committed.
    Others may count on each entry that this member has: without them it must not go on.
    """
    if Base(directory).last_entry > min(committed, Base(copy).last_entry):
        return False
    for path in open_segments(copy):  # nothing tells which entries these have
        path.unlink()
    (copy / _OLD_IS_THERE).touch()
    sync_tree(copy)
    copy.rename(directory / _NEXT)
    finish_exchange(directory)
    return True


def finish_exchange(directory: Path) -> None:
    """Do what is left of an exchange, if there was one."""
    new = directory / _NEXT
    if not new.exists():
        return
    if (new / _OLD_IS_THERE).exists():
        sync(directory)  # for the name `next`, also if the member was killed after the renaming
        segments = closed_segments(new)
        terms = [entry.term for segment in segments[-1:] for entry in read_segment(segment)]
        _raise_term(directory, max([Base(new).mark.term, *terms]))
        for name in ("base", HISTORY):
            shutil.rmtree(directory / name, ignore_errors=True)
        for path in log_files(directory):
            path.unlink()
        sync(directory)
        clear_flag(new / _OLD_IS_THERE)
    for path in new.iterdir():
        if path.is_dir():  # a member that runs on after an error has begun another one
            shutil.rmtree(directory / path.name, ignore_errors=True)
        path.rename(directory / path.name)
    sync(directory)
    new.rmdir()
    sync(directory)


def _raise_term(directory: Path, term: int) -> None:
    """Let the member be in `term` at least. It cannot have voted there if that is new to it."""
    paths = [directory / "metadata1", directory / "metadata2"]
    known = [
        METADATA.unpack(path.read_bytes())
        for path in paths
        if path.exists() and path.stat().st_size == METADATA.size
    ]
    _, version, own, _ = max(known, key=lambda each: each[1], default=(1, 0, 0, 0))
    if own < term:
        # libdqlite writes the versions to the two files in turn, beginning with the first.
        write_file(paths[version % 2], METADATA.pack(1, version + 1, term, 0))
