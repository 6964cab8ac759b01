"""Concurrent transactions that collide on purpose, beside ordinary ones, migrations and locks."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from dqlite_dbapi import Connection, Error, NotSupportedError, OperationalError, run_transaction
from dqlite_dbapi.core.transaction import is_already_open
from tests.faults.matrix.checkers import Findings
from tests.faults.matrix.checkers.serial_order import (
    REFUSED,
    Attempt,
    Step,
    answer,
    check_serial_order,
)
from tests.faults.matrix.history import FAIL, Operation
from tests.faults.matrix.workloads.base import Workload
from tests.faults.matrix.workloads.clients import PATIENCE

ACCOUNTS, NAMES, WORDS = 40, 120, 30
SCHEMA = (
    "CREATE TABLE clock (n)",
    "INSERT INTO clock VALUES (0)",
    "CREATE TABLE places (name PRIMARY KEY, n) WITHOUT ROWID",
    "CREATE TABLE owner (name)",
    "INSERT INTO owner VALUES ('')",
    "CREATE TABLE account (id INTEGER PRIMARY KEY, money CHECK (money >= 0), duty)",
    "INSERT INTO account VALUES " + ", ".join(f"({each}, 100, 1)" for each in range(ACCOUNTS)),
    "CREATE TABLE parent (id INTEGER PRIMARY KEY AUTOINCREMENT, name UNIQUE, body)",
    "CREATE TABLE child (id INTEGER PRIMARY KEY, parent REFERENCES parent ON DELETE CASCADE, v)",
    "CREATE INDEX child_parent ON child (parent)",
    "CREATE TABLE audit (id INTEGER PRIMARY KEY, parent)",
    "CREATE TABLE luck (id INTEGER PRIMARY KEY, number DEFAULT (random()), bytes,"
    " at DEFAULT (strftime('%H:%M:%f')))",
    "CREATE TABLE tally (k PRIMARY KEY, n) WITHOUT ROWID",
    "CREATE TABLE note (id INTEGER PRIMARY KEY, v)",
    "CREATE VIRTUAL TABLE words USING fts5 (body)",
    "CREATE TRIGGER added AFTER INSERT ON parent BEGIN INSERT INTO audit (parent) VALUES (new.id);"
    " INSERT INTO words (rowid, body) VALUES (new.id, new.body); END",
    "CREATE TRIGGER gone AFTER DELETE ON parent BEGIN DELETE FROM words WHERE rowid = old.id; END",
)
TABLES = (
    *("clock", "places", "owner", "account", "parent", "child", "audit", "luck", "tally", "note"),
    *("words", "sqlite_sequence"),
)
#: How transactions begin without `run_transaction`; a plain BEGIN follows the connection's option.
BEGINS = ("BEGIN",) * 10 + ("BEGIN IMMEDIATE", "BEGIN DEFERRED")


class Work:
    """Random statements in one transaction, which are recorded with their answers."""

    def __init__(self, connection: Connection[Any], attempt: Attempt, chance: random.Random):
        self._cursor, self._attempt, self._chance = connection.cursor(), attempt, chance

    def do(self, sql: str, *values: object, rows: Sequence[Sequence[object]] = ()) -> Any:
        """Run a statement, often after a pause in which others may write; its answer."""
        time.sleep(self._chance.choice((0, 0, 0.001, 0.004)))
        got = answer(self._cursor, sql, rows or [values])
        self._attempt.steps.append(Step(sql, rows or [values], got))
        return got

    def mix(self) -> None:
        """Do a few things."""
        for _ in range(self._chance.randint(1, 4)):
            self._anything()

    def take_place(self) -> None:
        """Store the place in the order of commits. No answer shows it, so it causes no conflict."""
        self.do("UPDATE clock SET n = n + 1")
        self.do("INSERT INTO places SELECT ?, n FROM clock", self._attempt.name)

    def migrate(self) -> None:
        """Change the schema under the transactions that are open."""
        self._anything()
        if self._chance.random() < 0.5:
            self.do("DROP INDEX IF EXISTS on_duty")
            self.do(f"CREATE INDEX on_duty ON account ({self._chance.choice(('duty', 'money'))})")
            return
        form = self._chance.choice(("", "", "WITHOUT ROWID"))  # which refuses rows without a key
        self.do(f"CREATE TABLE new_note (id INTEGER PRIMARY KEY, v) {form}")
        self.do("INSERT INTO new_note SELECT * FROM note")
        self.do("DROP TABLE note")
        self.do("ALTER TABLE new_note RENAME TO note")

    def _anything(self) -> None:
        actions = (
            *(self._lost_update, self._transfer, self._write_skew, self._add_parent),
            *(self._add_parent, self._remove_parent, self._add_child, self._search, self._draw),
            *(self._count, self._add_note, self._savepoint, self._savepoint),
        )
        rare = self._chance.random() < 0.02
        (self._for_update if rare else self._chance.choice(actions))()

    def _as_told(self, table: str, *rows: Sequence[object]) -> None:
        """Have SQLite store the keys and values that the member has chosen in the last step."""
        marks = ", ".join("?" * len(rows[0]))
        self._attempt.steps[-1] = Step(f"INSERT INTO {table} VALUES ({marks})", rows, len(rows))

    def _account(self) -> int:
        return self._chance.randrange(ACCOUNTS)

    def _word(self) -> str:
        return f"w{self._chance.randrange(WORDS)}"

    def _lost_update(self) -> None:
        account = self._account()
        [(money,)] = self.do("SELECT money FROM account WHERE id = ?", account)
        self.do("UPDATE account SET money = ? WHERE id = ?", money + 1, account)

    def _transfer(self) -> None:
        condition = self._chance.choice(("", "AND money > 100"))  # else the constraint decides
        take = f"UPDATE account SET money = money - 60 WHERE id = ? {condition}"
        if self.do(take, self._account()) == 1:
            give = "UPDATE account SET money = money + 60 WHERE id = ? RETURNING money * 0.5"
            self.do(give, self._account())

    def _write_skew(self) -> None:
        account = self._account()
        [(count,)] = self.do("SELECT sum(duty) FROM account WHERE id / 2 = ?", account // 2)
        self.do("UPDATE account SET duty = ? WHERE id = ?", int(count < 2), account)

    def _add_parent(self) -> None:
        name, word = self._chance.randrange(NAMES), self._word()
        if self.do("INSERT INTO parent (name, body) VALUES (?, ?)", name, word) == 1:
            key = self._cursor.lastrowid
            self._as_told("parent", (key, name, word))
            sql = "INSERT INTO child (parent, v) VALUES (?, ')'), (?, (1)) RETURNING *"
            if (rows := self.do(sql, key, key)) != REFUSED:  # which would be an anomaly
                self._as_told("child", *rows)

    def _remove_parent(self) -> None:
        self.do("DELETE FROM parent WHERE name = ?", self._chance.randrange(NAMES))

    def _add_child(self) -> None:
        forms = ("(parent, v) VALUES (?, 2)", "VALUES (NULL, ?, 2)", "(parent, v) SELECT ?, 2")
        for (key,) in self.do(
            "SELECT id FROM parent WHERE name = ?", self._chance.randrange(NAMES)
        ):
            if self.do(f"INSERT OR REPLACE INTO child {self._chance.choice(forms)}", key) == 1:
                self._as_told("child", (self._cursor.lastrowid, key, 2))

    def _search(self) -> None:
        self.do("SELECT rowid FROM words WHERE words MATCH ? ORDER BY 1", self._word())

    def _draw(self) -> None:
        sql = "INSERT INTO luck (bytes) VALUES (hex(randomblob(9))) RETURNING *"
        self._as_told("luck", *self.do(sql))

    def _count(self) -> None:
        sql = "INSERT INTO tally VALUES (?, 1) ON CONFLICT (k) DO UPDATE SET n = n + 1"
        self.do(sql, rows=[(self._account(),), (self._word(),), (0.5,)])

    def _add_note(self) -> None:
        word = self._word()
        if self.do("INSERT INTO note (v) VALUES (?)", word) == 1:
            self._as_told("note", (self._cursor.lastrowid, word))

    def _savepoint(self) -> None:
        self.do("SAVEPOINT s")
        self._anything()
        if self._chance.random() < 0.5:
            self.do("ROLLBACK TO s")
        self.do("RELEASE s")

    def _for_update(self) -> None:
        try:
            self._cursor.execute("BEGIN IMMEDIATE")
        except Error as error:
            if not is_already_open(error):
                raise
        self._lost_update()


class SerialWorkload(Workload):
    """Each answer is the one that SQLite gives if the transactions run in the order of commits."""

    name = "serial"
    schema = SCHEMA

    def make_client(self) -> Connection[Any]:
        """Connect with the option."""
        return self.target.connect(begin="concurrent")

    def step(self, process: int, client: Connection[Any], chance: random.Random) -> None:
        """Run a transaction in one of the ways that programs have, or two under a named lock."""
        kind = chance.random()
        if kind < 0.01:
            self._retried(process, client, "migration", Work.migrate)
        elif kind < 0.04:
            self._under_named_lock(process, client)
        elif kind < 0.1:
            self._retried(process, client, "ordinary", Work.mix, begin="immediate")
        elif kind < 0.5:
            self._retried(process, client, "run_transaction", Work.mix)
        else:
            self._once(process, client, chance.choice(BEGINS), commits=kind < 0.97)

    def judge(self) -> Findings:
        """Repeat everything on SQLite."""
        queries = [f"SELECT * FROM {table} ORDER BY 1" for table in TABLES]
        places = dict(self.stored("SELECT * FROM places"))
        stored = {query: self.stored(query) for query in queries}
        return check_serial_order(self.history.operations, SCHEMA, places, stored)

    def is_excused(self, error: BaseException) -> bool:
        """No fault makes SQLite reject a statement."""
        return isinstance(error, OperationalError) and error.code != 1

    def _run(
        self, process: int, attempts: list[Attempt], job: Callable[[Work], object], client: Any
    ) -> Attempt:
        attempts.append(Attempt(f"{process}-{self.next_number(process)}", []))
        work = Work(client, attempts[-1], self.randoms[process])
        job(work)
        work.take_place()
        return attempts[-1]

    def _retried(
        self, process: int, client: Any, name: str, job: Callable[[Work], object], **options: Any
    ) -> Attempt | None:
        """Return the attempt that has committed; None after an error."""
        attempts: list[Attempt] = []
        function = partial(self._run, process, attempts, job)
        run = partial(run_transaction, client, function, deadline=PATIENCE, **options)
        return self.attempt(process, name, attempts, run)

    def _once(self, process: int, client: Connection[Any], begin: str, *, commits: bool) -> None:
        attempts: list[Attempt] = []
        started = time.monotonic()

        def run() -> None:
            try:
                client.execute(begin)
                self._run(process, attempts, Work.mix, client)
                if commits:
                    client.commit()
            finally:
                client.rollback()

        if commits:
            self.attempt(process, begin, attempts, run)
            return
        try:
            run()
        except Error as error:
            self.failed(process, begin, attempts, started, error)
        else:
            ended = time.monotonic()
            self.history.record(Operation(process, begin, attempts, started, ended, FAIL))

    def _under_named_lock(self, process: int, client: Connection[Any]) -> None:
        """Write a name in one transaction, and read it in the next: it must be the same."""
        mine = f"{process}-{self.next_number(process)}"
        write = partial(Work.do, sql=f"UPDATE owner SET name = '{mine}'")
        read = partial(Work.do, sql="SELECT name FROM owner")
        try:
            with client.lock("owner", timeout=1.0):
                first = self._retried(process, client, "named lock", write)
                second = first and self._retried(process, client, "named lock", read)
        except NotSupportedError:  # another program's member leads
            return
        if second and second.steps[0].answer != [(mine,)]:
            self.surprises.append(f"{mine} held the lock, and read {second.steps[0].answer}")
