"""Clients that are broken on purpose, on real members: the checkers must find each of them.

A client that the driver's guide recommends goes through the same and must pass.
"""

from __future__ import annotations

import itertools
import socket
import threading
import time
from contextlib import ExitStack, contextmanager, suppress

import pytest

from dqlite_dbapi.protocol.leader.failover_detection import SuccessorSearch
from dqlite_node import LocalCluster, Node
from tests.faults.matrix.history import OK
from tests.faults.matrix.workloads import WORKLOADS, Target
from tests.faults.matrix.workloads.clients import PATIENCE, Assuming, Client, Resending
from tests.support.raw import RawClient
from tests.support.swallow import SwallowingProxy
from tests.support.waiting import wait_until

pytestmark = pytest.mark.release

CLIENTS = 4
MISHAPS = 16  #: COMMITs that are spoilt for a broken client
FEW = 4  #: of those have to be settled
PACE, LONGEST = 0.05, 60.0  #: seconds between two of them, and for all
TRIALS = 5
READING = ("set", "bank", "register")  #: workloads whose reads are linearizable
OLD_COPY = "old copy"  #: in place of a consistency: a broken client reads the deposed leader's copy


# --- COMMITs without an answer --------------------------------------------------------------------


@pytest.fixture
def proxy(single):
    """Stands before the member and spoils COMMITs."""
    with SwallowingProxy(single.addresses[0]) as proxy:
        yield proxy


@pytest.fixture
def try_out(proxy, database):
    """Run a workload while every other COMMIT that is spoilt was carried out; its verdict."""

    def run(name, client_class):
        target = Target([proxy.address], database, {"busy_timeout": 1.0})
        workload = WORKLOADS[name](target, seed=1, clients=CLIENTS, client_class=client_class)
        workload.setup()
        workload.start()

        def has_enough():
            if client_class is not None:
                return spoilt >= MISHAPS
            done = sum(each.outcome == OK for each in workload.history.operations)
            return spoilt > 2 * FEW and min(done, workload.settled.total()) >= FEW

        mishaps = itertools.cycle(("answer", "request"))
        spoilt, end = 0, time.monotonic() + LONGEST
        while time.monotonic() < end and not has_enough():
            if not proxy.mishaps:  # more than one would spoil what repeats the first, too
                proxy.mishaps.append(next(mishaps))
                spoilt += 1
            time.sleep(PACE)
        workload.stop()
        return workload.check()

    return run


@pytest.mark.parametrize("name", sorted(WORKLOADS.keys() - {"autocommit"}))  # sends no COMMIT
def test_correct_client_resolves_lost_responses_and_passes_the_check(try_out, name):
    verdict = try_out(name, None)
    assert verdict.passed, verdict
    assert verdict.settled.total() >= FEW
    assert verdict.counts["ok"] >= FEW


@pytest.mark.parametrize("name", ["set", "bank", "append"])
def test_checker_detects_duplicates_when_a_client_resends_writes(try_out, name):
    assert try_out(name, Resending).duplicated


@pytest.mark.parametrize("name", ["set", "bank", "append"])
def test_checker_detects_lost_writes_when_a_client_assumes_success(try_out, name):
    assert try_out(name, Assuming).lost


# --- a leader that was deposed --------------------------------------------------------------------


class Door(SwallowingProxy):
    """Where a member is reached by its peers; they cannot when it is shut."""

    def shut(self) -> None:
        """Drop every connection, and each that is made from now on."""
        self.is_cut = True
        for connection in list(self._connections):
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def open(self) -> None:
        """Let peers in again."""
        self.is_cut = False


@contextmanager
def behind_doors():
    """Three members, the doors by which peers know them, and the addresses where clients do."""
    with ExitStack() as stack:
        cluster = LocalCluster(3)
        addresses = cluster.addresses
        doors = [stack.enter_context(Door(each)) for each in addresses]
        for number, door in enumerate(doors):
            plain = cluster.members[number]
            cluster.members[number] = Node(
                door.address,
                plain.data_dir,
                plain.id,
                bind_address=plain.address,
            )
        yield stack.enter_context(cluster), doors, addresses


class Gate:
    """Holds clients back until all have a session to the same leader, and that was deposed."""

    def __init__(self, clients: int, consistency: str) -> None:
        self.consistency = consistency
        self.deposed = ""  #: its address
        self.arrived = threading.Barrier(clients + 1, timeout=PATIENCE)
        self.is_open = threading.Event()
        self.asking: set[Client] = set()  #: those that have begun a read
        self.answered: set[Client] = set()  #: those that have ended one

    def client(self, target: Target) -> Client:
        """What a workload takes for the class of its clients."""
        return Reusing(target, self)


class Reusing(Client):
    """Reads in a session that it keeps, whose leader may have been deposed meanwhile."""

    def __init__(self, target: Target, gate: Gate) -> None:
        self._gate, self._database = gate, target.database
        self._session = target.connect(timeout=PATIENCE)
        gate.arrived.wait()
        gate.is_open.wait()
        super().__init__(target)

    def read(self, sql, parameters=()):
        gate = self._gate
        gate.asking.add(self)
        try:
            if gate.consistency == OLD_COPY:
                with RawClient(gate.deposed) as raw:
                    return raw.read_copy(self._database, sql, *parameters)
            read = self._session.execute(sql, tuple(parameters), consistency=gate.consistency)
            return read.fetchall()
        finally:
            gate.answered.add(self)

    def close(self):
        self._session.close()
        super().close()


@pytest.fixture
def depose(database):
    """Freeze a leader until there is another, and let it go on by itself; the verdicts."""

    def run(consistency):
        with behind_doors() as house:
            return trial(consistency, *house)

    def trial(consistency, cluster, doors, addresses):
        clients = len(READING) * CLIENTS
        gate = Gate(clients, consistency)
        # A client that gave up during the election would wait at the gate again, and alone.
        options = {"timeout": 1.0, "connect_timeout": PATIENCE}
        workloads = []
        for name in READING:
            target = Target(addresses, f"{name}_{database}", options)
            workloads.append(
                WORKLOADS[name](target, seed=1, clients=CLIENTS, client_class=gate.client)
            )
            workloads[-1].setup()
        for workload in workloads:
            workload.start()
        gate.arrived.wait()
        leader = cluster.leader_index()
        gate.deposed = addresses[leader]
        cluster.pause(leader)
        doors[leader].shut()
        gate.is_open.set()
        wait_until(lambda: len(gate.asking) == clients, PATIENCE)  # each has written until then
        cluster.resume(leader)
        wait_until(lambda: len(gate.answered) == clients, PATIENCE)
        doors[leader].open()
        for workload in workloads:
            workload.stop()
        return {workload.name: workload.check() for workload in workloads}

    return run


@pytest.mark.parametrize("consistency", ["leader", "linearizable"])
def test_reads_pass_the_check_with_a_deposed_leader(depose, consistency, monkeypatch):
    """`make endless-lease` needs this to fail."""

    def trusts(*_):  # instead of asking the others whether one of them leads
        yield from ()

    monkeypatch.setattr(SuccessorSearch, "check", trusts)
    verdicts = depose(consistency)
    print("workloads with anomalies:", *(name for name in verdicts if verdicts[name].anomalies))
    for name, verdict in verdicts.items():
        assert verdict.passed, (name, verdict)


def test_checker_detects_stale_reads_from_a_deposed_leader(depose):
    """A read may find a row that nobody has changed, so there is another trial then."""
    found = set()
    for _ in range(TRIALS):
        found |= {name for name, verdict in depose(OLD_COPY).items() if verdict.anomalies}
        if found == set(READING):
            return
    pytest.fail(f"only {found} of {READING} found the client in {TRIALS} trials")
