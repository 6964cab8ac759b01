"""Members restart one after the other, or replace another program's, under writers.

No call fails, and no row is lost. The trials without the mark `upgrade` also limit the pauses, so
they need a quiet machine.

Each is given the time to catch up before the next one stops: a leader then needs its answers.

make faults ARGS="tests/faults/test_rolling.py"     # ROUNDS=2 times around, SEED=...
"""

from __future__ import annotations

import os
import random
import time

import pytest

from dqlite_dbapi import Client
from dqlite_node import LocalCluster, Node
from tests.faults.matrix.workloads import Target
from tests.faults.matrix.workloads.writers import Writers
from tests.faults.replicas import replicas_agree
from tests.faults.watch import names_itself_leader
from tests.support.plain import beside_plain, plain
from tests.support.waiting import wait_until

ROUNDS = int(os.environ.get("ROUNDS", "2"))
SEED = int(os.environ.get("SEED", str(random.SystemRandom().getrandbits(32))))
LONGEST_GAP = 0.5
MOMENT = 0.2
#: An election begins after 6 s at the earliest: a leader that follows at once was handed over.
PATIENT = {"network_latency_ms": 400}


def around(choose):
    """Numbers of the members in a random order."""
    return choose.sample(range(3), 3)


def replaced(cluster, number, options):
    """A member of ours in the place of another one; not started."""
    old = cluster.members[number]
    node = Node(old.address, old.data_dir, old.id, restart=0, **options)
    cluster.members[number] = node
    old.close(handover=False)
    return node


def lacking(node, writers):
    """How many rows that were acknowledged a moment ago the member's own copy does not have."""
    then = writers.history.acknowledged
    time.sleep(MOMENT)
    (row,) = node.query("SELECT count(*) AS present FROM elements", consistency="stale")
    return max(then - row["present"], 0)


def step(cluster, writers, number, database, options):
    """Stop one member, start ours in its place, wait until it has caught up.

    Gives the moments of the stop and of the start, and how it caught up.
    """
    writers.wait_for_more(100)
    stopped = time.monotonic()
    cluster.stop(number)
    others = [each for each in cluster.addresses if each != cluster.addresses[number]]
    assert any(names_itself_leader(each) for each in others)
    writers.wait_for_more(100)
    node = replaced(cluster, number, options)
    started = time.monotonic()
    node.start()
    node.wait_caught_up()
    level = time.monotonic() - started
    node.open_db(database)
    lag = lacking(node, writers)
    with Client(cluster.addresses) as client:
        wait_until(lambda: client.health(2.0).is_healthy, failure=client.health)
    writers.wait_for_more(100)
    return stopped, started, f"waited {level:.1f} s, lacked {lag} rows then"


def run(cluster, database, driver, rounds, options):
    """Restart every member `rounds` times; gives the writers, and a line and moments a step."""
    choose = random.Random(SEED)
    names, moments = [], []
    with Writers(Target(cluster.addresses, database), driver) as writers:
        for _ in range(rounds):
            for number in around(choose):
                led = "leader" if number == cluster.leader_index() else "follower"
                *both, level = step(cluster, writers, number, database, options)
                moments += both
                names.append(f"member {number} ({led}), {level}")
    return writers, names, moments


@pytest.fixture
def check(database):
    """Runs writers while members restart, checks the rows, and prints and returns the gaps."""

    def run_and_check(title, cluster, driver, rounds, **options):
        writers, names, moments = run(cluster, database, driver, rounds, options)
        writers.verify(f"{title}, {driver}, seed {SEED}", moments)
        gaps = writers.history.gaps(moments)
        for name, off, on in zip(names, gaps[::2], gaps[1::2], strict=True):
            print(f"  {name}: gap {off:.2f} s at the stop, {on:.2f} s at the start")
        assert replicas_agree(cluster.addresses, database)
        return gaps

    return run_and_check


@pytest.mark.timeout(900)
@pytest.mark.parametrize("driver", ["sync", "aio"])
def test_rolling_restart_pauses_writes_only_briefly(driver, check):
    with LocalCluster(3) as cluster:
        assert max(check("restarts", cluster, driver, ROUNDS)) < LONGEST_GAP


@pytest.mark.timeout(900)
def test_restarts_beside_a_plain_libdqlite_member_pause_writes_only_briefly(database):
    """That one answers a new leader on its connection to the earlier process, so it is not heard.

    When the old leader has stopped, each commit needs that answer.
    """
    with beside_plain(3) as cluster, Client(cluster.addresses) as client:
        stops = []
        with Writers(Target(cluster.addresses, database), clients=3) as writers:
            for turn in range(1, 10 * ROUNDS):
                new, old = turn % 2, 1 - turn % 2
                cluster.restart(new)
                wait_until(lambda: client.health(2.0).is_healthy, failure=client.health)
                client.transfer(cluster.members[new].id)
                writers.wait_for_more(3)
                stops.append(time.monotonic())
                cluster.kill(old)
                writers.wait_for_more(20)
        writers.verify("restarts beside another program", stops)
        assert max(writers.history.gaps(stops)) < 2


@pytest.mark.slow
@pytest.mark.upgrade
@pytest.mark.timeout(900)
@pytest.mark.parametrize("driver", ["sync", "aio"])
def test_plain_libdqlite_members_are_replaced_by_ours_without_losing_writes(driver, check):
    """With the directories as they are."""
    with LocalCluster(3, launcher=plain(), **PATIENT) as cluster:
        check("other members", cluster, driver, 1, **PATIENT)
