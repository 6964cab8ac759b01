"""The transactions of the workload `serial` that checkers/invariants.py judges.

Those of one kind depend on each other in one way only, which the member has to notice. So they
store no place in the order of commits: its counter would make all of them dependent.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Any

from dqlite_dbapi import Connection, Error
from tests.faults.matrix.checkers.invariants import ROWS

LAST_BALANCE = "SELECT balance FROM ledger ORDER BY id DESC LIMIT 1"


class Dependent:
    """Statements in the open transaction of a connection."""

    def __init__(
        self, connection: Connection[Any], chance: random.Random, *, ordered_keys: bool = True
    ) -> None:
        self._connection, self._chance = connection, chance
        self._has_ordered_keys = ordered_keys

    def pay(self) -> None:
        """Add a row with a running balance."""
        self._keep_order()
        amount, kind = self._chance.randint(1, 99), self._chance.random()
        insert = "INSERT INTO ledger (amount, balance)"
        if kind < 0.7:
            self._do(f"{insert} VALUES (?, ? + ({LAST_BALANCE}))", amount, amount)
        elif kind < 0.8:
            self._do(f"{insert} SELECT ?, ? + ({LAST_BALANCE})", amount, amount)
        else:
            [(balance,)] = self._do(LAST_BALANCE)
            self._do(f"{insert} VALUES (?, ?)", amount, amount + balance)

    def revise(self) -> None:
        """Change a row and add to its history, in either order if keys are ordered."""
        key = self._chance.randrange(ROWS)
        inserts_first = self._chance.random() < 0.5 and self._has_ordered_keys
        update = "UPDATE document SET version = version + 1 WHERE id = ?"
        version = "SELECT version + ? FROM document WHERE id = ?"
        if not inserts_first:
            self._do(update, key)
        self._do(f"INSERT INTO history VALUES (NULL, ?, ({version}))", key, inserts_first, key)
        if inserts_first:
            self._do(update, key)

    def number(self) -> None:
        """Insert a row, and number it by the count of those before it."""
        self._keep_order()
        key = self._do("INSERT INTO invoice (number) VALUES (NULL)").lastrowid
        [(count,)] = self._do("SELECT count(*) FROM invoice WHERE id < ?", key)
        self._do("UPDATE invoice SET number = ? WHERE id = ?", count, key)

    def beat(self) -> None:
        """Set a row to the current time. A replay may advance one that no answer has shown."""
        returning = self._chance.choice(("", "RETURNING at"))
        self._do(
            "UPDATE heartbeat SET steps_back = steps_back + (julianday() < at), at = julianday()"
            f" WHERE id = ? {returning}",
            self._chance.randrange(ROWS),
        )

    def transfer(self, midway: Callable[[], AbstractContextManager[Any]] = nullcontext) -> None:
        """Move money in a savepoint, and skip that after any error. Two of these can deadlock."""
        source, target = self._chance.sample(range(ROWS), 2)
        self._do("SAVEPOINT item")
        self._do("UPDATE wallet SET money = money - 1 WHERE id = ?", source)
        with midway():
            try:
                self._do("UPDATE wallet SET money = money + 1 WHERE id = ?", target)
                self._do("RELEASE item")
            except Error:
                with suppress(Error):
                    self._do("ROLLBACK TO item")

    def _keep_order(self) -> None:
        """Without ordered keys, update a shared row first, as the manual advises."""
        if not self._has_ordered_keys:
            self._do("UPDATE wallet SET money = money WHERE id = 0")

    def _do(self, sql: str, *values: object) -> Any:
        cursor = self._connection.execute(sql, values)
        time.sleep(self._chance.choice((0, 0.001, 0.004)))  # in which others may write
        return cursor


KINDS = (Dependent.pay, Dependent.revise, Dependent.number, Dependent.beat, Dependent.transfer)
