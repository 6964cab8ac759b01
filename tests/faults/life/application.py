"""Writes to the cluster and to the model, each transaction exactly once."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import Any

from dqlite_dbapi import Client, Connection, Error, connect
from dqlite_dbapi.snapshot import restore
from tests.faults.life.model import Model, Statement, run
from tests.faults.matrix.rig import PATIENCE, Rig

NAMES, TICKS = ("a", "b", "c"), "ticks"
LEDGER = "ledger"  #: the database in which disks lose writes
KEYS = 120  #: rows in a table, at most
_FULL = 13  #: SQLITE_FULL
#: How often each method of `Application` is the work of a step.
WORK = {"small": 5, "large": 6, "update": 3, "delete": 2, "ddl": 4, "vacuum": 2, "rollback": 1,
        "drop": 1, "recreate": 1, "reload": 1}  # fmt: skip


def patiently[T](attempt: Callable[[], T]) -> T:
    """Repeat a call while it fails in a way that faults explain."""
    give_up = time.monotonic() + 2 * PATIENCE
    while True:
        try:
            return attempt()
        except Error as error:
            if not is_transient(error) or time.monotonic() > give_up:
                raise
            time.sleep(0.1)


def is_transient(error: Error) -> bool:
    """Whether a lost connection, a lost leader or a full disk explains an error."""
    return error.is_retryable or error.is_ambiguous or error.is_disconnect or error.code == _FULL


def _count_commits(connection: Any) -> int:
    """Each transaction counts itself, which tells the outcome of a COMMIT without an answer."""
    connection.execute("CREATE TABLE IF NOT EXISTS commits (n INTEGER PRIMARY KEY)")
    return connection.execute("SELECT count(*) FROM commits").fetchall()[0][0]


class Application:
    """Has one connection to each database, for as long as it lives; one thread may use each."""

    def __init__(self, rig: Rig, model: Model) -> None:
        self._rig, self._model = rig, model
        self._connections: dict[str, Connection] = {}

    def connection(self, name: str) -> Connection:
        """Return the connection to a database."""
        if name not in self._connections:
            options = {"autocommit": True, **self._rig.options}
            self._connections[name] = connect(self._rig.addresses, name, **options)
        return self._connections[name]

    def close(self) -> None:
        """Close the connections."""
        while self._connections:
            self._connections.popitem()[1].close()

    def commit(self, name: str, *statements: Statement) -> None:
        """Apply a transaction; AssertionError if one was lost, or applied in spite of its error."""
        model, may_be_applied = self._model.databases[name], False
        before = _count_commits(model)
        statements = (*statements, "INSERT INTO commits VALUES (NULL)")

        def attempt() -> None:
            nonlocal may_be_applied
            connection = self.connection(name)
            try:
                connection.execute("BEGIN IMMEDIATE")
                found = _count_commits(connection)
                assert 0 <= found - before <= may_be_applied, (
                    f"{name}: {found}, not {before} commits"
                )
                run(connection, statements if found == before else ())
                connection.execute("COMMIT")
            except Error as error:
                may_be_applied |= error.is_ambiguous
                with suppress(Error):
                    connection.rollback()
                raise

        patiently(attempt)
        run(model, ["BEGIN", *statements, "COMMIT"])

    def lock(self) -> None:
        """Take a named lock, which adds entries without pages to the log."""
        with suppress(Error), self.connection(TICKS).lock("job", timeout=1):
            pass

    def fill_log(self) -> None:
        """Write to a database that the model lacks, so that earlier commits reach the files."""
        statements = (
            "CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, v)",
            "REPLACE INTO t VALUES (1, randomblob(400000))",
        )
        patiently(lambda: run(self.connection("filler"), statements))

    def _table(self, name: str, chance: Random) -> str:
        if not self._model.tables(name):  # the same name and schema version, but other columns
            column = f"b{chance.getrandbits(32)}"
            self.commit(name, f"CREATE TABLE t0 (id INTEGER PRIMARY KEY, {column}, k, v)")
        return chance.choice(self._model.tables(name))

    def _rows(self, name: str, chance: Random, count: int, size: int) -> Statement:
        keys = chance.sample(range(KEYS), count)
        rows = [(key, chance.getrandbits(30), chance.randbytes(size)) for key in keys]
        return f"REPLACE INTO {self._table(name, chance)} (id, k, v) VALUES (?, ?, ?)", rows

    def small(self, name: str, chance: Random) -> None:
        """Write two rows."""
        self.commit(name, self._rows(name, chance, 2, 300))

    def large(self, name: str, chance: Random) -> None:
        """Write enough for a transaction in parts."""
        count, size = chance.randint(KEYS // 2, KEYS), chance.choice([1500, 5000])
        self.commit(name, self._rows(name, chance, count, size))

    def update(self, name: str, chance: Random) -> None:
        """Change all rows of a table."""
        self.commit(name, f"UPDATE {self._table(name, chance)} SET k = k + id, v = substr(v, 2)")

    def delete(self, name: str, chance: Random) -> None:
        """Delete some rows of a table, or all."""
        table = self._table(name, chance)
        self.commit(name, f"DELETE FROM {table} WHERE id % 7 <= {chance.randrange(7)}")

    def ddl(self, name: str, chance: Random) -> None:
        """Change the schema."""
        table, new = self._table(name, chance), chance.getrandbits(32)
        drop = [f"DROP TABLE {table}"]
        copy = [
            f"CREATE TABLE t{new} (id INTEGER PRIMARY KEY, k, v)",
            f"INSERT INTO t{new} SELECT id, k, v FROM {table}",
        ]
        choices = [
            [f"CREATE INDEX i{new} ON {table} (k, substr(v, 1, 200))"],
            [f"ALTER TABLE {table} ADD COLUMN c{new} DEFAULT {new}"],
            copy + drop,
            copy if len(self._model.tables(name)) == 1 else drop,
        ]
        self.commit(name, *chance.choice(choices))

    def vacuum(self, name: str, chance: Random) -> None:
        """Rewrite the file, which may shrink."""
        self._table(name, chance)
        patiently(lambda: self.connection(name).execute("VACUUM"))

    def rollback(self, name: str, chance: Random) -> None:
        """Take back most of a large transaction."""
        undone, kept = self._rows(name, chance, KEYS, 5000), self._rows(name, chance, 5, 300)
        self.commit(name, "SAVEPOINT s", undone, "ROLLBACK TO s", kept)

    def drop(self, name: str, _chance: Random) -> None:
        """Remove the database."""
        with Client(self._rig.addresses, timeout=5.0, **self._rig.options) as client:
            patiently(lambda: client.drop_database(name, missing_ok=True))
        self._model.drop(name)

    def recreate(self, name: str, chance: Random) -> None:
        """Give the name to a new database."""
        self.drop(name, chance)
        self.large(name, chance)

    def reload(self, name: str, chance: Random) -> None:
        """Load a backup over the database."""
        self._table(name, chance)
        backup = self._model.databases[name]
        patiently(lambda: restore(self.connection(name), backup, overwrite=True))
