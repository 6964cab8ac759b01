"""The ports of the tests' own servers."""

from __future__ import annotations

import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from dqlite_node import LocalCluster
from tests.support.fakeserver import FakeServer

pytestmark = pytest.mark.slow

COUNT = 300
OTHER_WORKER = f"""
from tests.support.ports import listener
for _ in range({COUNT}):
    with listener() as each:
        print("%s:%d" % each.getsockname())
"""


def test_no_address_is_used_twice_not_even_by_another_worker():
    used = []
    for _ in range(COUNT // 3):
        with closing(LocalCluster(2)) as cluster, FakeServer(print) as server:
            used += [*cluster.addresses, server.address]
    command = [sys.executable, "-c", OTHER_WORKER]
    used += subprocess.check_output(command, cwd=Path(__file__).parents[1], text=True).split()
    assert len(set(used)) == 2 * COUNT
