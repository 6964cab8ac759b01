"""A leader has commits that no other member gets. It must tell no client of them, and forget them.

In a round, clients write to the leader and read from it. Its followers freeze, lose what is in
their sockets and elect another leader, and then the old one goes on. Or its leadership is to go to
a frozen member, so that it drops what it has gathered and stays the leader. Whatever a client
learns of a row counts at once, also within a write transaction.
"""

from __future__ import annotations

import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from itertools import count
from typing import Any

from dqlite_dbapi import Client, Error, connect
from dqlite_dbapi.errors import NOT_LEADER, ConnectionLost
from dqlite_dbapi.wire.constants import Request
from dqlite_node import LocalCluster
from tests.faults.deltas import DeltaCount
from tests.faults.matrix.checkers import Findings
from tests.faults.matrix.checkers.sets import check_elements
from tests.faults.matrix.history import FAIL, OK, UNKNOWN
from tests.faults.replicas import replicas_agree
from tests.support.raw import RawClient, Refused
from tests.support.waiting import wait_until

DATABASE = "lost"
PATIENCE = 60.0  #: seconds for anything that has to happen
SCHEMA = """
CREATE TABLE t (id INTEGER PRIMARY KEY, v);
CREATE TABLE scratch (id INTEGER PRIMARY KEY, v);
CREATE TABLE account (v);
CREATE TABLE moves (v);
INSERT INTO account VALUES (0);
"""
INSERT = "INSERT INTO t VALUES (?, ?)"
NEWEST = "SELECT id FROM t ORDER BY id DESC LIMIT 200"
#: Primary codes that the faults may cause: busy, interrupted, not leader or leadership lost, and
#: "not found" of a copy that is not ready.
EXCUSED = (5, 9, 10, 12)


class Ledger:
    """What became of each row of `t`, and the rows that any client has learned of."""

    def __init__(self) -> None:
        self.outcomes: dict[int, str] = {}
        self.seen: set[int] = set()
        self.errors: Counter[str] = Counter()
        self.surprises: list[str] = []
        self.acknowledged = 0
        self._numbers = count(1)
        self._newest = 0

    def write(self, insert: Callable[[int], object]) -> None:
        """Let `insert` commit a row with a new number, and note the outcome."""
        self._newest = number = next(self._numbers)
        self.outcomes[number] = UNKNOWN
        try:
            insert(number)
        except Refused as error:
            if error.code == NOT_LEADER:
                self.outcomes[number] = FAIL
            raise
        self.outcomes[number] = OK
        self.acknowledged += 1

    def see(self, rows: Iterable[tuple[Any, ...]]) -> None:
        """Note that a client knows of the rows whose numbers are in the first column."""
        self.seen.update([row[0] for row in rows if row[0]])

    def recent(self) -> int:
        """Return the number of a row that may be under way."""
        return self._newest - random.randrange(8)


class Actor:
    """What clients do, each over and over."""

    def __init__(self, client: RawClient, ledger: Ledger) -> None:
        self._client, self._ledger = client, ledger
        self._run, self._query, self._see = client.execute, client.query, ledger.see

    # --- writers

    def autocommit(self) -> None:
        self._ledger.write(lambda n: self._run(INSERT, n, "x" * random.choice([1, 300, 6000])))

    def returning(self) -> None:
        self._ledger.write(lambda n: self._see(self._query(f"{INSERT} RETURNING id", n, "r")))

    def update(self) -> None:
        recent = self._ledger.recent()
        self._run("UPDATE t SET v = 'u' || ?1 WHERE id % 7 = ?1 % 7 AND id > ?1 - 500", recent)
        self._ledger.write(lambda n: self._run("INSERT INTO t SELECT ?, count(*) FROM t", n))

    def grow_and_shrink(self) -> None:
        self._run("REPLACE INTO scratch VALUES (1, randomblob(?))", random.choice([40, 200]) << 10)
        self._run("DELETE FROM scratch")
        if random.random() < 0.1:
            self._run("VACUUM")
        self.autocommit()

    def change_schema(self) -> None:
        table = self._ledger.recent() % 20
        self._run(f"DROP TABLE IF EXISTS s{(table + 7) % 20}")
        self._run(f"CREATE TABLE IF NOT EXISTS s{table} (a, b)")
        self._run(f"INSERT INTO s{table} VALUES (1, 2)")
        self.autocommit()

    def commit_and_begin(self) -> None:
        """One request commits, and leaves another write transaction open."""

        def insert(number: int) -> None:
            try:
                self._run(f"INSERT INTO t VALUES ({number}, 'a'); BEGIN IMMEDIATE")
            except Refused as error:  # it does not say which of the two has failed
                raise ConnectionLost(error.text) from error

        self._ledger.write(insert)
        self._run("ROLLBACK")

    def transaction(self) -> None:
        def insert(number: int) -> None:
            self._run(random.choice(["BEGIN", "BEGIN IMMEDIATE"]))
            self._run(INSERT, number, "b")
            self._run("UPDATE account SET v = v + 1")
            self._run("INSERT INTO moves SELECT v FROM account")
            self._run("COMMIT")

        self._ledger.write(insert)

    # --- readers that take no lock

    def select(self) -> None:
        self._see(self._query(NEWEST))
        time.sleep(0.002)

    def read_copy(self) -> None:
        kind = random.choice([Request.READ, Request.LONG_READ])
        with suppress(Refused):  # a member may always leave that to the leader
            self._see(self._client.read_copy(DATABASE, NEWEST, kind=kind))
        time.sleep(0.002)

    def hold_a_version(self) -> None:
        self._run("BEGIN")
        first = self._query(NEWEST)
        self._see(first)
        for _ in range(4):
            time.sleep(0.002)
            assert self._query(NEWEST) == first, "a read transaction has seen two states"
        self._run("COMMIT")

    # --- readers that take the write lock, and so begin on commits that are under way

    def _locked(self, read: Callable[[], object]) -> None:
        self._run("BEGIN IMMEDIATE")
        read()
        self._run("ROLLBACK")

    def locked_select(self) -> None:
        recent = self._ledger.recent()
        self._locked(lambda: self._see(self._query("SELECT id FROM t WHERE id = ?", recent)))

    def locked_select_after_a_write(self) -> None:
        """The SELECT finds its pages in SQLite's cache."""

        def read() -> None:
            self._run("INSERT INTO scratch SELECT 2, max(id) FROM t")
            self._see(self._query("SELECT v FROM scratch WHERE id = 2"))

        self._locked(read)

    def locked_no_rows(self) -> None:
        def read() -> None:
            sql = "INSERT INTO scratch SELECT 2, 0 WHERE NOT EXISTS (SELECT 1 FROM t WHERE id = ?)"
            if not self._run(sql, recent := self._ledger.recent()).rows_affected:
                self._see([(recent,)])

        self._locked(read)

    def locked_returning(self) -> None:
        sql = "UPDATE account SET v = v RETURNING (SELECT max(id) FROM t)"
        self._locked(lambda: self._see(self._query(sql)))

    def locked_result_in_parts(self) -> None:
        def read() -> None:
            rows: list[Any] = []
            self._client.send(
                Request.QUERY_SQL, 0, NEWEST.replace("id", "id, zeroblob(3000)", 1), ()
            )
            while self._client.read_part(rows):
                self._see(rows)
            self._see(rows)

        self._locked(read)

    def change_nothing(self) -> None:
        recent = self._ledger.recent()
        if self._run("UPDATE t SET v = v WHERE id = ?", recent).rows_affected:
            self._see([(recent,)])

    def duplicate(self) -> None:
        recent = self._ledger.recent()
        try:
            self._run("INSERT INTO t SELECT id, 'again' FROM t WHERE id = ?", recent)
        except Refused as error:
            if "UNIQUE" not in error.text:
                raise
            self._see([(recent,)])

    def locked_duplicate(self) -> None:
        self._locked(self.duplicate)


Action = Callable[[Actor], None]
#: These two keep the write lock until they are confirmed, so that no commits pile up behind them.
SLOW_WRITERS = (Actor.grow_and_shrink, Actor.change_schema)
ALWAYS = (
    *[Actor.autocommit] * 2,
    *[Actor.transaction] * 3,
    Actor.returning,
    Actor.update,
    Actor.commit_and_begin,
    Actor.select,
    Actor.read_copy,
    Actor.hold_a_version,
)
#: So do these while their answer waits.
LOCKING_READERS = (
    Actor.locked_select,
    Actor.locked_select_after_a_write,
    Actor.locked_no_rows,
    Actor.locked_returning,
    Actor.locked_result_in_parts,
    Actor.change_nothing,
    Actor.duplicate,
    Actor.locked_duplicate,
)


class Crowd:
    """Clients of one member, which connect again after each error."""

    def __init__(self, address: str, ledger: Ledger) -> None:
        self._address, self._ledger = address, ledger
        self._stopped = threading.Event()
        self._threads: list[threading.Thread] = []

    def add(self, *actions: Action) -> None:
        """Start a client for each action."""
        for action in actions:
            self._threads.append(threading.Thread(target=self._live, args=(action,), daemon=True))
            self._threads[-1].start()

    def close(self) -> None:
        """Let all clients end."""
        self._stopped.set()
        for thread in self._threads:
            thread.join()

    def _live(self, action: Action) -> None:
        ledger = self._ledger
        while not self._stopped.is_set():
            try:
                with RawClient(self._address, DATABASE, PATIENCE, patience=2000) as client:
                    actor = Actor(client, ledger)
                    while not self._stopped.is_set():
                        action(actor)
            except Refused as error:
                ledger.errors[error.text[:40]] += 1
                if error.code & 0xFF not in EXCUSED or "malformed" in error.text:
                    ledger.surprises.append(f"{action.__name__}: {error!r}")
            except ConnectionError, ConnectionLost:
                ledger.errors["connection lost"] += 1
            except Exception as error:  # also a request that has got no answer
                ledger.surprises.append(f"{action.__name__}: {error!r}")
            self._stopped.wait(0.02)


def depose(cluster: LocalCluster, leader: int) -> list[str]:
    """Freeze a leader, and let its frozen followers lose what it has sent; their addresses."""
    others = [number for number in range(len(cluster.members)) if number != leader]
    cluster.pause(leader)
    for number in others:
        cluster.kill(number)
    for number in others:
        cluster.restart(number)
    addresses = [cluster.addresses[number] for number in others]
    with Client(addresses, timeout=PATIENCE) as client:
        client.leader()
    return addresses


class Trial:
    """Rounds on one cluster of three members. The pauses only choose the moments of faults."""

    def __init__(self, cluster: LocalCluster, seed: int) -> None:
        self.ledger = Ledger()
        self.deltas = DeltaCount()
        self._cluster, self._chance = cluster, random.Random(seed)
        with closing(self._connect(cluster.addresses)) as connection:
            connection.executescript(SCHEMA)

    def _connect(self, addresses: list[str]) -> Any:
        options = {"autocommit": True, "timeout": PATIENCE, "connect_timeout": PATIENCE}
        return connect(addresses, DATABASE, **options)

    def _transfer(self, number: int, timeout: float = 5.0) -> None:
        with suppress(Error), Client(self._cluster.addresses, timeout=timeout) as client:
            client.transfer(self._cluster.members[number].id)

    def _count_deltas(self) -> None:
        with Client(self._cluster.addresses) as client:
            self.deltas.add(client.health(5.0))

    def play(self, fault: Callable[[Trial, int, list[int], Crowd], None]) -> None:
        """Play a round with one of `FAULTS`."""
        cluster, chance, ledger = self._cluster, self._chance, self.ledger
        leader = cluster.leader_index(PATIENCE)
        with closing(Crowd(cluster.addresses[leader], ledger)) as crowd:
            crowd.add(*ALWAYS, *chance.sample(SLOW_WRITERS, chance.choice([0, 1, 2])))
            crowd.add(*chance.sample(LOCKING_READERS, chance.choice([0, 1, 3])))
            enough = ledger.acknowledged + chance.randint(10, 100)
            wait_until(lambda: ledger.acknowledged >= enough or cluster.leader_index() != leader)
            self._count_deltas()
            try:
                fault(self, leader, [each for each in range(3) if each != leader], crowd)
            finally:
                cluster.heal(PATIENCE)
            if chance.random() < 0.5:  # the old one leads again, and its clients come back
                self._transfer(leader)
                time.sleep(0.2)

    def lose(self, leader: int, others: list[int], crowd: Crowd) -> None:
        """The followers never get the leader's last entries."""
        cluster, chance = self._cluster, self._chance
        for number in others:
            cluster.pause(number)
        if chance.random() < 0.7:  # one more reader, when the commits have piled up
            time.sleep(0.1)
            crowd.add(chance.choice(LOCKING_READERS))
        time.sleep(chance.choice([0.02, 0.1, 0.4, 1.2]))  # it may step down by itself
        with closing(self._connect(depose(cluster, leader))) as connection, suppress(Error):
            for _ in range(chance.choice([0, 1, 20])):
                self.ledger.write(lambda number: connection.execute(INSERT, (number, "new")))
        if chance.random() < 0.2:
            cluster.kill(leader)

    def transfer_and_lose(self, leader: int, others: list[int], crowd: Crowd) -> None:
        """The same, after the leader has been a follower."""
        self._transfer(others[0])
        self._transfer(leader)
        time.sleep(0.2)
        self.lose(leader, others, crowd)

    def transfer_to_frozen(self, _leader: int, others: list[int], _crowd: Crowd) -> None:
        """Raft refuses entries for a while, and the leader stays."""
        self._cluster.pause(others[0])
        for _ in range(2):
            time.sleep(0.1)
            self._transfer(others[0], timeout=1.5)

    def judge(self) -> Findings:
        """Compare what clients were told with what is stored, and the members' copies."""
        addresses, ledger = self._cluster.addresses, self.ledger
        with closing(self._connect(addresses)) as connection:
            found = connection.execute("SELECT id FROM t").fetchall()
            moves = connection.execute("SELECT v FROM moves ORDER BY rowid").fetchall()
        rows = [number for (number,) in found]
        findings = check_elements(ledger.outcomes, rows)
        wrong = findings.anomalies
        wrong += ledger.surprises
        wrong += [f"{each} was shown and is gone" for each in sorted(ledger.seen.difference(rows))]
        if moves != [(number,) for number in range(1, len(moves) + 1)]:
            wrong.append("a transaction has begun on one that is gone")
        if not replicas_agree(addresses, DATABASE):
            wrong.append("the copies differ")
        self._count_deltas()
        return findings


FAULTS = (Trial.lose, Trial.transfer_to_frozen, Trial.transfer_and_lose, Trial.lose, Trial.lose)
