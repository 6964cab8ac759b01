"""Kills between any two file operations, and power cuts: `make outages`, one trial at a time."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from tests.faults.outages.outage import FILE_SYSTEMS
from tests.faults.outages.situations import SITUATIONS
from tests.faults.outages.trial import KILL


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("outage", [KILL, *FILE_SYSTEMS])
@pytest.mark.parametrize("situation", SITUATIONS)
def test_members_start_with_all_rows_and_equal_copies(request, situation, outage):
    command = ["-m", "tests.faults.outages", "--situation", situation, "--outage", outage]
    if repeats := os.environ.get("REPEATS"):  # kills after each sort of file operation
        command += ["--repeats", repeats]
    done = subprocess.run([sys.executable, *command], cwd=request.config.rootpath, check=False)
    assert done.returncode == 0
