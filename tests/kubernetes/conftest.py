"""Tests on a private Kubernetes cluster (`make kubernetes`), which share one StatefulSet."""

from __future__ import annotations

import os

import pytest

from tests.kubernetes.cluster import GUIDE, ROOT, Cluster, examples
from tests.support.reader import quoted

REPORT = pytest.StashKey[list[str]]()


@pytest.fixture(scope="session")
def cluster(request, tmp_path_factory):
    """The StatefulSet after the guide's commands, with an application that writes."""
    if os.environ.get("PRIVATE_KUBERNETES") != "1":
        pytest.fail("run `make kubernetes`: these tests delete pods and volumes", pytrace=False)
    report = request.config.stash.setdefault(REPORT, [])
    with Cluster(tmp_path_factory.mktemp("kubernetes"), report) as made:
        made.run(f"(cd {ROOT} && {quoted(GUIDE, 'docker build')})")
        made.push("books:1")
        with made.step("first start"):
            (start,) = examples("test_first_start", GUIDE)
            made.run(start)
            made.start_application()
        yield made


def pytest_terminal_summary(terminalreporter, config):
    terminalreporter.section("steps")
    for line in config.stash.get(REPORT, []):
        terminalreporter.write_line(line)
