"""Runs the quickstart as its users do, in a process of its own."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
import sys
import uuid
from pathlib import Path

import pytest
from sqlalchemy import create_engine, text

from dqlite_node.quickstart.errors import QuickstartError
from dqlite_node.quickstart.zonetable import read_zone_table
from tests.support.deployments import PATIENCE
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

#: `python -m dqlite_node` with members that elect only after 3 s of silence. An election that the
#: demo has not caused would fail its migration or its import.
PATIENT = """
import functools, runpy, dqlite_node
dqlite_node.LocalCluster = functools.partial(dqlite_node.LocalCluster, network_latency_ms=200)
runpy.run_module("dqlite_node", run_name="__main__")
"""
COMMAND = [sys.executable, "-u", "-c", PATIENT, "demo"]


class Demo:
    """A running demo; everything it starts is known by a word in its environment."""

    def __init__(self, *arguments):
        self.mark = f"QUICKSTART_TEST={uuid.uuid4().hex}"
        name, _, value = self.mark.partition("=")
        self.process = subprocess.Popen(
            [*COMMAND, *arguments],
            env={**os.environ, name: value, "COLUMNS": "200"},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def processes(self):
        """Ids of the live processes that descend from the demo, itself included."""
        found = []
        for entry in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if self.mark.encode() in (entry / "environ").read_bytes():
                    found.append(int(entry.name))
        return found

    def lines(self):
        """What it prints, line by line until its end."""
        return iter(self.process.stdout.readline, "")

    def end(self):
        """Wait for the end; return the exit status and the output."""
        output, _ = self.process.communicate(timeout=PATIENCE)
        return self.process.returncode, output


@pytest.fixture
def start():
    demos = []

    def run(*arguments):
        demos.append(Demo(*arguments))
        return demos[-1]

    yield run
    for demo in demos:
        for process in demo.processes():
            with contextlib.suppress(ProcessLookupError):
                os.kill(process, signal.SIGKILL)
        demo.process.wait()
        demo.process.stdout.close()


@pytest.mark.programs
def test_quickstart_succeeds_and_leaves_no_process(start):
    demo = start()
    status, output = demo.end()
    assert status == 0, output
    assert "Warning" not in output
    assert demo.processes() == []


@pytest.mark.release
@pytest.mark.programs
def test_keep_leaves_a_usable_cluster_until_ctrl_c(start):
    demo = start("--keep")
    url = next(match[0] for line in demo.lines() if (match := re.search(r"dqlite://[^\s']+", line)))
    engine = create_engine(url)
    with engine.connect() as connection:
        zones = connection.scalar(text("SELECT count(*) FROM zones"))
    engine.dispose()
    assert zones > 300
    demo.process.send_signal(signal.SIGINT)
    status, output = demo.end()
    assert status == 0, output
    assert demo.processes() == []


@pytest.mark.release
@pytest.mark.programs
@pytest.mark.parametrize(("number", "steps"), [(signal.SIGTERM, 0), (signal.SIGINT, 4)])
def test_interrupts_leave_no_process(start, number, steps):
    demo = start()
    wait_until(lambda: len(demo.processes()) > 3, PATIENCE, 0.1)
    done = (line for line in demo.lines() if line.startswith("ok "))
    for _ in range(steps):  # the fifth takes seconds anywhere: it writes through a failover
        next(done)
    demo.process.send_signal(number)
    status, output = demo.end()
    assert status == 130, output
    assert demo.processes() == []


def test_missing_tzdata_raises_a_quickstart_error(tmp_path):
    with pytest.raises(QuickstartError):
        read_zone_table(tmp_path)


@pytest.mark.programs
def test_a_system_without_time_zones_uses_the_package(tmp_path, monkeypatch):
    monkeypatch.setattr("dqlite_node.quickstart.zonetable.ZONEINFO", tmp_path)
    assert "GB" in {country.code for country in read_zone_table()}


def test_zone_table_is_parsed_into_countries_zones_and_coordinates(tmp_path):
    (tmp_path / "iso3166.tab").write_text("#c\nGB\tBritain (UK)\nAQ\tAntarctica\nZZ\tNone\n")
    (tmp_path / "zone.tab").write_text(
        "#c\nGB\t+513030-0000731\tEurope/London\nAQ\t-6617+11031\tAntarctica/Casey\tCasey\n"
    )
    britain, antarctica = read_zone_table(tmp_path)
    assert (britain.name, antarctica.code) == ("Britain (UK)", "AQ")
    (london,), (casey,) = britain.zones, antarctica.zones
    assert (london.name, london.comment, casey.comment) == ("Europe/London", None, "Casey")
    assert london.latitude == pytest.approx(51.508333, abs=1e-5)
    assert casey.latitude == pytest.approx(-66.283333, abs=1e-5)
    assert casey.longitude == pytest.approx(110.516666, abs=1e-5)
