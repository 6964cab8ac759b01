"""Clients whose addresses lead to two clusters."""

from __future__ import annotations

import socket
import subprocess
import sys
from contextlib import closing

import pytest
import sqlalchemy

from dqlite_dbapi import Client, ClusterConflict

pytestmark = pytest.mark.slow


@pytest.fixture
def both(cluster, single):
    """Addresses of two clusters."""
    cluster.wait_leader()
    return [*single.addresses, *cluster.addresses]


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    """On a busy machine a member may take longer than a client waits for it."""
    monkeypatch.setattr("dqlite_dbapi.protocol.leader.same_cluster_check.GRACE", 5.0)
    monkeypatch.setattr("dqlite_dbapi.protocol.leader.same_cluster_check.MAX_WAIT", 5.0)


def test_conflict_error_names_both_clusters(driver_connect, both, database):
    with pytest.raises(ClusterConflict) as caught:
        driver_connect(both, database)
    assert all(address in str(caught.value) for address in both)
    assert not caught.value.is_retryable


def test_health_check_does_not_hide_the_cluster_conflict(both):
    with Client(both) as client:
        assert client.health(10).strangers
        with pytest.raises(ClusterConflict):
            client.leader()


def test_sqlalchemy_reports_the_cluster_conflict(both):
    engine = sqlalchemy.create_engine(f"dqlite://{both[0]}/app?host={both[1]}")
    with pytest.raises(sqlalchemy.exc.OperationalError, match="two clusters"):
        engine.connect()


def test_cli_reports_the_cluster_conflict(both):
    patient = (
        "import dqlite_dbapi.protocol.leader.same_cluster_check as s; s.GRACE = s.MAX_WAIT = 5"
    )
    program = f"{patient}; import runpy; runpy.run_module('dqlite_dbapi', run_name='__main__')"
    words = [sys.executable, "-c", program, "sql", ",".join(both), "SELECT 1"]
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    assert done.returncode == 3
    assert all(address in done.stderr for address in both)


def test_a_silent_address_is_not_waited_for(driver_connect, single, database, monkeypatch):
    monkeypatch.setattr("dqlite_dbapi.protocol.leader.same_cluster_check.GRACE", 0.1)
    monkeypatch.setattr("dqlite_dbapi.protocol.leader.same_cluster_check.MAX_WAIT", 3600.0)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        addresses = [*single.addresses, f"127.0.0.1:{silent.getsockname()[1]}"]
        with closing(driver_connect(addresses, database)) as connection:
            assert connection.execute("SELECT 1").fetchall() == [(1,)]
