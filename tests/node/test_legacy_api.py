"""What earlier releases offered."""

from __future__ import annotations

import logging
import subprocess
import sys

import pytest

import dqlite_node
from dqlite_node import App, LocalCluster
from dqlite_node.local import LocalCluster as EarlierLocalCluster
from dqlite_node.tls import TLSFiles, load

pytestmark = pytest.mark.slow


def test_old_module_paths_still_export_the_same_classes():
    assert EarlierLocalCluster is LocalCluster
    assert TLSFiles is dqlite_node.TLSFiles


def test_tls_load_checks_a_certificate(certificates):
    assert load(certificates.member(), "127.0.0.1:9001").own.roles == {"member"}
    with pytest.raises(dqlite_node.NodeStartError, match="TLS cannot be used"):
        load(certificates.member("client"), "127.0.0.1:9001")


def test_old_member_options_and_attributes_still_work(own_log, port, tmp_path):
    with LocalCluster(1, in_process=True) as cluster:
        assert "in_process has no effect" in own_log.text
        cluster.members[0].wait_level(20)
    own_log.clear()
    with own_log.at_level(logging.WARNING):
        LocalCluster(1, in_process=False).close()
    assert not own_log.text
    with App(tmp_path / "member", f"127.0.0.1:{port}") as app:
        app.ready(20)
        assert app.failure is None
        app.node.kill()


def test_an_unknown_option_is_refused():
    with pytest.raises(TypeError, match="no option nothing"):
        LocalCluster(1, nothing=1)


def test_features_function_and_command_still_report_support():
    assert dqlite_node.is_recommended()
    assert all(dqlite_node.features().values())
    shown = subprocess.run(
        [sys.executable, "-m", "dqlite_node", "features"],
        check=True,
        capture_output=True,
        text=True,
    ).stdout
    assert dqlite_node.engine_version() in shown
    assert "yes describe_last_entry" in shown
