"""Tests on a Docker engine (`make containers`). They need no member outside the containers."""

from __future__ import annotations

import os
import shutil
import subprocess

import pytest

from tests.containers.project import ROOT, Project


@pytest.fixture
def project(tmp_path):
    """A copy of the repository, since the manual's commands write `.env`."""
    if os.environ.get("OWN_DOCKER") != "1":
        pytest.fail("run `make containers`; OWN_DOCKER=1 lets it use your Docker", pytrace=False)
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    clone = tmp_path / "clone"
    for name in subprocess.check_output(command, cwd=ROOT, text=True).split("\0"):
        if (ROOT / name).is_file():
            (clone / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, clone / name)
    with Project(clone) as made:
        yield made
