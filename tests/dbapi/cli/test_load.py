"""The load and its advice in `cluster status`, `doctor`, the metrics and the status page."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from html import escape

import pytest
from prometheus_client.parser import text_string_to_metric_families

from dqlite_dbapi import Client, connect
from dqlite_dbapi.cli.status import as_json, table_lines
from dqlite_dbapi.cli.status_server import page
from dqlite_dbapi.cli.status_server.metrics import HealthGauges
from dqlite_dbapi.cli.status_server.recent_checks import History
from dqlite_node import LocalCluster
from tests.support.status_site import ask, served, until
from tests.support.waiting import wait_until

WRITE = "INSERT INTO t VALUES (1)"


def create(addresses, database, **options):
    with closing(connect(addresses, database, **options)) as db:
        db.executescript("CREATE TABLE t (a)")


def samples(health):
    gauges = HealthGauges(None)
    gauges.update(health)
    return {(s.name, *s.labels.values()): s.value for m in gauges.collect() for s in m.samples}


@pytest.mark.slow
def test_a_full_write_lock_gets_advice_everywhere_and_the_cluster_stays_healthy(run):
    name = '<b>"shop\'s"'
    with LocalCluster(1) as cluster, Client(cluster.addresses) as client:
        (address,) = cluster.addresses
        create(address, name)
        with (
            closing(connect(address, name, busy_timeout=300, timeout=300)) as waiter,
            ThreadPoolExecutor() as pool,
            closing(connect(address, name)) as holder,
            served(address) as site,
        ):
            holder.execute(WRITE)
            pool.submit(waiter.execute, WRITE)
            wait_until(lambda: client.health(30).advice, 60)
            status = run("cluster", "status", address, "--timeout", 30)
            state = json.loads(run("cluster", "status", address, "--timeout", 30, "--json").stdout)
            doctor = run("doctor", address, "--timeout", 30).stdout
            until(site, "/readyz", 200)
            wait_until(lambda: 'class="advice"' in ask(site, "/")[2], 60)
            html, metrics = (ask(site, path)[2] for path in ("/", "/metrics"))

    assert (status.exit_code, state["state"]) == (0, "healthy")
    for text in (status.stdout, state["advice"][0], doctor.partition("## Versions")[0]):
        assert "the write lock limits" in text
        assert "begin=concurrent" in text
    assert f"lock of {name}: held " in status.stdout
    (database,) = state["load"]["databases"]
    assert (database["name"], database["counters"]["commits"]) == (name, 1)
    assert database["rates"]["lock_idle"] > 0.5
    assert escape(name) in html
    assert name[:4] not in html
    families = {each.name: each for each in text_string_to_metric_families(metrics)}
    (waited,) = families["dqlite_database_write_lock_wait_seconds"].samples
    assert waited.labels == {"node": address, "database": name}


@pytest.mark.slow
def test_no_counter_falls_ends_or_begins_at_a_change_of_leader(database):
    with (
        LocalCluster(3, network_latency_ms=200) as cluster,
        Client(cluster.addresses) as client,
    ):
        create(cluster.addresses, database)
        keys = [("dqlite_commits_total", address) for address in cluster.addresses]
        keys += [("dqlite_database_commits_total", each, database) for each in cluster.addresses]
        wait_until(lambda: samples(client.health(30)).keys() >= set(keys))
        before = samples(client.health(30))

        client.transfer(next(each.id for each in client.health(30).members if not each.is_leader))
        with closing(connect(cluster.addresses, database, autocommit=True)) as db:
            for _ in range(3):
                db.execute(WRITE)
        wait_until(lambda: client.health(30).leader)
        after = samples(client.health(30))

    growth = [after[key] - before[key] for key in keys]
    assert min(growth) == 0
    assert sum(growth[:3]) == sum(growth[3:]) == 3
    assert after["dqlite_size_bytes",] == after["dqlite_database_size_bytes", database] == 8192


def test_the_page_keeps_ten_minutes_and_leaves_a_gap_without_figures(single):
    with Client(single.addresses) as client:
        health = client.health(30)
    plain = replace(health, members=tuple(replace(each, load=None) for each in health.members))
    assert (as_json(plain)["load"], as_json(plain)["advice"]) == (None, [])
    assert not any(line.startswith("load") for line in table_lines(plain))
    assert not any(key[0] == "dqlite_commits_total" for key in samples(plain))

    times = iter(range(900))
    history = History(10, lambda: next(times))
    for second in range(900):
        history.add(plain if second < 400 or 600 < second < 700 else health, {}, {})
        if second == 399:
            assert 'class="load"' not in page.render(history.view())
    view = history.view()
    assert [view.loads[0].at, view.loads[-1].at, len(view.loads)] == [300, 899, 301]
    line = page.render(view).partition('class="line commits" d="')[2].partition('"')[0]
    assert line.count("M") == 2
