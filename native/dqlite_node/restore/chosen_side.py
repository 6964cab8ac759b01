"""Lists the generations that an archive's name stands for.

Without a fork, these are the generations of the main line. Where an operator has kept a branch, its
generations replace what the main line has after the two sides parted.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import NamedTuple

from dqlite_node.archive.branches import Branch, branches, kept_branches, shared_until
from dqlite_node.archive.generation import Generation
from dqlite_node.archive.objects import Objects
from dqlite_node.errors import FileDamaged


class Part(NamedTuple):
    """A generation that counts only for the timestamps from `first` to `last`.

    What it has after `last` was given up. What it has before `first` is read from an older part.
    """

    generation: Generation
    first: int = 0
    last: float = math.inf


def parts(archive: Objects, kept: dict[int, Branch]) -> Iterator[Part]:
    """Yield the parts, the newest first, and read only those that are asked for.

    `kept`: see `kept_branches`.
    """
    main_line = _newest_first(archive)
    generation = next(main_line, None)
    last = math.inf
    for following in sorted(kept, reverse=True):
        branch = kept[following]
        own = list(_newest_first(archive.branch(branch.name)))
        end = own[0].end if own else 0

        # The branch's cluster has moved to the main line, which may repeat its last commits,
        # but can restore them only from its first base on.
        while generation is not None and generation.number >= following:
            yield Part(generation, min(end + 1, generation.first_at or end + 1), last)
            generation = next(main_line, None)

        since = shared_until(archive, branch, generation)
        yield from (Part(each, since + 1, last) for each in own)
        last = min(last, since)

    while generation is not None:
        yield Part(generation, 0, last)
        generation = next(main_line, None)


def main_line_parts(archive: Objects) -> Iterator[Part]:
    """Like `parts`, for the name `branch-0`: it keeps the side that was given up, to the end.

    A kept branch's cluster repeats older commits there, which count only after the fork has ended.
    """
    kept = kept_branches(archive, branches(archive))
    ends = {number: _closed_at(archive, each) for number, each in kept.items()}
    for generation in _newest_first(archive):
        earlier = (end for number, end in ends.items() if number <= generation.number)
        yield Part(generation, max(earlier, default=0))


def _closed_at(archive: Objects, branch: Branch) -> int:
    """Return when a branch's fork ended, or 0 if that is not recorded. Raises FileDamaged."""
    try:
        return int(archive.find(f"{branch.name}/closed-at") or 0)
    except FileDamaged as error:
        error.hint = (
            "it has the time when the fork ended; if you remove that object, a restore to a time"
            " shortly before that end may give the side that was kept, so check the rows"
        )
        raise


def _newest_first(archive: Objects) -> Iterator[Generation]:
    return (each for each in reversed(Generation.all(archive)) if not each.is_superseded)
