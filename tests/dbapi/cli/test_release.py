"""The packages have one version, which members show in their log, the status and the metrics."""

from __future__ import annotations

import json
import logging

import click
import pytest

import dqlite_node
import sqlalchemy_dqlite
from dqlite_dbapi import Client, OperationalError, __version__
from dqlite_dbapi.cli.status import as_json, table_lines
from dqlite_dbapi.cli.status_server import page
from dqlite_dbapi.cli.status_server.metrics import HealthGauges
from dqlite_dbapi.protocol import member_queries
from dqlite_dbapi.protocol.health import Probe, Survey
from dqlite_node import LocalCluster
from tests.support.waiting import wait_until


def column(lines):
    """Return the last column of the members' table by the first one, with its heading."""
    rows = [click.unstyle(line).split("|") for line in lines if "|" in line]
    return {row[1].strip(): row[-2].strip() for row in rows}


def releases_in_metrics(health):
    gauges = HealthGauges(None)
    gauges.update(health)
    (info,) = (each for each in gauges.collect() if each.name == "dqlite_node_info")
    return {each.labels["node"]: each.labels["release"] for each in info.samples}


def test_all_packages_have_the_same_version():
    assert dqlite_node.__version__ == sqlalchemy_dqlite.__version__ == __version__


@pytest.mark.slow
def test_a_member_logs_its_release_when_it_starts(caplog):
    caplog.set_level(logging.INFO, "dqlite_node")
    with LocalCluster(1) as cluster:
        line = f"member {cluster.addresses[0]} has started: dqlite-python {__version__}, libdqlite"
        wait_until(lambda: line in caplog.text, 30)


def test_the_commands_show_the_release(run, single):
    (address,) = single.addresses
    state = json.loads(run("cluster", "status", address, "--json", "--timeout", 30).stdout)
    assert [member["release"] for member in state["members"]] == [__version__]
    table = run("cluster", "status", address, "--timeout", 30).stdout
    assert column(table.splitlines()) == {"address": "release", address: __version__}
    assert f", release {__version__}" in run("doctor", address, "--timeout", 30).stdout


def test_members_that_report_no_release_are_shown_as_unknown(cluster, monkeypatch):
    """One has a profile without it, as in 0.1.0; one has none, as those of other programs."""
    earlier, foreign, usual = cluster.addresses
    ask = member_queries.profile

    def altered(session):
        told = json.loads((yield from ask(session)))
        if session.address == foreign:
            raise OperationalError("no such function: dqlite_profile")
        if session.address == earlier:
            del told["release"]
        return json.dumps(told)

    monkeypatch.setattr(member_queries, "profile", altered)
    with Client(cluster.addresses) as client:
        health = client.health(30)
    found = {each["address"]: each["release"] for each in as_json(health)["members"]}
    assert found == {earlier: None, foreign: None, usual: __version__}
    shown = {earlier: "unknown", foreign: "unknown", usual: __version__}
    assert column(table_lines(health)) == {"address": "release", **shown}
    assert releases_in_metrics(health) == shown
    for member in health.members:
        assert page._member(member, "", None).endswith(f">{shown[member.address]}</td></tr>")
    assert not any("release" in warning for warning in health.warnings)


def test_a_member_that_does_not_answer_has_no_release():
    address = "127.0.0.1:9001"
    survey = Survey([address])
    survey.take()
    survey.add(Probe(address, error="connection refused"))
    health = survey.health()
    assert column(table_lines(health))[address] == ""
    assert releases_in_metrics(health) == {}
