"""The workload `copies` for MINUTES=1, made harder, while members are killed, stopped and frozen.

Transactions are larger, change the schema and are followed by VACUUM. A member may refuse a read
only as too long or too old, and a copy of the whole database must lie between two reads.

MINUTES=60 make faults ARGS=tests/faults/test_reads_of_copies.py
"""

from __future__ import annotations

import os
import random
import time
from collections import Counter
from contextlib import closing, suppress

from dqlite_dbapi import Error
from dqlite_dbapi.snapshot import snapshot
from dqlite_node import LocalCluster
from tests.faults.matrix.workloads.clients import Target
from tests.faults.matrix.workloads.copies import AGE, LOOK, CopiesWorkload, Tools
from tests.faults.replicas import replicas_agree
from tests.support.raw import RawClient, Refused

SECONDS = float(os.environ.get("MINUTES", "1")) * 60
ELSEWHERE = {521, 4101}  #: codes of members that do not answer: too long, or too old
DATABASE = "app"
COMPARER = 4  #: the client after the writer and a reader for each member


class RawTools(Tools):
    """Reads without the driver, which takes any refusal for a reason to ask the leader."""

    def look(self, address):
        try:
            if address not in self._readers:
                self._readers[address] = RawClient(address, timeout=5)
            return self._readers[address].read_copy(DATABASE, LOOK, age=int(AGE * 1000))[0]
        except Refused as error:
            if error.code not in ELSEWHERE:
                raise
        except OSError, Error:
            if address in self._readers:
                self._readers.pop(address).close()
        return None

    def vacuum(self):
        with suppress(Error):
            self._writer.write("VACUUM")


class Harder(CopiesWorkload):
    writers = 1
    largest = int(os.environ.get("LARGEST", "4000"))
    pad, kept = 1000, 3000
    compared = 0

    def make_client(self):
        return RawTools(self.target)

    def step(self, process, client, chance):
        if process == COMPARER:
            self.compare(client, chance.choice(self.target.addresses))
            self.stopped.wait(0.7)
            return
        super().step(process, client, chance)
        if process < self.writers and self.begun % 400 == 0:
            client.vacuum()

    def size(self, chance):
        return super().size(chance) if chance.random() < 0.2 else chance.randrange(1, 20)

    def change(self, db, size, low):
        if self.begun % 50 == 0:
            db.execute("DROP INDEX by_n")
            db.execute("CREATE INDEX by_n ON t (n)")
        return super().change(db, size, low)

    def is_excused(self, error):
        return False

    def compare(self, client, address):
        """Fetch a whole copy between two reads of the same member."""
        before = client.look(address)
        with suppress(OSError, Error):
            with closing(snapshot([address], DATABASE, address=address, timeout=5)) as copy:
                between = copy.execute(LOOK).fetchone()
                assert copy.execute("PRAGMA integrity_check(1)").fetchone() == ("ok",)
            if before is not None and (after := client.look(address)) is not None:
                assert before[0] <= between[0] <= after[0]
                self.compared += 1


def lose_members(cluster):
    """Kill, stop and freeze members, the leader more often than not; gives how often."""
    faults, end = Counter(), time.monotonic() + SECONDS
    while time.monotonic() < end:
        time.sleep(random.uniform(1, 4))
        index = cluster.leader_index() if random.random() < 0.7 else random.randrange(3)
        fault = random.choice(["kill", "stop", "pause"])
        getattr(cluster, fault)(index)
        faults[fault] += 1
        time.sleep(random.uniform(0.1, 2))
        cluster.heal()
    return faults


def test_replica_reads_stay_consistent_while_members_fail():
    with LocalCluster(3) as cluster:
        target = Target(cluster.addresses, DATABASE, {"timeout": 60})
        workload = Harder(target, seed=random.getrandbits(32), clients=COMPARER + 1)
        workload.setup()
        workload.start()
        try:
            faults = lose_members(cluster)
        finally:
            workload.stop()
        verdict = workload.check()
        assert verdict.passed, verdict
        assert replicas_agree(cluster.addresses, DATABASE)
    done = Counter(each.process for each in workload.history.operations)
    print(f"operations by client: {dict(done)}, {workload.compared} copies, {dict(faults)}")
    assert done.keys() == set(range(COMPARER))
