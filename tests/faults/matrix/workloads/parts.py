"""Transactions that go to the other members in many parts, and faults between these parts."""

from __future__ import annotations

import random
import time
from contextlib import closing, suppress
from typing import Any

from dqlite_dbapi import Error
from tests.faults.matrix.checkers import Findings
from tests.faults.matrix.checkers.parts import State, check_parts
from tests.faults.matrix.history import OK
from tests.faults.matrix.workloads.aimed import AimedWorkload
from tests.faults.matrix.workloads.copies import Tools
from tests.faults.matrix.workloads.pasts import Pasts
from tests.faults.matrix.workloads.sets import INSERT, SetWorkload
from tests.faults.small import SMALL_MEMORY, SMALL_PARTS

MIN_ROWS, MAX_ROWS = 30, 500  #: rows of a page each that a transaction writes
PACE = 400  #: rows a second that each large writer writes; see `large`
MOMENTS = 4  #: to which each archive and history goes back in the end
#: SQL for the content of the row `key`, which fits no other row or transaction.
CONTENT = "replace(hex(zeroblob(200)), '00', printf('%3d %6d %4d;', process, number, key))"
NEWEST = "(SELECT * FROM journal ORDER BY rowid DESC LIMIT 1)"
REWRITE = f"""
REPLACE INTO pages
WITH RECURSIVE keys (key) AS (SELECT 1 UNION ALL SELECT key + 1 FROM keys LIMIT ?)
SELECT key, {CONTENT} FROM keys, {NEWEST}
"""
#: Gives a `State`.
LOOK = f"""
SELECT (SELECT max(rowid) FROM journal), process, number, count, (SELECT count(*) FROM pages),
    (SELECT count(*) FROM pages WHERE content = {CONTENT})
FROM {NEWEST}
"""


class PartsWorkload(AimedWorkload):
    """Each transaction rewrites a whole table, so every state shows whether it is a whole one.

    Two clients do that. The others read the leader and the copies, or make small commits to the
    same database and to another one, whose entries come between the parts.
    """

    name = "parts"
    launcher, node_options, needs = SMALL_PARTS, SMALL_MEMORY, ("archive",)
    schema = (
        "CREATE TABLE pages (key INTEGER PRIMARY KEY, content)",
        "CREATE TABLE journal (process, number, count)",
        "INSERT INTO journal VALUES (-1, 0, 0)",
        *SetWorkload.schema,
    )

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._other = self.target._replace(database=f"{self.target.database}_other")
        self._times: list[float] = []  # of the day, at which transactions were acknowledged

    def setup(self) -> None:
        """Make the tables of both databases."""
        super().setup()
        SetWorkload(self._other, seed=0).setup()

    def make_client(self) -> Tools:
        """Return what a thread needs for any kind of step."""
        return Tools(self.target)

    def step(self, process: int, client: Tools, chance: random.Random) -> None:
        """Do what is the job of this client."""
        if process < 2:
            self._rewrite(process, client, chance)
            return
        (self._look if process % 2 else self._add)(process, client, chance)
        self.stopped.wait(0.02)

    def _rewrite(self, process: int, client: Tools, chance: random.Random) -> None:
        count = MAX_ROWS if self.is_wanted.is_set() else chance.randint(MIN_ROWS, MAX_ROWS)
        entry, begun = [process, self.next_number(process), count], []

        def write(connection: Any) -> bool:
            connection.execute("INSERT INTO journal VALUES (?, ?, ?)", entry)
            connection.execute("DELETE FROM pages WHERE key > ?", [count])
            connection.execute(REWRITE, [count])
            begun.append(self.commits())
            return True

        def once() -> bool:
            """Without a token, so that the error of the COMMIT itself has to be true."""
            with closing(self.target.connect(autocommit=False)) as connection:
                write(connection)
                connection.commit()
                return True

        is_done = self.attempt(
            process, "write", entry, once if process else lambda: client.write(write)
        )
        self.has_ended(begun, bool(is_done))
        if is_done:
            self._times.append(time.time())
        if chance.random() < 0.1:  # cuts the file
            self.attempt(process, "vacuum", None, lambda: client.connected().write("VACUUM"))
        self.is_wanted.wait(count / PACE)

    def _add(self, process: int, client: Tools, chance: random.Random) -> None:
        row = [process, self.next_number(process)]

        def add_to_other() -> None:
            with closing(self._other.connect()) as connection:
                connection.execute(INSERT, row)

        def add() -> None:
            client.write(lambda connection: connection.execute(INSERT, row))

        self.attempt(process, "add", row, chance.choice([add, add_to_other]))

    def _look(self, process: int, client: Tools, chance: random.Random) -> None:
        state: list[Any] = []
        if chance.random() < 0.25:
            self.attempt(
                process, "look", state, lambda: state.extend(*client.connected().read(LOOK))
            )
            return
        with suppress(Error):  # the member is away, or has no tables yet
            state.extend(client.look(chance.choice(self.target.addresses), LOOK) or ())
        if state:
            self.attempt(process, "look", state, lambda: None)

    def judge(self) -> Findings:
        """Compare all states that were seen, or can be restored, with the journal."""
        operations = self.history.operations
        looks = [each for each in operations if each.function == "look" and each.outcome == OK]
        states = [(f"client {each.process}", State(*each.value)) for each in looks]
        states.append(("the end", State(*self.stored(LOOK)[0])))
        since = self._times[0] if self.target.pasts else 0.0
        pasts = Pasts(lambda then: State(*then.execute(LOOK).fetchone()), since, MOMENTS)
        pasts.restore(self.target, self.randoms[0])
        states += [(f"{place} at {moment}", state) for place, moment, state in pasts.states]
        self.surprises += pasts.failures
        elements = "SELECT process, number FROM elements"
        added = self.stored(elements) + SetWorkload(self._other, seed=0).stored(elements)
        journal = self.stored("SELECT * FROM journal ORDER BY rowid")
        return check_parts(operations, journal, added, states)
