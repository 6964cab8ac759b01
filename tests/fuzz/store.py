"""Random transactions on a member and on plain SQLite, which must answer alike.

`python -m tests.fuzz.store --minutes 10 [--seed N]`, see `make fuzz`. The transactions have
savepoints, statements that fail and changes of the schema, and let their databases grow and shrink.
Between them, readers keep old versions, and members are killed or change roles.
"""

from __future__ import annotations

import argparse
import random
import sqlite3
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from dqlite_dbapi import Client, ConnectionLost, OperationalError, Role, connect
from dqlite_dbapi.snapshot import snapshot
from dqlite_node import LocalCluster
from tests.faults.replicas import different_files, replicas_agree
from tests.faults.small import SMALL
from tests.support.raw import RawClient, Refused
from tests.support.waiting import wait_until

DATABASES = ("one", "two")
PATIENCE = 120.0  #: seconds for an answer
TABLE = "CREATE TABLE IF NOT EXISTS t (a INTEGER PRIMARY KEY, k NOT NULL, b)"
LOOKS = (
    "SELECT * FROM t ORDER BY a",
    "SELECT k, a FROM t WHERE k >= 0 ORDER BY k, a",  # by the index, if there is one
    "SELECT name, sql FROM sqlite_master ORDER BY name",
    "PRAGMA user_version",
)
OTHERS = (
    "CREATE INDEX IF NOT EXISTS i ON t (k)",
    "DROP INDEX IF EXISTS i",
    "CREATE TABLE u AS SELECT * FROM t WHERE a % 3 = 0",
    "DROP TABLE u",
    "INSERT OR IGNORE INTO t SELECT * FROM u",
    "DELETE FROM t",
    "UPDATE t SET k = k",
)
#: Bytes that an INSERT writes, and how often. SQLite writes the largest out before the COMMIT.
AMOUNTS = {100: 25, 10_000: 25, 100_000: 25, 600_000: 20, 3_000_000: 5}
LARGEST = 2_500_000  #: bytes of rows from which on a database is emptied


class Different(AssertionError):
    """The member and SQLite have answered differently."""


def _text(size: object, tag: str) -> str:
    """Return SQL for a text of `size` bytes whose pages fit no other `tag`."""
    return f"substr(replace(hex(zeroblob({size} / 4 + 1)), '00', {tag} || '<.>'), 1, {size})"


def _difference(found: Any, expected: Any) -> str:
    if isinstance(found, list) and isinstance(expected, list):
        pairs = zip([*found, None], [*expected, None], strict=False)
        found, expected = next(pair for pair in pairs if pair[0] != pair[1])
    return f"{found!r:.200} instead of {expected!r:.200}"


class Twins:
    """A connection to the member and one to SQLite, which get the same statements."""

    def __init__(self, address: str, path: Path, counts: Counter[str]) -> None:
        self.member = RawClient(address, path.name, timeout=PATIENCE)
        self.plain = sqlite3.connect(path, isolation_level=None, timeout=0)
        self.plain.executescript("PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF")
        self._counts = counts

    def run(self, sql: str) -> Any:
        """Return the rows, the number of changed rows, or the error's text; else `Different`."""
        word = sql.split(maxsplit=1)[0]
        has_rows = word in ("SELECT", "PRAGMA") and " = " not in sql
        is_change = word in ("INSERT", "UPDATE", "DELETE")
        try:
            cursor = self.plain.execute(sql)
            expected = cursor.fetchall() if has_rows else is_change and cursor.rowcount
        except sqlite3.Error as error:
            expected, word = str(error), "errors"
        try:
            if has_rows:
                found = self.member.query(sql)
            else:
                changed = self.member.execute(sql).rows_affected
                found = is_change and changed
        except Refused as error:
            found = error.text
        if found != expected:
            raise Different(f"{sql}: {_difference(found, expected)}")
        self._counts[word] += 1
        return found

    def look(self) -> None:
        """Compare all that the connection sees."""
        for sql in LOOKS:
            self.run(sql)

    def close(self) -> None:
        """Close both; an open transaction is rolled back."""
        # If the member has crashed, these errors would hide the statement at which it did.
        with suppress(Refused, ConnectionLost, OSError):
            self.member.execute("ROLLBACK")  # else the next writer could come too early
        self.member.close()
        self.plain.close()


class Game:
    """A voter, which no load can depose, a standby, and the same databases in SQLite."""

    def __init__(
        self, cluster: LocalCluster, folder: Path, seed: int, databases: Sequence[str]
    ) -> None:
        self._databases = databases
        self.counts: Counter[str] = Counter()
        self._cluster, self._folder = cluster, folder
        self._chance = random.Random(seed)
        self._serials = count()
        self._connections = ExitStack()
        self._leader = cluster.leader_index()
        self._assign(1 - self._leader, Role.STANDBY)
        self._connect()
        for writer, _ in self.writers.values():
            writer.run(TABLE)

    def close(self) -> None:
        """Close all connections."""
        self._connections.close()

    def _connect(self) -> None:
        # Unlike a raw client, the driver waits until a restarted leader's copy is confirmed.
        with closing(connect(self._cluster.addresses, connect_timeout=PATIENCE)) as connection:
            address = connection.server.address

        def twins(name: str, number: int) -> list[Twins]:
            opened = (Twins(address, self._folder / name, self.counts) for _ in range(number))
            return [self._connections.enter_context(closing(each)) for each in opened]

        self.writers = {name: twins(name, 2) for name in self._databases}
        self._readers = {name: twins(name, 3) for name in self._databases}

    def _assign(self, number: int, role: Role) -> None:
        with Client(self._cluster.addresses, timeout=PATIENCE) as client:
            client.assign(self._cluster.members[number].id, role)

    # --- statements -------------------------------------------------------------------------------

    def _insert(self, writer: Twins) -> str:
        chance, serial = self._chance, next(self._serials)
        (amount,) = chance.choices(list(AMOUNTS), list(AMOUNTS.values()))
        size = chance.choice([each for each in (30, 900, 3000, 9000) if amount < each * 4000])
        fails = chance.random() < 0.2
        keeps = "FAIL" if writer.plain.in_transaction else "ABORT"  # see limits.md
        conflict = chance.choice(("ABORT", "ABORT", keeps, "ROLLBACK"))
        return (
            f"INSERT OR {conflict} INTO t (k, b) WITH RECURSIVE n (i) AS"
            f" (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {amount // size})"
            f" SELECT i * {serial} % 997, {_text(size, f'i || {serial}')} FROM n"
            + " UNION ALL SELECT NULL, ''"
            * fails
        )

    def _statement(self, writer: Twins) -> str:
        chance, serial = self._chance, next(self._serials)
        kind, some = chance.random(), f"a % {chance.choice((1, 2, 7, 200))} = 0"
        if kind < 0.4:
            return self._insert(writer)
        if kind < 0.65:
            size = chance.choice(("length(b)", "length(b)", "(length(b) / 2)", "(length(b) + 99)"))
            return f"UPDATE t SET k = k + 1, b = {_text(size, f'a || {serial}')} WHERE {some}"
        if kind < 0.8:
            return f"DELETE FROM t WHERE {some}"
        return chance.choice((*OTHERS, f"PRAGMA user_version = {serial}"))

    def _transaction(self, name: str) -> None:
        chance, depth = self._chance, 0
        writer = chance.choice(self.writers[name])
        writer.run(chance.choice(("BEGIN", "BEGIN IMMEDIATE", "SAVEPOINT s0")))
        for _ in range(chance.randint(1, 6)):
            if chance.random() < 0.3:
                writer.run(f"SAVEPOINT s{(depth := depth + 1)}")
            writer.run(self._statement(writer))
            if depth and chance.random() < 0.5:
                depth = chance.randint(1, depth)
                writer.run(f"{chance.choice(('ROLLBACK TO', 'ROLLBACK TO', 'RELEASE'))} s{depth}")
            if chance.random() < 0.1:
                chance.choice([writer, *self._readers[name]]).look()
        writer.run(chance.choice(("COMMIT", "COMMIT", "ROLLBACK")))

    def _read(self, reader: Twins) -> None:
        if self._chance.random() < 0.15:
            reader.run("COMMIT" if reader.plain.in_transaction else "BEGIN")
        if self._chance.random() < 0.3:
            reader.look()
            self.counts["reads in a transaction"] += reader.plain.in_transaction

    def play(self) -> None:
        """Change a database, and read it."""
        chance = self._chance
        name = chance.choice(self._databases)
        writer, kind = chance.choice(self.writers[name]), chance.random()
        if kind < 0.6:
            self._transaction(name)
        else:
            writer.run(self._statement(writer) if kind < 0.9 else "VACUUM")
        writer.look()
        if writer.run("SELECT total(length(b)) FROM t")[0][0] > LARGEST:
            writer.run("DELETE FROM t WHERE a > 30")
        for reader in self._readers[name]:
            self._read(reader)

    # --- members ----------------------------------------------------------------------------------

    def restart(self, *, leader: bool, kills: bool) -> None:
        """Kill or stop a member, and start it again; with the leader, all connections end."""
        number = self._leader if leader else 1 - self._leader
        member = self._cluster.members[number]
        if leader:
            self.close()
        member.kill() if kills else member.stop(handover=False)
        member.start()
        member.wait_ready(PATIENCE)
        if leader:
            self._connect()
        self.counts["restarts"] += 1

    def exchange(self) -> None:
        """Let the standby lead, with the pages that it got from the log."""
        self.close()
        self.compare_copies()
        old, self._leader = self._leader, 1 - self._leader

        def is_done() -> bool:
            with suppress(OperationalError):  # two voters may lose their leader under load
                self._assign(self._leader, Role.VOTER)
                with Client(self._cluster.addresses, timeout=PATIENCE) as client:
                    client.transfer(self._cluster.members[self._leader].id)
                self._assign(old, Role.STANDBY)
                return True
            return False

        wait_until(is_done, PATIENCE)
        self._connect()
        self.counts["exchanges"] += 1

    def disturb(self) -> None:
        """Now and then, restart a member or exchange their roles."""
        kind = self._chance.random()
        if kind < 0.02:
            self.restart(leader=kind < 0.01, kills=self._chance.random() < 0.7)
        elif kind < 0.025:
            self.exchange()

    def _has_equal_pages(self, name: str) -> bool:
        addresses = self._cluster.addresses
        with Client(addresses, timeout=PATIENCE) as client:
            return len({client.dump(name, each) for each in addresses}) == 1

    def compare_copies(self) -> None:
        """Compare each member's copy with SQLite's file."""
        addresses = self._cluster.addresses
        for name in self._databases:
            assert replicas_agree(addresses, name), f"the copies of {name} differ"
            # The standby may have the same rows and still lack the last commit, such as a VACUUM.
            wait_until(partial(self._has_equal_pages, name), PATIENCE, failure="pages differ")
            with (
                closing(snapshot(addresses, name, address=addresses[1 - self._leader])) as copy,
                closing(sqlite3.connect(self._folder / name)) as plain,
            ):
                for sql in LOOKS:
                    found, expected = (each.execute(sql).fetchall() for each in (copy, plain))
                    if found != expected:
                        raise Different(f"{sql}, in a copy: {_difference(found, expected)}")


@contextmanager
def game(seed: int, databases: Sequence[str] = DATABASES) -> Iterator[Game]:
    """Give a game on new members; at its end their copies and their files must be equal."""
    with TemporaryDirectory() as folder:
        with (
            LocalCluster(2, directory=folder, stop_timeout=PATIENCE, **SMALL) as cluster,
            closing(Game(cluster, Path(folder), seed, databases)) as begun,
        ):
            yield begun
            begun.compare_copies()
        directories = [member.data_dir for member in cluster.members]
        for name in databases:
            assert not (found := different_files(directories, name)), found


def fuzz(seconds: float, seed: int | None = None) -> bool:
    """Play for so long; True when nothing was found."""
    seed = random.randrange(10**9) if seed is None else seed
    print(f"== store, seed {seed}, {seconds:.0f} s", flush=True)
    end = time.monotonic() + seconds
    try:
        with game(seed) as playing:
            while time.monotonic() < end:
                playing.play()
                playing.disturb()
    except AssertionError as error:
        print(f"seed {seed}: {error}")
        return False
    print(*(f"{number:8}  {words}" for words, number in playing.counts.most_common()), sep="\n")
    return True


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=10)
    parser.add_argument("--seed", type=int)
    options = parser.parse_args()
    sys.exit(not fuzz(options.minutes * 60, options.seed))
