"""A crash is noticed although the member was started again; a kill is no crash."""

from __future__ import annotations

import os
import signal
import time

import pytest

from dqlite_node import LocalCluster
from tests.support.crashes import crashes

pytestmark = pytest.mark.slow


@pytest.mark.crashes
@pytest.mark.parametrize(("number", "expected"), [(signal.SIGABRT, 1), (signal.SIGKILL, 0)])
def test_crash_detector_counts_crashes_but_not_kills(number, expected):
    with crashes() as found, LocalCluster(1, restart=1) as cluster:
        (member,) = cluster.members
        before = member.pid
        os.kill(before, number)
        while member.pid in (None, before):
            time.sleep(0.01)
    assert len(found) == expected
