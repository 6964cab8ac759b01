"""Random SQL for MINUTES=1, while the leader is killed now and then; SQLite is the judge.

One client runs random transactions on the cluster and on a SQLite file, and compares each result.
Others send sentences of the fuzzers' grammar without a driver: whatever they say, no member may
end, stay locked or come to differ.

MINUTES=60 make faults ARGS=tests/faults/test_random_sql.py     # SEED=... for the same statements
"""

from __future__ import annotations

import os
import random
import sqlite3
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest

from dqlite_dbapi import Error, connect
from dqlite_node import LocalCluster
from tests.faults.replicas import replicas_agree
from tests.fuzz.fragments import SCHEMA
from tests.fuzz.grammar import derive
from tests.support.raw import RawClient, Refused

SECONDS = float(os.environ.get("MINUTES", "1")) * 60
SEED = int(os.environ.get("SEED", str(random.SystemRandom().getrandbits(32))))
BETWEEN_KILLS = float(os.environ.get("BETWEEN_KILLS", "20"))  #: seconds
TABLES = """
CREATE TABLE a (id INTEGER PRIMARY KEY, x, y TEXT, z REAL);
CREATE TABLE b (id INTEGER PRIMARY KEY, a INTEGER REFERENCES a ON DELETE CASCADE, x UNIQUE);
CREATE INDEX ax ON a (x, y);
CREATE VIEW both AS SELECT a.id, a.x, b.x AS bx FROM a LEFT JOIN b ON b.a = a.id;
"""


class Speaker:
    """Makes statements that mostly work, and whose results do not depend on SQLite's version."""

    def __init__(self, chance: random.Random) -> None:
        self._chance = chance

    def _of(self, *choices: str) -> str:
        return self._chance.choice(choices)

    def value(self, depth: int = 2) -> str:
        """An expression without columns, or with those of a row of `a`."""
        number = str(self._chance.randrange(-5, 60))
        if depth == 0:
            return self._of(number, f"'t{number}'", "NULL", f"{number}.5", "x'41'")
        one, two = self.value(depth - 1), self.value(depth - 1)
        # Texts such as '9.5' || '26' would make sums that SQLite's versions write differently.
        whole = [f"CAST({each} AS INTEGER)" for each in (one, two)]
        return self._of(
            one, " + ".join(whole), f"{one} || {two}", f"coalesce({one}, {two})", f"abs({number})",
            f"CASE WHEN {one} < {two} THEN {one} ELSE {two} END", f"length({one})",
            f"({one}) IS {two}",
            f"(SELECT max(x) FROM b WHERE id < {number})", f"CAST({one} AS TEXT)", f"typeof({one})",
        )  # fmt: skip

    def where(self) -> str:
        """A condition on `id`, `x` or both."""
        number = self._chance.randrange(60)
        return self._of(
            f"id = {number}", f"id < {number}", f"x = {self.value(0)}", f"x > {self.value(0)}",
            f"id IN (SELECT a FROM b WHERE id > {number})", f"x IS NOT NULL AND id > {number}",
        )  # fmt: skip

    def statement(self) -> str:
        """A SELECT, whose order is that of its rows, or a write."""
        number, value = self._chance.randrange(60), self.value()
        return self._of(
            f"SELECT * FROM a WHERE {self.where()} ORDER BY id",
            f"SELECT id, {value} FROM a WHERE {self.where()} ORDER BY id LIMIT {number}",
            f"SELECT count(*), sum(id), min(x), max(y) FROM both WHERE {self.where()}",
            "SELECT x, count(*) FROM a GROUP BY x ORDER BY x, 2",
            f"INSERT INTO a (x, y, z) VALUES ({value}, {self.value(1)}, {self.value(0)})",
            f"INSERT INTO a VALUES ({number}, {value}, 'y', 1.5) ON CONFLICT DO UPDATE SET x = 3",
            f"INSERT OR IGNORE INTO b VALUES ({number}, (SELECT max(id) FROM a), {value})",
            f"INSERT OR REPLACE INTO b (a, x) SELECT id, x FROM a WHERE {self.where()}",
            f"INSERT INTO b (a, x) VALUES ({number}, {value}) RETURNING id, x",
            f"UPDATE a SET x = {value}, y = {self.value(1)} WHERE {self.where()}",
            f"UPDATE b SET x = {value} WHERE id = {number} RETURNING x",
            f"DELETE FROM a WHERE id = {number}",
            f"DELETE FROM b WHERE {self.where()} AND id > {number}",
        )  # fmt: skip


def outcome(connection, sql):
    """The rows and how many were changed; or the kind of the error, if it is not a lost leader."""
    try:
        cursor = connection.execute(sql)
        rows = cursor.fetchall() if cursor.description else []
        return rows, connection.execute("SELECT changes()").fetchone()
    except (sqlite3.Error, Error) as error:
        if getattr(error, "is_disconnect", False):
            raise
        return type(error).__name__


def transact(ours, judge, statements):
    """Run a transaction on both, again after a lost leader; gives the errors that it met."""
    met = []
    while True:
        judge.execute("BEGIN")
        before = count_done(ours)
        try:
            ours.execute("BEGIN IMMEDIATE")
            for sql in ["UPDATE done SET n = n + 1", *statements]:
                assert outcome(ours, sql) == outcome(judge, sql), (SEED, sql, met)
            ours.execute("COMMIT")
        except Error as error:
            with suppress(Error):
                ours.rollback()
            after = count_done(ours)
            met.append(f"{error}; {before} became {after} at {ours.server.address}")
            if after == before:
                judge.execute("ROLLBACK")
                continue
        judge.execute("COMMIT")
        return met


def count_done(connection):
    """How many transactions have been committed for certain."""
    return connection.execute("SELECT n FROM done").fetchone()[0]


def kill_leaders(cluster, stop):
    """Kill the leader at any moment, and start it again; gives how often."""
    kills = 0
    while not stop.wait(BETWEEN_KILLS * random.uniform(0.5, 1.5)):
        assert all(member.is_running for member in cluster.members)
        cluster.kill(cluster.leader_index())
        kills += 1
        cluster.heal(timeout=60)  # the hecklers leave the members little processor time
    return kills


class Heckler:
    """Sends sentences of the fuzzers' grammar to whoever leads."""

    def __init__(self, addresses: list[str], seed: int, stop: threading.Event) -> None:
        self._addresses = addresses
        self._chance = random.Random(seed)
        self._stop = stop
        self.sent = self.accepted = 0

    def run(self) -> None:
        """Go on until `stop` is set; connect again after each failure."""
        while not self._stop.is_set():
            for address in self._addresses:
                with suppress(Refused, Error, OSError), RawClient(address, "heckled", 1) as client:
                    for statement in SCHEMA.strip().splitlines():
                        with suppress(Refused):
                            client.execute(statement)
                    self._heckle(client)
            time.sleep(0.05)

    def _heckle(self, client: RawClient) -> None:
        while not self._stop.is_set():
            sentence = derive(self._chance.randbytes(60))
            self.sent += 1
            with suppress(Refused):
                self._chance.choice((client.execute, client.query))(sentence.replace("\0", ""))
                self.accepted += 1


@pytest.mark.timeout(SECONDS * 2 + 120)
def test_random_sql_gives_the_results_of_sqlite_while_leaders_are_killed(
    database, tmp_path, capsys
):
    chance, stop = random.Random(SEED), threading.Event()
    speaker, count, repeats = Speaker(chance), 0, 0
    with LocalCluster(3) as cluster, ThreadPoolExecutor() as pool:
        hecklers = [Heckler(cluster.addresses, SEED + n, stop) for n in range(2)]
        with (
            closing(connect(cluster.addresses, database, autocommit=True)) as ours,
            closing(sqlite3.connect(tmp_path / "judge", isolation_level=None)) as judge,
        ):
            judge.execute("PRAGMA foreign_keys = ON")
            for each in (ours, judge):
                each.executescript(f"{TABLES} CREATE TABLE done (n); INSERT INTO done VALUES (0);")
            others = [pool.submit(heckler.run) for heckler in hecklers]
            others.append(pool.submit(kill_leaders, cluster, stop))
            try:
                end = time.monotonic() + SECONDS
                while time.monotonic() < end and not any(other.done() for other in others):
                    statements = [speaker.statement() for _ in range(chance.randrange(1, 12))]
                    repeats += len(transact(ours, judge, statements))
                    count += len(statements)
            finally:
                stop.set()
            *_, kills = [other.result() for other in others]
            assert all(member.is_running for member in cluster.members)
            for table in "ab":
                sql = f"SELECT * FROM {table} ORDER BY id"
                assert ours.execute(sql).fetchall() == judge.execute(sql).fetchall()
        assert replicas_agree(cluster.addresses, database)
        assert replicas_agree(cluster.addresses, "heckled")
    sent, accepted = (
        sum(getattr(each, name) for each in hecklers) for name in ("sent", "accepted")
    )
    with capsys.disabled():
        print(
            f"\nseed {SEED}: {count} statements as SQLite, {repeats} transactions repeated, {kills}"
            f" leaders killed; {sent} sentences of a grammar, {accepted} accepted: all members live"
        )
