"""Restores random moments of a run from the archive and from the members' histories."""

from __future__ import annotations

import random
import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

from dqlite_dbapi import Error
from dqlite_node.restore.restore import restore_file, survey
from tests.faults.matrix.workloads.clients import Target

WITHOUT_TIMES = "wrote no times"  #: no moment can be restored at which another program has led


class Pasts[T]:
    """Goes back to `moments` times of day after `since` in each place, and calls `read` there."""

    def __init__(self, read: Callable[[sqlite3.Connection], T], since: float, moments: int) -> None:
        self._read, self._since, self._moments = read, since, moments
        self.states: list[tuple[str, float, T]] = []  #: place, moment and what was read
        self.failures: list[str] = []

    def restore(self, target: Target, chance: random.Random, most: int | None = None) -> None:
        """Fill `states` and `failures`; go to no further place once there are `most` states."""
        has_past = False
        for place in target.pasts:
            if most is not None and len(self.states) >= most:
                break
            try:
                self._restore_from(place, target.database, chance)
            except Error as error:
                has_past = True
                if WITHOUT_TIMES not in str(error):
                    self.failures.append(f"{place} cannot be restored: {error!r}")
        if target.pasts and not (has_past or self.states):
            self.failures.append("no archive or history has a moment of the run")

    def _restore_from(self, place: str, database: str, chance: random.Random) -> None:
        spans = [(max(first / 1e6, self._since), last / 1e6) for first, last in survey(place).spans]
        spans = [each for each in spans if each[0] < each[1]]
        for _ in range(self._moments if spans else 0):
            moment = chance.uniform(*chance.choice(spans))
            with TemporaryDirectory() as folder:
                restore_file(place, database, Path(folder, "then"), moment, check=True)
                with closing(sqlite3.connect(Path(folder, "then"))) as then:
                    self.states.append((place, moment, self._read(then)))
