"""Leaders lose commits under load: `ROUNDS=200 make hazards ARGS="-s -k lose_commits"`."""

from __future__ import annotations

import os
import random
from itertools import cycle, islice

import pytest

from dqlite_node import LocalCluster
from tests.faults.lost_entries import DATABASE, FAULTS, Trial
from tests.faults.replicas import different_files
from tests.faults.small import SMALL

pytestmark = pytest.mark.slow

ROUNDS = int(os.environ.get("ROUNDS", "2"))


@pytest.mark.timeout(120 + 60 * ROUNDS)
@pytest.mark.parametrize(("options", "first"), [({}, 0), (SMALL, 1)], ids=["default", "small"])
def test_when_leaders_lose_commits_no_client_has_seen_their_rows(tmp_path, options, first):
    """They begin with different faults, so that two rounds of each have all kinds."""
    seed = int(os.environ.get("SEED") or random.randrange(10**9))
    with LocalCluster(3, directory=tmp_path, network_latency_ms=30, **options) as cluster:
        trial = Trial(cluster, seed)
        for number, fault in enumerate(islice(cycle(FAULTS), first, first + ROUNDS), 1):
            trial.play(fault)
            findings = trial.judge()
            assert not findings, f"SEED={seed}, round {number}, {fault.__name__}: {findings}"
    print(f"{ROUNDS} rounds, {trial.ledger.acknowledged} rows; {dict(trial.ledger.errors)}")
    print(trial.deltas)
    assert trial.deltas.rebuilt
    assert trial.ledger.seen
    assert not different_files([member.data_dir for member in cluster.members], DATABASE)
