"""Finds a cluster's longest stop, which retention leaves out: the clock may have been set ahead.

Each run of a script follows a stop, and may begin a generation. Reading them all would make each
run slower than the last. So only the stops that may be long are read. For the others, the distance
between two known timestamps is an upper bound, which keeps data a little longer, never shorter.
"""

from __future__ import annotations

import json

from dqlite_node.archive.generation import Generation
from dqlite_node.archive.objects import index_of
from dqlite_node.data.history.clock_jumps import Jump

SHORT = 1 / 8  #: the part of the retention period up to which a stop is only estimated


def longest_stop(generations: list[Generation], oldest: int, latest: int) -> int:
    """Return at least the length of the longest stop in the retained period, in microseconds.

    Without that stop, the period would be that between the timestamps `oldest` and `latest`.
    """
    search = _Search(generations, oldest, round((latest - oldest) * SHORT))
    if generations and oldest > 0:
        search.within(len(generations) - 1)
        search.between(0, len(generations) - 1)
    return search.longest


class _Search:
    """Goes from the newest stops to the oldest, since each may extend the retained period."""

    def __init__(self, generations: list[Generation], oldest: int, short: int) -> None:
        self.longest = 0
        self._generations = generations
        self._oldest = oldest
        self._short = short
        self._searched: set[int] = set()

    def _is_retained(self, timestamp: int) -> bool:
        return timestamp > self._oldest - self.longest

    def between(self, first: int, last: int) -> None:
        """Count the stops from the start of one generation up to the start of a later one."""
        if first == last:
            return
        begin = self._generations[first].start
        end = self._generations[last].start
        if end and not self._is_retained(end.at):
            return

        if begin and end and 0 <= end.at - begin.at <= self._short:
            self.longest = max(self.longest, end.at - begin.at)
        elif last == first + 1:
            self.within(last)  # it has the stop before its first transaction
            self.within(first)
        else:
            middle = (first + last) // 2
            self.between(middle, last)
            self.between(first, middle)

    def within(self, index: int) -> None:
        """Count the stops that a generation has recorded."""
        if index in self._searched:
            return
        self._searched.add(index)
        generation = self._generations[index]
        names = generation.names("clock")

        # A stop ends at the timestamp in its name, and begins after the previous one.
        timestamps = [0, *map(index_of, names)]
        for number in reversed(range(len(names))):
            end = timestamps[number + 1]
            if not self._is_retained(end):
                return
            length = end - timestamps[number]
            may_be_long = length > max(self._short, self.longest)
            if may_be_long and (content := generation.get_or_empty(names[number])):
                jump = Jump._make(json.loads(content))
                length = 0 if jump.is_measured else jump.at - jump.before
            self.longest = max(self.longest, length)
