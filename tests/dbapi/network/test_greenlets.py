"""gevent and eventlet may patch Python before or after the driver is imported, or used."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from dqlite_node import LocalCluster

pytestmark = [pytest.mark.release, pytest.mark.programs]

PROGRAM = Path(__file__).with_name("green_program.py")
LIBRARIES = ["gevent", "eventlet"]


def run(library, moment, cluster, fail, **options):
    """Run the program, and call `fail` before its last step."""
    options |= {"target": cluster.addresses, "busy_timeout": 15}
    line = [sys.executable, PROGRAM, library, moment, json.dumps(options)]
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen(line, text=True, **pipes) as program:
        try:
            if "find_the_next_leader\n" in program.stdout:
                fail()
            output, errors = program.communicate("\n")
        finally:
            program.kill()
    assert (output, program.returncode) == ("done\n", 0), errors
    assert "dqlite_dbapi" not in errors  # no traceback of a worker


@pytest.mark.parametrize(
    ("library", "moment"),
    [
        *((each, moment) for each in LIBRARIES for moment in ("first", "forked", "connected")),
        ("gevent", "imported"),
        ("gevent without threads", "first"),
    ],
)
def test_driver_cooperates_with_greenlets_across_a_failover(victims, database, library, moment):
    def kill_leader():
        victims.kill(victims.addresses.index(victims.wait_leader(20)))

    run(library, moment, victims, kill_leader, database=database)


@pytest.fixture(scope="module")
def secured(certificates):
    with LocalCluster(1, tls=certificates.member()) as cluster:
        yield cluster


@pytest.mark.parametrize("library", LIBRARIES)
@pytest.mark.parametrize(
    ("moment", "own_context"), [("first", False), ("connected", False), ("forked", True)]
)
def test_driver_cooperates_with_greenlets_over_tls(
    secured, certificates, database, library, moment, own_context
):
    def restart():
        secured.kill(0)
        secured.restart(0)

    options = {**certificates.options(), "own_context": own_context}
    run(library, moment, secured, restart, database=database, **options)
