"""The workload `serial` of the matrix on loopback, as a test that `make sanitize` can run.

`COMMITS` is the number of commits under each fault.
"""

from __future__ import annotations

import os
import random

import pytest

from tests.faults.matrix.plans import USUAL, Choice, plan
from tests.faults.matrix.report import line
from tests.faults.matrix.runner import run_pair
from tests.faults.matrix.workloads.serial import KEY_MODES


@pytest.mark.timeout(3600)
@pytest.mark.parametrize(
    ("fault", "keys"),
    [
        *(("kill leader", keys) for keys in KEY_MODES),
        ("stop leader", "ordered"),
        ("membership change", "ordered"),
    ],
)
def test_concurrent_transactions_are_serializable(fault, keys, tmp_path, monkeypatch):
    monkeypatch.setenv("KEYS", keys)
    [pair] = plan(
        [Choice(USUAL, "serial", fault)],
        seconds=10,
        clients=8,
        seed=random.getrandbits(32),
        folder=tmp_path,
        is_local=True,
        commits=int(os.environ.get("COMMITS", "1000")),
    )
    result = run_pair(pair)
    print(line(result))
    assert result.passed, line(result)
