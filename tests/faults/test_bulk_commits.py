"""The workload `bulk` of the matrix on loopback, as a test that `make sanitize` can run.

`COMMITS` is the number of commits under each fault.
"""

from __future__ import annotations

import os
import random

import pytest

from tests.faults.matrix.plans import USUAL, Choice, plan
from tests.faults.matrix.report import line
from tests.faults.matrix.runner import run_pair


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("fault", ["kill leader", "stop leader", "membership change"])
def test_successor_keeps_a_prefix_of_pipelined_commits(fault, tmp_path):
    [pair] = plan(
        [Choice(USUAL, "bulk", fault)],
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
