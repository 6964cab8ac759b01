"""Commits that are built on each other, so that any state shows whether it is a whole prefix.

Each commit adds a link to the table `chain`, which names the link before it. Triggers do the rest
of the commit's work, so one statement is enough, and the tables that they change stay small.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Sequence
from itertools import accumulate
from typing import Any, NamedTuple

CELLS = 1000
BULK_ROWS = 100  #: from so many on, a commit has a log entry of its own
SMALL, BULK, MIGRATION, LARGE = "small", "bulk", "migration", "large"
_BALLAST = "replace(hex(zeroblob({0}.ballast / 16)), '00', printf('%16d', {0}.mark))"
SCHEMA = (
    "CREATE TABLE chain (place INTEGER PRIMARY KEY, before, mark, kind, first, count, ballast)",
    "CREATE TABLE cells (key INTEGER PRIMARY KEY, total, pad)",
    "INSERT INTO cells VALUES " + ", ".join(f"({key}, 0, '')" for key in range(CELLS)),
    "CREATE TABLE ballast (content)",
    "INSERT INTO ballast VALUES ('')",
    "CREATE TABLE migrated AS SELECT 0 AS mark",
    # The length of `pad` varies, so that pages are split and freed.
    "CREATE TRIGGER linked AFTER INSERT ON chain BEGIN"
    " UPDATE cells SET total = total + new.mark, pad = zeroblob(new.mark % 50)"
    " WHERE key >= new.first AND key < new.first + new.count;"
    f" UPDATE ballast SET content = {_BALLAST.format('new')} WHERE new.ballast > 0; END",
)
_NEWEST = "coalesce((SELECT mark FROM chain ORDER BY place DESC LIMIT 1), 0)"
_ADD = f"INSERT INTO chain VALUES (NULL, {_NEWEST}, ?, ?, ?, ?, ?)"
_IS_BALLAST_RIGHT = f"""
SELECT content = coalesce((
    SELECT {_BALLAST.format("chain")} FROM chain WHERE ballast > 0 ORDER BY place DESC LIMIT 1
), '') FROM ballast
"""


class Link(NamedTuple):
    """A commit. It adds its unique `mark` to `count` cells, and writes `ballast` bytes."""

    mark: int
    kind: str
    first: int
    count: int
    ballast: int


class State(NamedTuple):
    """The tables at one moment. `links` are in the order of commits, and so are `befores`."""

    links: list[Link]
    befores: list[int]
    totals: list[int]
    migrated: int
    is_ballast_right: bool

    @property
    def marks(self) -> list[int]:
        """The marks of the links."""
        return [link.mark for link in self.links]


def draw_kind(chance: random.Random) -> str:
    """Choose the kind of a commit; most are bulk commits."""
    return chance.choices((BULK, SMALL, MIGRATION, LARGE), (150, 45, 4, 1))[0]


def draw_link(chance: random.Random, mark: int, kind: str, largest: int) -> Link:
    """Choose the work of a commit. A large one has between a tenth and all of `largest` bytes."""
    count = chance.randint(1, 3) if kind == SMALL else chance.randint(BULK_ROWS, 2 * BULK_ROWS)
    ballast = int(largest / 10 ** chance.random()) if kind == LARGE else 0
    return Link(mark, kind, chance.randrange(CELLS - count), count, ballast)


def commit(connection: Any, link: Link) -> int | None:
    """Make one attempt on an autocommit connection; return the link's place, if that is told."""
    if link.kind != MIGRATION:
        return int(connection.execute(_ADD, link).lastrowid)
    add = _ADD.replace("?", "{!r}").format(*link)
    create = f"CREATE TABLE migrated AS SELECT {link.mark} AS mark"
    try:
        connection.executescript(f"BEGIN IMMEDIATE; {add}; DROP TABLE migrated; {create}; COMMIT")
    finally:
        connection.rollback()
    return None


def read_state(query: Callable[[str], Sequence[Any]]) -> State:
    """Read a database that has no writers. `query` returns the rows of a statement."""
    rows = query("SELECT * FROM chain ORDER BY place")
    return State(
        [Link(*row[2:]) for row in rows],
        [row[1] for row in rows],
        [total for (total,) in query("SELECT total FROM cells ORDER BY key")],
        query("SELECT mark FROM migrated")[0][0],
        bool(query(_IS_BALLAST_RIGHT)[0][0]),
    )


def flaws(state: State) -> Iterator[str]:
    """Describe how a state differs from what its links leave, if each is whole."""
    for mark, before, found in zip(state.marks, state.befores, [0, *state.marks], strict=False):
        if before != found:
            yield f"has commit {mark} after {found}, but it was built on {before}"

    steps = [0] * (CELLS + 1)
    for link in state.links:
        steps[link.first] += link.mark
        steps[link.first + link.count] -= link.mark
    if state.totals != list(accumulate(steps[:CELLS])):
        yield "has a part of a commit: the cells are not the sums of the chain"

    migrations = [0, *(link.mark for link in state.links if link.kind == MIGRATION)]
    if state.migrated != migrations[-1]:
        yield f"has the schema of commit {state.migrated} instead of {migrations[-1]}"
    if not state.is_ballast_right:
        yield "has a part of a large transaction"
