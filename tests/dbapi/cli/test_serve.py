"""`dqlite-py serve-status`: health checks, metrics, limits. `tests/browser` has its page."""

from __future__ import annotations

import socket
import threading
import time
from contextlib import ExitStack, closing, suppress
from urllib.parse import urlencode, urlsplit

import pytest
from prometheus_client.parser import text_string_to_metric_families

from dqlite_dbapi import Client, connect
from dqlite_dbapi.cli import exit_status
from dqlite_dbapi.cli.status import as_json, table_lines
from dqlite_dbapi.cli.status_server.httpd import HttpResponse, HttpServer
from dqlite_dbapi.cli.status_server.metrics import HealthGauges
from dqlite_node import LocalCluster
from tests.support.status_site import ask, served, until
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.oldest]


@pytest.fixture(scope="module")
def site(cluster):
    directory = str(cluster.members[0].data_dir)
    with served(",".join(cluster.addresses), "--read", "--data-dir", directory) as url:
        yield url


def metrics(site):
    families = text_string_to_metric_families(ask(site, "/metrics")[2])
    return {
        (sample.name, *sample.labels.values()): sample.value
        for family in families
        for sample in family.samples
    }


def test_probes_and_metrics_report_a_healthy_cluster(site, cluster):
    assert until(site, "/readyz", 200) == "ok\n"
    assert ask(site, "/livez")[0] == 200

    def up():
        found = metrics(site)
        return [found["dqlite_node_up", address] for address in cluster.addresses]

    wait_until(lambda: up() == [1, 1, 1])  # a busy machine may be late for the first check
    found = metrics(site)
    assert found["dqlite_quorum_ok",] == 1
    assert found["dqlite_cluster_nodes", "voter"] == 3
    leads = {a for a in cluster.addresses if found["dqlite_node_is_leader", a]}
    assert leads == {cluster.wait_leader()}
    assert found["dqlite_request_seconds_count", "health"] >= 3
    assert found["dqlite_data_dir_bytes",] > 0


def test_status_and_metrics_say_how_far_a_member_is_behind(interposer, database):
    with (
        LocalCluster(3, launcher=interposer.launcher, network_latency_ms=50) as cluster,
        closing(connect(cluster.addresses, database, autocommit=True)) as db,
        Client(cluster.addresses) as client,
    ):
        db.execute("CREATE TABLE t (a)")
        slow = cluster.members[(cluster.leader_index() + 1) % 3]
        wait_until(lambda: client.inspect(slow.address).age is not None)
        gauges = HealthGauges(None)

        def is_reported():
            db.execute("INSERT INTO t VALUES (1)")
            gauges.update(client.health(10))
            return any(e.is_behind for e in gauges.health.members if e.address == slow.address)

        with interposer("hanging log", slow.pid):
            wait_until(is_reported, 60, pause=0.2)

    ages = {each["address"]: each["copy_age"] for each in as_json(gauges.health)["members"]}
    (metric,) = (each for each in gauges.collect() if each.name == "dqlite_copy_age_seconds")
    assert {each.labels["node"]: each.value for each in metric.samples}.items() <= ages.items()
    assert max(metric.samples, key=lambda each: each.value).labels["node"] == slow.address
    assert ages[slow.address] > 4
    warning = f"- {slow.address} may lack the newest writes: it is up to {ages[slow.address]:.0f} s"
    assert f"{warning} behind" in table_lines(gauges.health)


def test_the_size_of_a_directory_includes_folders(tmp_path):
    for name in ("open-1", "older-copy/snapshot-1-1024-5.meta"):
        file = tmp_path / name
        file.parent.mkdir(exist_ok=True)
        file.write_bytes(bytes(1 << 20))
    found = {each.name: each.samples[0].value for each in HealthGauges(tmp_path).collect()}
    assert found.keys() == {"dqlite_data_dir_bytes", "dqlite_snapshot_age_seconds"}
    assert 2 << 20 <= found["dqlite_data_dir_bytes"] < 3 << 20


def test_metrics_report_days_until_certificates_expire(certificates):
    with LocalCluster(1, tls=certificates.member()) as cluster:
        (address,) = cluster.addresses
        options = urlencode(certificates.options())
        with served(f"dqlite://{address}/main?{options}") as site:
            until(site, "/readyz", 200)
            found = metrics(site)
    assert 364 < found["dqlite_certificate_days", address] < 366


@pytest.mark.release
def test_readyz_and_metrics_report_a_lost_quorum(dqlite_cluster):
    with served(",".join(dqlite_cluster.addresses)) as site:
        until(site, "/readyz", 200)
        first = dqlite_cluster.leader_index()
        dqlite_cluster.kill(first)
        dqlite_cluster.wait_leader()
        wait_until(lambda: metrics(site)["dqlite_node_up", dqlite_cluster.addresses[first]] == 0)
        until(site, "/readyz", 200)
        dqlite_cluster.kill(dqlite_cluster.leader_index())
        until(site, "/readyz", 503)
        lost = metrics(site)
        assert ask(site, "/livez")[0] == 200
    assert (lost["dqlite_leader_changes_total",], lost["dqlite_quorum_ok",]) == (1, 0)
    assert lost["dqlite_election_seconds_count",] == 1
    assert 0 < lost["dqlite_election_seconds_sum",] < 60
    assert min(lost["dqlite_errors_total", code] for code in ("unreachable", "no_quorum")) > 0


@pytest.mark.parametrize(
    ("method", "path", "headers", "status"),
    [
        ("HEAD", "/", {}, 200),
        ("GET", "/?query", {}, 200),
        ("POST", "/", {}, 405),
        ("POST", "/cancel", {}, 405),
        ("DELETE", "/metrics", {}, 405),
        ("OPTIONS", "/", {}, 405),
        ("GET", "/nothing", {}, 404),
        ("GET", "/../page.py", {}, 404),
        ("GET", "/static/", {}, 404),
        ("GET", "/" + "a" * 2000, {}, 404),
        ("GET", "/", {"Host": "localhost"}, 200),
        ("GET", "/", {"Host": "[::1]:8008"}, 200),
        ("GET", "/", {"Host": "rebound.example:8008"}, 421),
        ("GET", "/", {"Host": "?"}, 421),
    ],
)
def test_responses_have_the_right_status_and_security_headers(site, method, path, headers, status):
    found, sent, body = ask(site, path, method, **headers)
    assert found == status
    assert "unsafe-inline" not in sent["Content-Security-Policy"]
    assert "default-src 'none'" in sent["Content-Security-Policy"]
    assert sent["X-Content-Type-Options"] == "nosniff"
    assert (body == "") is (method == "HEAD")


def test_cancel_endpoint_refuses_requests_not_from_the_status_page(cluster):
    with served(",".join(cluster.addresses), "--allow-cancel") as site:
        assert ask(site, "/cancel", "POST", **{"Content-Length": "0"})[0] == 403
        assert ask(site, "/cancel", "POST", **{"Content-Length": "5000"})[0] == 413
        assert ask(site, "/cancel", "POST", Host="rebound.example")[0] == 421


@pytest.fixture
def hasty():
    """A server with one page that gives a connection a second in all."""
    with HttpServer("127.0.0.1", 0, {"/": lambda: HttpResponse(b"here")}, lifetime=1.0) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.1,))
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()


def test_silent_clients_do_not_keep_others_out(hasty):
    with ExitStack() as stack:
        for _ in range(40):
            stack.enter_context(socket.create_connection(hasty.server_address, timeout=30))
        limit = time.monotonic() + 30
        while True:
            with suppress(OSError):
                assert ask(hasty.url, "/")[2] == "here"
                break
            assert time.monotonic() < limit
            time.sleep(0.1)


def test_client_that_sends_too_slowly_is_disconnected(hasty):
    limit = time.monotonic() + 30
    with socket.create_connection(hasty.server_address) as client, suppress(OSError):
        while True:
            client.sendall(b"G")
            assert time.monotonic() < limit
            time.sleep(0.05)


def test_a_taken_port_is_reported(run, site, cluster):
    port = urlsplit(site).port
    done = run("serve-status", cluster.addresses[0], "--port", port)
    assert done.exit_code == exit_status.FAILED
    assert len(done.stderr.splitlines()) == 1
