"""Certificates are replaced, again and again, under writers and restarts: nobody notices.

The authority is replaced as well, with both trusted in between.
"""

from __future__ import annotations

import os
import time

import pytest

import dqlite_dbapi
from dqlite_node import LocalCluster
from tests.faults.matrix.workloads import Target
from tests.faults.matrix.workloads.writers import Writers
from tests.support.rotation import NOTICED, Rotation

ROUNDS = int(os.environ.get("ROUNDS", "6"))


def fresh_connection(cluster, options):
    connection = dqlite_dbapi.connect(cluster.addresses, "probe", autocommit=True, **options)
    connection.execute("CREATE TABLE IF NOT EXISTS t (a)")
    connection.close()


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    """Three members, and the places of their certificates."""
    rotation = Rotation(tmp_path_factory.mktemp("rotation"))
    rotation.new_authority()
    with LocalCluster(3, tls=rotation.members.files) as cluster:
        yield cluster, rotation


def pairs_under_load(cluster, rotation, writers):
    """New pairs and a restart of a member in each round; gives when the rounds began."""
    moments = []
    for number in range(ROUNDS):
        writers.wait_for_more(100)
        moments.append(time.monotonic())
        rotation.new_pairs()
        time.sleep(NOTICED)
        member = cluster.members[number % len(cluster.members)]
        member.stop()
        member.start()
        member.wait_caught_up()
        fresh_connection(cluster, rotation.clients.files.client_options)
    writers.wait_for_more(100)
    return moments


def authority_under_load(cluster, rotation, writers):
    """Writers lose their connections with the old authority, and come back with the new one."""
    moments = [time.monotonic()]
    rotation.new_authority()
    time.sleep(NOTICED)
    fresh_connection(cluster, rotation.clients.files.client_options)
    writers.wait_for_more(100)
    return moments


def pairs_of_the_new_authority(cluster, rotation, writers):
    """Members and clients that start now know the new authority only."""
    return pairs_under_load(cluster, rotation, writers)


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "change", [pairs_under_load, authority_under_load, pairs_of_the_new_authority]
)
def test_certificate_rotation_under_load_loses_no_write(secured, database, change):
    cluster, rotation = secured
    target = Target(cluster.addresses, database, rotation.clients.files.client_options)
    with Writers(target) as writers:
        moments = change(cluster, rotation, writers)
    writers.verify(change.__name__, moments)
