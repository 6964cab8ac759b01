"""`dqlite-py doctor`: what it reports on a cluster and a directory."""

from __future__ import annotations

from contextlib import closing

import pytest

import dqlite_dbapi
from dqlite_dbapi.cli import exit_status
from dqlite_node import engine_version
from dqlite_node.data.directory.contents import quarantine
from tests.support.plain import beside_plain
from tests.support.statistics import ORDERS, add_rows
from tests.support.waiting import wait_until


def advice(done):
    return done.stdout.partition("## Versions")[0]


def test_doctor_reports_versions_and_the_leader(run, url, cluster):
    directory = cluster.members[0].data_dir
    done = run("doctor", url, "--data-dir", directory, "--timeout", 10)
    assert dqlite_dbapi.__version__ in done.stdout
    assert engine_version() in done.stdout
    assert cluster.wait_leader() in done.stdout
    assert "- port:" in done.stdout
    assert done.exit_code == (exit_status.DONE if "- none" in advice(done) else exit_status.FAILED)


def test_doctor_names_large_tables_without_statistics(run, url):
    with closing(dqlite_dbapi.connect(url)) as connection:
        connection.executescript(
            f"{ORDERS}; {add_rows(9000)}; CREATE TABLE few (a UNIQUE, b UNIQUE)"
        )
    assert 'no statistics: "orders".' in advice(run("doctor", url, "--timeout", 10))
    assert run("sql", url, "PRAGMA optimize").exit_code == exit_status.DONE
    assert "- statistics" not in run("doctor", url, "--timeout", 10).stdout


def test_doctor_prints_no_password(run, url):
    secret = "correct-horse"
    done = run("doctor", f"{url}?tls_key_password={secret}&slow_query=3", "--timeout", 10)
    assert "tls_key_password" in done.stdout
    assert secret not in done.stdout + done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("size", ["one", "lost"])
def test_doctor_warns_of_a_single_voter_or_a_lost_member(run, size, single, dqlite_cluster):
    if size == "one":
        done = run("doctor", single.addresses[0], "--timeout", 10)
        assert "- quorum:" in advice(done)
        return
    follower = (dqlite_cluster.leader_index() + 1) % 3
    dqlite_cluster.kill(follower)
    done = run("doctor", ",".join(dqlite_cluster.addresses), "--timeout", 3)
    assert dqlite_cluster.addresses[follower] in advice(done)
    assert done.exit_code == exit_status.FAILED


@pytest.mark.parametrize("state", ["missing", "empty", "unreadable", "open to others", "put aside"])
def test_data_directory_problems_get_advice(run, tmp_path, state):
    directory = tmp_path / "member"
    if state != "missing":
        directory.mkdir(mode=0o700)
    if state == "unreadable":
        (directory / "info.yaml").write_text("][")
    if state == "open to others":
        directory.chmod(0o755)
    if state == "put aside":
        (directory / "open-1").write_bytes(bytes(3 << 20))
        quarantine(directory)
    done = run("doctor", "--data-dir", directory)
    named = [line for line in advice(done).splitlines() if "directory" in line or "mode" in line
             or "content" in line or "older-copy" in line]  # fmt: skip
    assert len(named) == (state != "empty")
    assert ("older-copy: 3 MiB" in done.stdout) == (state == "put aside")


@pytest.mark.parametrize(("mode", "is_open"), [(0o2770, False), (0o2775, True), (0o770, True)])
def test_group_access_is_accepted_only_on_a_setgid_volume(run, tmp_path, mode, is_open):
    tmp_path.chmod(mode)
    assert ("chmod" in advice(run("doctor", "--data-dir", tmp_path))) == is_open


def test_paths_in_advice_are_quoted_for_markdown(run, tmp_path):
    directory = tmp_path / "__init__<b>"
    assert f"there is no directory `{directory}`" in advice(run("doctor", "--data-dir", directory))


def test_a_wrong_host_name_is_reported(run):
    done = run("doctor", "nowhere.invalid:9001", "--timeout", 1)
    assert done.exit_code == exit_status.FAILED
    assert "nowhere.invalid:9001" in advice(done)
    assert "- member nowhere.invalid:9001: unknown" in done.stdout
    assert "quorum" not in done.stdout  # nobody knows it


def test_doctor_reports_the_lease(run, url):
    wait_until(lambda: "- lease: held" in run("doctor", url, "--timeout", 10).stdout, 60)


@pytest.mark.slow
def test_doctor_advises_if_the_leader_gets_no_lease(run, monkeypatch):
    monkeypatch.setattr("dqlite_node.cli.doctor._LEASE_WAIT", 0.5)
    with beside_plain(2) as cluster:

        def is_advised():
            done = run("doctor", cluster.addresses[0], "--timeout", 10)
            assert "- lease: held" not in done.stdout
            return "- lease: the leader has no lease" in advice(done)

        with dqlite_dbapi.Client(cluster.addresses) as client:
            wait_until(lambda: is_advised() or client.transfer(cluster.members[0].id), 60)
