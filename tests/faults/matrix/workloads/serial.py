"""Concurrent transactions that collide on purpose, beside ordinary ones, migrations and locks.

The variable `KEYS` is one of `KEY_MODES`: see tests/faults/README.md.
"""

from __future__ import annotations

import itertools
import os
import random
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, nullcontext, suppress
from functools import partial
from typing import Any

from dqlite_dbapi import Connection, Error, NotSupportedError, OperationalError, run_transaction
from dqlite_dbapi.core.transaction import is_already_open
from tests.faults.matrix.checkers import Findings, invariants
from tests.faults.matrix.checkers.serial_order import (
    REFUSED,
    Attempt,
    Step,
    answer,
    check_serial_order,
)
from tests.faults.matrix.history import FAIL, Operation
from tests.faults.matrix.workloads.base import Verdict
from tests.faults.matrix.workloads.bulk import BesideBulkWorkload
from tests.faults.matrix.workloads.clients import PATIENCE, Target
from tests.faults.matrix.workloads.dependent import KINDS, Dependent
from tests.faults.matrix.workloads.replays import ReplayCounter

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
#: The rows that have to be those of SQLite in the end.
TABLES = (
    *("clock", "owner", "account", "parent", "child", "audit", "luck", "tally", "note"),
    *("words", "places WHERE n IS NOT NULL", "sqlite_sequence WHERE name = 'parent'"),
)
#: How transactions begin without `run_transaction`; a plain BEGIN follows the connection's option.
BEGINS = ("BEGIN",) * 10 + ("BEGIN IMMEDIATE", "BEGIN DEFERRED")
SHORT_TIMEOUT = 0.2  #: the `busy_timeout` of some clients, in seconds
PHASE = 20  #: operations for which all clients do the same kind of work, so that they collide
KEY_MODES = ("ordered", "unordered", "mixed", "own")
#: Runs the statements of a transaction.
Job = Callable[[Connection[Any], Attempt, random.Random], None]


class Work:
    """Random statements in one transaction, which are recorded with their answers."""

    def __init__(self, connection: Connection[Any], attempt: Attempt, chance: random.Random):
        self._cursor, self._attempt, self._chance = connection.cursor(), attempt, chance
        self._has_ordered_keys = connection.options.ordered_keys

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
        """Store the place in the order of commits. All that do so depend on each other."""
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
        """Have SQLite store the keys and values that the member has chosen in the last step.

        Keys may have gaps. If they are ordered, no earlier commit may have a higher one.
        """
        marks = ", ".join("?" * len(rows[0]))
        self._attempt.steps[-1] = Step(f"INSERT INTO {table} VALUES ({marks})", rows, len(rows))
        if self._has_ordered_keys:
            higher = Step(f"SELECT id FROM {table} WHERE id > ?", [rows[-1][:1]], [])
            self._attempt.steps.append(higher)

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


class OwnKeysWork(Work):
    """The program chooses all keys and times, so nothing starts turns."""

    def _key(self) -> int:
        return self._chance.getrandbits(48)

    def _add_parent(self) -> None:
        key = self._key()
        name = self._chance.randrange(NAMES)
        if self.do("INSERT INTO parent VALUES (?, ?, ?)", key, name, self._word()) == 1:
            self.do("INSERT INTO child VALUES (?, ?, 1) RETURNING *", self._key(), key)

    def _add_child(self) -> None:
        name = self._chance.randrange(NAMES)
        for (key,) in self.do("SELECT id FROM parent WHERE name = ?", name):
            self.do("INSERT OR REPLACE INTO child VALUES (?, ?, 2)", self._key(), key)

    def _draw(self) -> None:
        self.do("INSERT INTO luck VALUES (?, 0, ?, 0)", self._key(), self._word())

    def _add_note(self) -> None:
        self.do("INSERT INTO note VALUES (?, ?)", self._key(), self._word())


def with_place(action: Callable[[Work], object], kind: type[Work] = Work) -> Job:
    """Return a job that SQLite will repeat."""

    def job(connection: Connection[Any], attempt: Attempt, chance: random.Random) -> None:
        work = kind(connection, attempt, chance)
        action(work)
        work.take_place()

    return job


def without_place(action: Callable[[Dependent], object]) -> Job:
    """Return a job that the invariants will judge. Its name shows whether it has committed."""

    def job(connection: Connection[Any], attempt: Attempt, chance: random.Random) -> None:
        connection.execute("INSERT INTO places VALUES (?, NULL)", (attempt.name,))
        action(Dependent(connection, chance, ordered_keys=connection.options.ordered_keys))

    return job


@contextmanager
def holding_write_lock(connection: Connection[Any]) -> Iterator[None]:
    """Hold the write lock during the block, if it can be had."""
    with suppress(OperationalError):
        connection.execute("BEGIN IMMEDIATE")
    try:
        yield
    finally:
        with suppress(OperationalError):
            connection.rollback()


class SerialWorkload(BesideBulkWorkload):
    """Answers and rows are those of transactions that run one by one, in the order of commits."""

    name = "serial"
    schema = SCHEMA + invariants.SCHEMA
    _busy_timeouts = itertools.cycle((5.0, 5.0, 5.0, SHORT_TIMEOUT))

    def __init__(self, target: Target, **options: Any) -> None:
        super().__init__(target, **options)
        self._keys = os.environ.get("KEYS", "ordered")
        if self._keys not in KEY_MODES:
            raise ValueError(f"KEYS is {self._keys!r}; it must be one of {', '.join(KEY_MODES)}")
        self._work = OwnKeysWork if self._keys == "own" else Work
        self._replays = ReplayCounter(target)

        # Four in a row, so that each setting meets each of the timeouts.
        settings = {"unordered": [False], "mixed": [False] * 4 + [True] * 4}
        self._ordered_keys = itertools.cycle(settings.get(self._keys, [True]))

    def start(self) -> None:
        """Start the clients, and count their replays."""
        super().start()
        self._threads.append(self._replays.start(self.stopped))

    def check(self) -> Verdict:
        """Add the number of replayed statements, which shows how much transactions overlapped."""
        verdict = super().check()
        verdict.counts["replayed"] = self._replays.statements
        return verdict

    def make_client(self) -> Connection[Any]:
        """Connect with the option. Every fourth client soon stops waiting for rows and the lock."""
        return self.target.connect(
            begin="concurrent",
            busy_timeout=next(self._busy_timeouts),
            ordered_keys=next(self._ordered_keys),
        )

    def step(self, process: int, client: Connection[Any], chance: random.Random) -> None:
        """Run a transaction in one of the ways that programs have, or two under a named lock."""
        kind = chance.random()
        job = self._job_for(client)
        if kind < 0.01:
            self._retried(process, client, "migration", with_place(Work.migrate, self._work))
        elif kind < 0.04:
            self._under_named_lock(process, client)
        elif kind < 0.05:
            self._beside_long_writer(process, client, chance)
        elif kind < 0.11:
            self._retried(process, client, "ordinary", job, begin="immediate")
        elif kind < 0.5:
            self._retried(process, client, "run_transaction", job)
        else:
            self._once(process, client, chance.choice(BEGINS), job, commits=kind < 0.97)

    def judge(self) -> Findings:
        """Check the invariants, and repeat on SQLite all that has a place."""
        queries = [f"SELECT * FROM {table} ORDER BY 1" for table in TABLES]
        places = dict(self.stored("SELECT * FROM places"))
        stored = {query: self.stored(query) for query in queries}
        findings = check_serial_order(self.history.operations, SCHEMA, places, stored)
        findings.anomalies.extend(invariants.check_invariants(self.stored))
        return findings

    def is_excused(self, error: BaseException) -> bool:
        """No fault makes SQLite reject a statement."""
        return isinstance(error, OperationalError) and error.code != 1

    def _job_for(self, client: Connection[Any]) -> Job:
        """Return the job of the present phase. SQLite repeats those of every other phase."""
        phase = len(self.history) // PHASE
        if phase % 2 == 0 or self._keys == "own":
            return with_place(Work.mix, self._work)

        kind = KINDS[phase // 2 % len(KINDS)]
        is_beside_ordered = self._keys == "mixed" and not client.options.ordered_keys
        if is_beside_ordered and kind in (Dependent.pay, Dependent.number):
            kind = Dependent.revise  # ordered clients update no shared row for those two
        return without_place(kind)

    def _run(self, process: int, attempts: list[Attempt], job: Job, client: Any) -> Attempt:
        attempts.append(Attempt(f"{process}-{self.next_number(process)}", []))
        job(client, attempts[-1], self.randoms[process])
        return attempts[-1]

    def _retried(
        self, process: int, client: Any, name: str, job: Job, **options: Any
    ) -> Attempt | None:
        """Return the attempt that has committed; None after an error."""
        attempts: list[Attempt] = []
        function = partial(self._run, process, attempts, job)
        run = partial(run_transaction, client, function, deadline=PATIENCE, **options)
        return self.attempt(process, name, attempts, run)

    def _once(
        self, process: int, client: Connection[Any], begin: str, job: Job, *, commits: bool
    ) -> None:
        attempts: list[Attempt] = []
        started = time.monotonic()

        def run() -> None:
            try:
                client.execute(begin)
                self._run(process, attempts, job, client)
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

    def _beside_long_writer(self, process: int, writer: Any, chance: random.Random) -> None:
        """Let `writer` hold the lock until a program's COMMIT or ROLLBACK TO fails; it goes on."""
        locked = partial(holding_write_lock, writer)
        options = {"begin": "concurrent", "autocommit": False, "busy_timeout": SHORT_TIMEOUT}

        def run(attempts: list[Attempt], midway: Any, at_commit: Any) -> None:
            job = without_place(partial(Dependent.transfer, midway=midway))
            try:
                self._run(process, attempts, job, program)
            except Error:
                program.rollback()
                raise
            try:
                with at_commit():
                    program.commit()
            except Error as error:  # without a rollback: the next transaction, or another commit
                if error.is_ambiguous or chance.random() < 0.7:
                    raise
                program.commit()

        with closing(self.target.connect(**options)) as program:
            for blocks in (chance.sample((locked, nullcontext), 2), (nullcontext, nullcontext)):
                attempts: list[Attempt] = []
                self.attempt(process, "no rollback", attempts, partial(run, attempts, *blocks))

    def _under_named_lock(self, process: int, client: Connection[Any]) -> None:
        """Write a name in one transaction, and read it in the next: it must be the same."""
        mine = f"{process}-{self.next_number(process)}"
        write = partial(Work.do, sql=f"UPDATE owner SET name = '{mine}'")
        read = partial(Work.do, sql="SELECT name FROM owner")
        try:
            with client.lock("owner", timeout=1.0):
                first = self._retried(process, client, "named lock", with_place(write))
                second = first and self._retried(process, client, "named lock", with_place(read))
        except NotSupportedError:  # another program's member leads
            return
        if second and second.steps[0].answer != [(mine,)]:
            self.surprises.append(f"{mine} held the lock, and read {second.steps[0].answer}")
