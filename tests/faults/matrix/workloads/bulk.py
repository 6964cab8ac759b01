"""Simultaneous bulk commits, with small ones, migrations and large transactions between them."""

from __future__ import annotations

import random
import time
from collections import Counter
from contextlib import suppress
from typing import Any

from dqlite_dbapi import Client, Connection, Error, connect
from tests.faults import chains
from tests.faults.deltas import max_pipelined_entries
from tests.faults.matrix.checkers import Findings
from tests.faults.matrix.checkers.bulk import check_bulk
from tests.faults.matrix.expected import FAILED, IN_DOUBT
from tests.faults.matrix.history import FAIL, UNKNOWN
from tests.faults.matrix.workloads.base import Verdict, Workload
from tests.faults.matrix.workloads.clients import Target
from tests.faults.matrix.workloads.pasts import Pasts

#: All clients begin a burst of commits at the same moments, so many seconds apart. Without the
#: pauses, a member that was away might never catch up.
PERIOD, BURST = 0.2, 4
AIMED = 0.4  #: seconds without a pause when a fault is due
LARGEST = 3_000_000  #: bytes of a transaction
PART_PAGES = 64  #: so that a transaction of more than 1 MB goes to the log in parts
COMPANIONS = 4  #: clients that send bulk commits beside another workload
COUNTS = ("chained", "pipelined", "restores")  #: that it adds to a verdict


class BulkWorkload(Workload):
    """Several entries of one database are in the log at once, and a successor keeps a prefix.

    Clients have the driver's defaults and never retry, so each answer and error has to be true.
    """

    name = "bulk"
    schema = chains.SCHEMA
    launcher, needs = ("env", f"DQLITE_PART_PAGES={PART_PAGES}"), ("archive",)

    def __init__(self, target: Target, *, has_archive: bool = True, **options: Any) -> None:
        super().__init__(target, **options)
        self._has_archive = has_archive
        self._pipelined = 0
        self._restores = 0
        self._aimed_until = 0.0
        self._since = 0.0  # the time of day from which the tables exist

    def start(self) -> None:
        """Start the clients."""
        self._since = time.time()
        super().start()

    def aim(self, chance: random.Random) -> None:
        """Have the clients write without a pause, and return when they have begun."""
        self.ask_leader()
        self._aimed_until = time.monotonic() + PERIOD + AIMED
        time.sleep(_until_next_burst() + chance.uniform(0.0, 0.02))

    def ask_leader(self) -> None:
        """Note the leader's `max_pipelined_entries`, which is lost when its process ends."""
        addresses, options = self.target.addresses, self.target.patient
        with suppress(Error), Client(addresses, **options) as client:
            self._pipelined = max(self._pipelined, max_pipelined_entries(client))

    def make_client(self) -> Connection[Any]:
        """Connect with the driver's defaults."""
        addresses, database, options, *_ = self.target
        return connect(addresses, database, autocommit=True, **options)

    def step(self, process: int, client: Connection[Any], chance: random.Random) -> None:
        """Send a burst of commits."""
        if time.monotonic() > self._aimed_until:
            self.stopped.wait(_until_next_burst())
        for _ in range(BURST):
            if not self.stopped.is_set():
                self._commit(process, client, chance)

    def _commit(self, process: int, client: Connection[Any], chance: random.Random) -> None:
        mark = self.next_number(process) * self.clients + process
        link = chains.draw_link(chance, mark, chains.draw_kind(chance), LARGEST)
        value = {"mark": mark, "place": None, "sent": time.time(), "answered": None}

        def commit() -> None:
            value["place"] = chains.commit(client, link)
            value["answered"] = time.time()

        self.attempt(process, link.kind, value, commit)

    def judge(self) -> Findings:
        """Check the chain as it is now and as it is restored, and the errors under this fault."""
        operations = self.history.operations
        pasts = Pasts(_read_restored, self._since, moments=1)
        # Each restore reads a whole log, so take one member's history, and the archive if any.
        pasts.restore(self.target, self.randoms[0], most=2 if self._has_archive else 1)
        self._restores = len(pasts.states)
        findings = check_bulk(operations, chains.read_state(self.stored), pasts.states)

        outcomes = Counter(each.outcome for each in operations)
        errors = {IN_DOUBT: outcomes[UNKNOWN], FAILED: outcomes[FAIL]}
        forbidden = self.target.expected._replace(some=())
        findings.anomalies.extend(pasts.failures + forbidden.violations(errors))
        return findings

    def check(self) -> Verdict:
        """Add the counts that show what the run has tried."""
        verdict = super().check()
        self.ask_leader()
        verdict.counts.update(
            chained=self.history.acknowledged, pipelined=self._pipelined, restores=self._restores
        )
        return verdict


class BesideBulkWorkload(Workload):
    """A workload whose database also gets the commits of `bulk`, in tables of their own.

    Those have their own history, so they do not count as this workload's operations.
    """

    def __init__(self, target: Target, *, seed: int, **options: Any) -> None:
        super().__init__(target, seed=seed, **options)
        self._bulk = BulkWorkload(target, seed=seed + 1, clients=COMPANIONS, has_archive=False)

    def setup(self) -> None:
        """Make the tables of both."""
        super().setup()
        self._bulk.setup()

    def start(self) -> None:
        """Start the clients of both."""
        super().start()
        self._bulk.start()

    def aim(self, chance: random.Random) -> None:
        """Return when bulk commits are under way."""
        self._bulk.aim(chance)

    def stop(self) -> None:
        """Stop the clients of both."""
        self._bulk.stopped.set()
        super().stop()
        self._bulk.stop()

    def check(self) -> Verdict:
        """Judge both."""
        self._bulk.target = self.target
        verdict, bulk = super().check(), self._bulk.check()
        verdict.lost.extend(f"bulk: {each}" for each in bulk.lost)
        verdict.duplicated.extend(f"bulk: {each}" for each in bulk.duplicated)
        verdict.anomalies.extend(f"bulk: {each}" for each in bulk.anomalies)
        verdict.counts.update({name: bulk.counts[name] for name in COUNTS})
        return verdict


def _until_next_burst() -> float:
    return PERIOD - time.monotonic() % PERIOD


def _read_restored(connection: Any) -> chains.State:
    return chains.read_state(lambda sql: connection.execute(sql).fetchall())
