"""Status, metrics, the page and `doctor` show the members' caches, and how far a COMMIT is."""

from __future__ import annotations

import json
from contextlib import closing
from dataclasses import replace

import pytest

from dqlite_dbapi import Client, LargeCommit, Replication, WriteLock, connect
from dqlite_dbapi.cli.status import as_json, table_lines
from dqlite_dbapi.cli.status_server import page
from dqlite_dbapi.cli.status_server.metrics import HealthGauges
from dqlite_dbapi.protocol.health import Probe, Survey
from dqlite_node import LocalCluster
from tests.support.status_site import ask, served
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

MIB = 2**20


@pytest.fixture(scope="module")
def member():
    """It has read four times its cache."""
    with LocalCluster(1, cache_size=MIB) as cluster:
        with closing(connect(cluster.addresses, autocommit=True)) as db:
            db.execute("CREATE TABLE t AS SELECT randomblob(?) AS b", (4 * MIB,))
        cluster.restart(0)
        with closing(connect(cluster.addresses)) as db:
            assert db.execute("SELECT length(hex(b)) FROM t").fetchall() == [(8 * MIB,)]
        yield cluster.members[0]


def test_json_status_reports_cache_statistics(run, member):
    done = run("cluster", "status", member.address, "--json", "--timeout", 10)
    state = json.loads(done.stdout)
    cache = state["members"][0]["cache"]
    assert cache["size"] == MIB
    assert cache["used"] > MIB // 2
    assert cache["misses"] > 700
    assert state["commits"] == []


@pytest.mark.parametrize("command", [("cluster", "status"), ("doctor",)], ids=["status", "doctor"])
def test_status_and_doctor_print_cache_statistics(run, member, command):
    done = run(*command, member.address, "--timeout", 10)
    (line,) = (each for each in done.stdout.splitlines() if f"cache of {member.address}" in each)
    assert " of 1 MiB, " in line
    assert "% misses" in line


def test_status_page_and_metrics_report_cache_statistics(member):
    with served(member.address) as site:
        size = f'dqlite_cache_size_bytes{{node="{member.address}"}} 1.048576e+06'
        wait_until(lambda: size in ask(site, "/metrics")[2] and " of 1 MiB<" in ask(site, "/")[2])
        assert "dqlite_cache_misses_total{" in ask(site, "/metrics")[2]


def test_metrics_report_replication_traffic(member):
    with Client(member.address) as client:
        health = client.health(10)
    (alone,) = health.members
    assert alone.replication == Replication(0, 0, 0, 0)
    gauges = HealthGauges(None)
    gauges.update(replace(health, members=(replace(alone, replication=Replication(9, 3, 2, 1)),)))
    values = {sample.name: sample.value for each in gauges.collect() for sample in each.samples}
    names = ("sent_bytes", "sent_deltas", "rebuilds", "failed_rebuilds")
    assert [values[f"dqlite_replication_{name}_total"] for name in names] == [9, 3, 2, 1]


def test_progress_of_a_large_commit_appears_in_all_status_outputs(member):
    with Client(member.address) as client:
        commit = LargeCommit(7, "<b>\x1b", 1_200_000_000, 3_000_000_000)
        health = replace(client.health(10), commits=(commit,))
    progress = "1,200.0 of 3,000.0 MB (40 %)"
    assert as_json(health)["commits"] == [commit._asdict()]
    (line,) = (each for each in table_lines(health) if each.startswith("COMMIT"))
    assert line.endswith(f"session 7: {progress}")
    assert "\x1b" not in line
    assert progress in page._commits(health)
    assert "<b>" not in page._commits(health)
    gauges = HealthGauges(None)
    gauges.update(health)
    values = {each.name: each.samples[0].value for each in gauges.collect() if each.samples}
    assert values["dqlite_commit_sent_bytes"] == commit.sent
    assert values["dqlite_commit_size_bytes"] == commit.size


def test_health_does_not_advise_terminating_a_running_commit():
    locks = tuple(WriteLock(f"d{n}", n, "h2:1", 60.0, None, 0, "COMMIT") for n in (7, 8))
    survey = Survey(["h1:1"])
    survey.add(Probe("h1:1", "h1:1", write_locks=locks, commits=(LargeCommit(7, "d7", 1, 2),)))
    (warning,) = (each for each in survey.health().warnings if "terminate" in each)
    assert "'d8'" in warning
