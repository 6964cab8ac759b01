"""`dqlite-py cluster verify`. Copies that differ: tests/node/cluster/replica/test_verifier.py."""

from __future__ import annotations

import json

import pytest

from dqlite_node import LocalCluster

pytestmark = pytest.mark.slow


def test_verify_reports_equal_copies(run, books, cluster):
    done = run("cluster", "verify", books)
    assert done.exit_code == 0
    assert f"the copies of {', '.join(sorted(cluster.addresses))} are equal" in done.stdout
    found = json.loads(run("cluster", "verify", books, "--json").stdout)
    assert found.pop("entry") > 0
    empty = {"skipped": {}, "differing": {}, "undecided": {}, "damaged": [], "unchecked": []}
    assert found == {"verified": True, "compared": sorted(cluster.addresses), **empty}


def test_verify_accepts_an_infinite_timeout(run, single):
    assert run("cluster", "verify", single.addresses[0], "--timeout", "inf").exit_code == 0


def test_verify_says_that_a_single_member_has_no_other_copy(run, single):
    done = run("cluster", "verify", single.addresses[0])
    assert (done.exit_code, "there is no other copy" in done.stdout) == (0, True)


def test_verify_fails_while_a_member_is_down(run):
    with LocalCluster(3, network_latency_ms=60) as cluster:
        cluster.kill(follower := (cluster.leader_index() + 1) % 3)
        done = run("cluster", "verify", ",".join(cluster.addresses))
    assert done.exit_code == 3
    assert f"{cluster.addresses[follower]} was not compared" in done.stdout
