"""Replaces a member's data with a copy of another member's, while libdqlite is not running.

The copy is complete, and on disk, in the folder `next` before anything of the old data is removed.
What follows is repeated at each start until it is done.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from itertools import chain
from pathlib import Path

from dqlite_dbapi.util.durable import clear_flag, sync, sync_tree, write_file
from dqlite_dbapi.wire.log import Entry, read_entries
from dqlite_node.binding.libdqlite import checksum
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.directory.contents import link_to_quarantine, log_files
from dqlite_node.data.directory.file_errors import damaged, read_whole
from dqlite_node.data.directory.file_names import BASE, HISTORY, METADATA_FILES, NEXT, OLD_DATA_FILE
from dqlite_node.data.directory.foreign_files import check_not_foreign, is_foreign, remove_own
from dqlite_node.data.log.repair import repair_log
from dqlite_node.data.log.segments import (
    METADATA,
    Metadata,
    closed_segments,
    intact,
    open_segments,
    read_metadata,
    read_segment,
    write_segment,
)
from dqlite_node.errors import NodeStartError


def install_copy(
    directory: Path,
    copy: Path,
    committed: int,
    *,
    is_damaged: bool = False,
    keeps_old: bool = False,
) -> bool:
    """Replace the member's data with the folder `copy`. Return False if its own log goes further.

    `committed`: the last entry that the copied member knew to be committed.
    Others may count on each entry that this member has: without them it must not continue.
    `is_damaged`: its data is of no use, so one that has more adds its later entries to the copy.
    `keeps_old`: the old data is quarantined, not deleted.
    """
    saved = _checkpoint_index(directory)
    if is_damaged:  # libdqlite has not read this log yet
        repair_log(directory, saved, 0)

    reached = min(committed, Base(copy).last_entry)
    has_more = Base(directory).last_entry_after(saved) > reached
    if has_more and not (is_damaged and _keep_later_entries(directory, copy, reached)):
        return False

    for path in open_segments(copy):  # their entries' indexes are unknown
        path.unlink()
    (copy / OLD_DATA_FILE).touch()
    sync_tree(copy)

    check_not_foreign(directory / NEXT)
    if keeps_old:
        link_to_quarantine(directory)
    # After this rename, the next start completes an interrupted installation.
    copy.rename(directory / NEXT)
    finish_install(directory)
    return True


def _checkpoint_index(directory: Path) -> int:
    """Return the checkpoint's index; if its record is damaged, the entry before the log begins."""
    try:
        return Base(directory).checkpoint.index
    except NodeStartError:
        if not (closed := closed_segments(directory)):
            raise
        return closed[0].first - 1


def _keep_later_entries(directory: Path, copy: Path, reached: int) -> bool:
    """Append the member's later entries to the copy's log if needed.

    `reached`: the last entry of the copy that is known to be committed. Up to there the copy's log
    counts: the member's own may be damaged, or have other entries under the same numbers.
    Returns False if there is a gap between the two logs.
    """
    saved = _checkpoint_index(directory)
    if reached > saved and _term(directory, reached) != _term(copy, reached):
        return True  # what follows an entry that another leader has replaced is never committed

    closed = closed_segments(directory)
    if (closed[0].first if closed else saved + 1) > reached + 1:
        return False

    for segment in (each for each in closed_segments(copy) if each.last > reached):
        committed = [each for each in read_segment(segment) if each.index <= reached]
        segment.path.unlink()
        write_segment(copy, committed)

    for entries in _segments(directory, reached + 1):
        write_segment(copy, [each for each in entries if each.index > reached])
    Base(copy).note_committed(max(reached, saved))
    return True


def _segments(directory: Path, index: int) -> Iterator[Iterator[Entry]]:
    """Yield the entries of each closed segment that reaches `index`, and of the open ones."""
    closed = closed_segments(directory)
    yield from (read_segment(each) for each in closed if each.last >= index)
    first = (closed[-1].last if closed else Base(directory).checkpoint.index) + 1
    for content in map(read_whole, open_segments(directory)):
        yield read_entries(content, first, checksum)
        first += intact(content)[1]


def _term(directory: Path, index: int) -> int:
    """Return the term of an entry that the log has, or that is the last one in the base."""
    if _checkpoint_index(directory) == index:
        return Base(directory).checkpoint.term
    for entry in chain.from_iterable(_segments(directory, index)):
        if entry.index == index:
            return entry.term
    raise damaged(directory, f"no file of its log has the entry {index}")


def is_unfinished(directory: Path) -> bool:
    """Whether the installation of a copy was interrupted."""
    return (directory / NEXT).exists() and not is_foreign(directory / NEXT)


def finish_install(directory: Path) -> None:
    """Complete the installation of a copy, if one has begun."""
    if not is_unfinished(directory):
        return

    new = directory / NEXT
    if (new / OLD_DATA_FILE).exists():
        sync(directory)  # for the name `next`, even if the member was killed after the renaming
        segments = closed_segments(new)
        terms = [entry.term for segment in segments[-1:] for entry in read_segment(segment)]
        _raise_term(directory, max([Base(new).checkpoint.term, *terms]))

        for name in (BASE, HISTORY):
            remove_own(directory / name)
        for path in log_files(directory):
            path.unlink()
        sync(directory)
        clear_flag(new / OLD_DATA_FILE)

    for path in new.iterdir():
        if path.is_dir():  # a member that runs on after an error has begun another one
            shutil.rmtree(directory / path.name, ignore_errors=True)
        path.rename(directory / path.name)
    sync(directory)
    new.rmdir()
    sync(directory)


def _raise_term(directory: Path, term: int) -> None:
    """Raise the member's term to at least `term`. It cannot have voted in a term new to it."""
    known = read_metadata(directory).values()
    _, version, own, _ = max(known, key=lambda each: each.version, default=Metadata())
    if own < term:
        # libdqlite writes the versions to the two files in turn, beginning with the first.
        write_file(directory / METADATA_FILES[version % 2], METADATA.pack(1, version + 1, term, 0))
