"""Finds until when an archive equals another side of a fork.

Two sides have the same past up to a transaction that both have. An earlier timestamp proves
nothing, since either side may have committed without the archive.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from dqlite_node.archive.bucket import StoreTimeout
from dqlite_node.archive.generation import Generation
from dqlite_node.archive.objects import Objects, decode_segment
from dqlite_node.binding import libdqlite
from dqlite_node.data.base.checkpoint_record import CheckpointRecord
from dqlite_node.data.log.reader import ALL, LocalFiles, LogReader
from dqlite_node.errors import FileDamaged, LogCut

#: Whether a side has the transaction with this entry and timestamp; None if it is too old to tell.
_Has = Callable[[int, int], bool | None]


class _Shared(NamedTuple):
    """The last shared transaction; `until`: the last timestamp at which the archive gives it."""

    entry: int = 0
    at: int = 0
    until: int = 0


def last_shared(
    generation: Generation, directory: Path, record: CheckpointRecord, stored: int
) -> int:
    """Return until which timestamp a member equals the archive up to a generation, or 0 if unknown.

    `record`: its last checkpoint. `stored`: a timestamp that it has archived, or 0.
    """
    log = LogReader(LocalFiles(directory), libdqlite.checksum)

    def has(entry: int, at: int) -> bool | None:
        if at in (record.at, stored):
            return True
        try:
            return [each.at for each in log.read(entry - 1, entry, 1)[1]] == [at]
        except LogCut, FileDamaged:
            return None if at < (stored or record.at) else False

    shared = _search(generation, has)
    with suppress(LogCut, FileDamaged):
        for following in log.read(shared.entry, ALL, 1)[1][:1]:
            return max(shared.at, min(shared.until, following.at - 1))
    return shared.at


def has_stamp(generation: Generation | None, stamp: int) -> bool:
    """Whether a generation, or one before it, has the transaction with this timestamp."""
    return _search(generation, lambda _, at: None if at < stamp else at == stamp).at == stamp


def _search(generation: Generation | None, has: _Has) -> _Shared:
    """Return the transaction before the first one that a side lacks.

    Its fields are 0 if that is unknown.
    """
    while generation is not None:
        names = _all_segments(generation)
        count = bisect_left(names, True, key=partial(_lacks_segment, generation, has))

        start = generation.start
        known = [(start.transaction, start.transaction_at)] if start else []
        if count:
            known += _transactions(generation, names[count - 1])
        count = bisect_left(known, True, key=lambda each: has(*each) is False)

        entry, at = known[count - 1] if count else (0, 0)
        if at and has(entry, at):
            return _Shared(entry, at, _last_before_next(generation, entry, at))
        generation = generation.previous
    return _Shared()


def _all_segments(generation: Generation) -> list[str]:
    try:
        return generation.segment_names()
    except StoreTimeout:  # the writer has a short limit, but cannot archive without this answer
        archive = Objects(generation.contents.location, generation.contents.key_file)
        return archive.segment_names(generation.number, 0, damaged=generation.damage)


def _last_before_next(generation: Generation, entry: int, at: int) -> int:
    """Return the timestamp before the transaction that follows one, or `at` if none is known."""
    if at >= generation.begun_at:  # until then, an earlier generation counts
        with suppress(FileDamaged):
            for segment in generation.segments(entry):
                for each in segment.transactions:
                    if each.entry > entry:
                        return max(at, each.at - 1)
    return at


def _lacks_segment(generation: Generation, has: _Has, name: str) -> bool:
    """Whether a side lacks a segment's first transaction. Damage can only make the result early."""
    transactions = _transactions(generation, name)
    return not transactions or has(*transactions[0]) is False


def _transactions(generation: Generation, name: str) -> list[tuple[int, int]]:
    """Return the entries and timestamps of a segment, or none if it is damaged or missing."""
    try:
        segment = decode_segment(name, generation.contents.get(name))
    except FileDamaged:
        return []
    return [(each.entry, each.at) for each in segment.transactions]
