"""Disks fill up under writers: members leave in order, return by themselves, and nobody differs.

make faults ARGS="tests/faults/test_disk_full.py"     # ROUNDS=1 a case, SEED=...

Each member has a tmpfs of its own, so root is needed.
"""

from __future__ import annotations

import os
import random
import time
from contextlib import ExitStack

import pytest

from dqlite_dbapi import Client
from dqlite_node import LocalCluster
from dqlite_node.channel import NO_SPACE, SERVING
from dqlite_node.control.supervisor import NodeState
from dqlite_node.data.directory.contents import MIB
from tests.faults.matrix.workloads import Target
from tests.faults.matrix.workloads.writers import Writers
from tests.faults.replicas import replicas_agree
from tests.support.disks import Disks
from tests.support.waiting import wait_until

BULK = 20_000
ROUNDS = int(os.environ.get("ROUNDS", "1"))
SEED = int(os.environ.get("SEED", str(random.SystemRandom().getrandbits(32))))
AWAY = (NO_SPACE, NodeState.DISK_ERROR.value)  #: the latter if a write fails before it has left
NOTICED = 10.0  #: seconds in which a member must have left, or be back
FULL = 3.0  #: seconds for which it goes on like that


@pytest.fixture
def disks(tmp_path):
    with ExitStack() as stack:
        yield Disks([tmp_path / f"member{number}" for number in (1, 2, 3)], stack)


def wait_for(statuses, members):
    """Seconds until each of them has one of the statuses."""
    began = time.monotonic()
    wait_until(
        lambda: all(member.status in statuses for member in members),
        NOTICED,
        0.02,
        lambda: [member.status for member in members],
    )
    return time.monotonic() - began


def fill_and_free(cluster, disks, writers, victims, left):
    """One round; gives what it measured, in seconds."""
    writers.wait_for_more(200)
    began = time.monotonic()
    for number in victims:
        disks.fill(number, left)
    members = [cluster.members[number] for number in victims]
    out = wait_for(AWAY, members)
    if len(victims) == 1:
        writers.wait_for_more(100)
    time.sleep(FULL)
    freed = time.monotonic()
    for number in victims:
        disks.free(number)
    back = wait_for([SERVING], members)
    writers.wait_for_more(200)
    return began, freed, out, back


@pytest.mark.timeout(900)
@pytest.mark.parametrize("left", [0, 20 * MIB], ids=["full", "nearly_full"])
@pytest.mark.parametrize("victims", ["leader", "follower", "two"])
def test_full_disks_lose_no_write_and_members_recover_when_space_is_freed(
    disks, tmp_path, database, victims, left
):
    choose = random.Random(SEED)
    moments, spans = [], []
    with LocalCluster(3, directory=tmp_path, restart=3) as cluster:
        with Writers(Target(cluster.addresses, database), bulk=BULK) as writers:
            for _ in range(ROUNDS):
                leader = cluster.leader_index()
                follower = (leader + choose.choice([1, 2])) % 3
                chosen = {"leader": [leader], "follower": [follower], "two": [leader, follower]}
                began, freed, *took = fill_and_free(cluster, disks, writers, chosen[victims], left)
                moments += [began, freed]
                spans.append([round(each, 2) for each in took])
        writers.verify(f"seed {SEED}: {victims}, {left // MIB} MiB left", moments)
        print(f"  left after and back after (s): {spans}")
        assert replicas_agree(cluster.addresses, database)
        with Client(cluster.addresses) as client:
            wait_until(lambda: client.health(2.0).is_healthy)  # the last one has caught up


def test_member_started_on_a_full_disk_waits_for_free_space(disks, tmp_path):
    """As after a crash that the full disk caused."""
    with LocalCluster(1, directory=tmp_path) as cluster:
        (member,) = cluster.members
        cluster.stop(0)
        disks.fill(0, 0)
        member.start()
        assert member.status == NO_SPACE
        disks.free(0)
        wait_for([SERVING], [member])
        assert cluster.wait_leader() == member.address
