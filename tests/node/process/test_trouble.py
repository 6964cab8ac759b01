"""What a member knows to be wrong reaches everybody who asks for the cluster's health."""

from __future__ import annotations

import json
import subprocess
import sys
import threading
from contextlib import ExitStack, closing, suppress

import pytest

from dqlite_dbapi import Client, OperationalError, connect
from dqlite_dbapi.cli.status import DEGRADED, HEALTHY, table_lines
from dqlite_dbapi.cli.status_server.metrics import HealthGauges
from dqlite_node.cli import doctor
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.process.peer_profiles import PeerProfiles
from dqlite_node.settings import Settings
from tests.support.status_site import served, until

pytestmark = pytest.mark.slow


def command(*words):
    line = [sys.executable, "-m", "dqlite_dbapi", "cluster", *words, "--timeout", "10"]
    return subprocess.run(line, capture_output=True, text=True, check=False)


def trouble_gauge(health):
    gauges = HealthGauges(None)
    gauges.update(health)
    (family,) = (each for each in gauges.collect() if each.name == "dqlite_node_trouble")
    return [sample.value for sample in family.samples]


@pytest.mark.release
def test_two_simultaneous_problems_are_reported_until_each_is_resolved(
    make_node, tmp_path, eventually
):
    """The archive is away, and clients take all connections. The member stays in service."""
    archive = tmp_path / "archive"
    archive.mkdir()
    node = make_node(archive=archive, launcher=["prlimit", "--nofile=128"])
    with node, Client(node.address) as client, ExitStack() as clients:
        node.wait_caught_up()
        eventually(lambda: any(archive.iterdir()))
        archive.rename(tmp_path / "away")
        node.open_db("shop")
        node.exec("CREATE TABLE sale (price)")
        with suppress(OperationalError):
            while True:
                clients.enter_context(closing(connect(node.address)))
        eventually(lambda: "file descriptors" in node.trouble and "archive" in node.trouble, 60)
        (member,) = client.health(10).members
        assert "file descriptors" in member.trouble
        assert "the archive" in member.trouble

        clients.close()
        eventually(lambda: "file descriptors" not in node.trouble)
        health = client.health(10)
        assert (health.is_healthy, health.is_complete) == (False, True)
        warning = f"{node.address} reports: the archive"
        assert any(warning in line for line in table_lines(health))
        assert any(warning in fact.advice for fact in doctor.cluster(client.options, 10))
        assert trouble_gauge(health) == [1]
        status = command("status", node.address, "--json")
        assert status.returncode == DEGRADED
        assert "the archive" in json.loads(status.stdout)["members"][0]["trouble"]
        assert command("ready", node.address).returncode == 0
        with served(node.address) as site:
            assert until(site, "/readyz", 200) == "ok\n"
            eventually(lambda: warning in until(site, "/", 200))
        node.wait_ready(0)

        (tmp_path / "away").rename(archive)
        eventually(lambda: not node.trouble)
        assert trouble_gauge(client.health(10)) == [0]
        assert command("status", node.address).returncode == HEALTHY


def test_waiting_member_reports_which_peers_it_waits_for(machines, eventually):
    here = machines(2)
    node = here.node(0)
    node.start()
    eventually(lambda: node.trouble)
    with Client(node.address) as client:
        (member,) = client.health(10).members
    assert (
        f"waiting for the other members of the new cluster: {here.addresses[1]}" in member.trouble
    )


def test_problem_reports_hide_archive_credentials(tmp_path):
    settings = Settings("h0:1", "h0:1", str(tmp_path), None, 1, ())
    peers = PeerProfiles(settings, MemberList(settings), 1, threading.Event())
    peers.set_trouble("the archive s3://key:secret@bucket/a?sig=secret lacks rows; what now?")
    assert peers.profile().trouble == "the archive s3://bucket/a lacks rows; what now?"


def test_a_sole_member_names_a_damaged_id(make_node, eventually):
    with make_node(node_id=None) as member:
        before = member.id
    info = member.data_dir / "info.yaml"
    info.write_text(info.read_text().replace(str(before), str(before + 4)))
    with make_node(node_id=None) as member:
        eventually(lambda: f"{info} has the id {before + 4}" in member.trouble)
