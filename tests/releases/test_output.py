"""Scripts and monitors find the JSON keys, routes and metrics that the last release gave them."""

from __future__ import annotations

import json
import sys
from contextlib import closing

import pytest
from prometheus_client.parser import text_string_to_metric_families

from dqlite_dbapi import connect
from dqlite_node import LocalCluster
from tests.releases.builds import run
from tests.releases.marks import BUILD_TIMEOUT
from tests.support.status_site import served, until
from tests.support.waiting import wait_until

pytestmark = BUILD_TIMEOUT


@pytest.fixture
def url(secret_file, monkeypatch):
    """A member with a secret, and with a write lock to report."""
    monkeypatch.setenv("DQLITE_SECRET_FILE", secret_file)
    with LocalCluster(1) as cluster, closing(connect(cluster.addresses, "shop")) as db:
        db.execute("BEGIN IMMEDIATE")
        db.execute("CREATE TABLE item (name)")
        yield f"dqlite://{cluster.addresses[0]}"


def keys(value, path):
    """Yield the path of each key, at any depth."""
    if isinstance(value, dict):
        for key, each in value.items():
            yield f"{path}.{key}"
            yield from keys(each, f"{path}.{key}")
    elif isinstance(value, list):
        for each in value:
            yield from keys(each, f"{path}[]")


def json_keys(python, url, user):
    commands = {
        "cluster status": ("--timeout", "30"),
        "cluster verify": (),
        "user add": (user, "--role", "reader"),
        "user rotate": (user,),
        "user list": (),
    }
    for name, arguments in commands.items():
        output = run(python, "-m", "dqlite_dbapi", *name.split(), url, *arguments, "--json")
        yield from keys(json.loads(output), name)


def metrics(python, url):
    """Ask each route, and return the name and type of each metric."""
    with served(url, "--timeout", "30", python=str(python)) as site:
        for route in ("/readyz", "/livez", "/"):
            until(site, route, 200)
        wait_until(lambda: "dqlite_quorum_ok" in until(site, "/metrics", 200))
        families = text_string_to_metric_families(until(site, "/metrics", 200))
        return {(family.name, family.type) for family in families}


def test_json_keys_are_kept(last_python, url):
    before = set(json_keys(last_python, url, "ada"))
    assert "cluster status.write_locks[].database" in before
    assert not before - set(json_keys(sys.executable, url, "bob"))


def test_routes_and_metrics_are_kept(last_python, url):
    before = metrics(last_python, url)
    assert ("dqlite_quorum_ok", "gauge") in before
    assert not before - metrics(sys.executable, url)
