"""The status page in a real browser (`make browser`)."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from dqlite_dbapi import Interrupted, connect
from tests.support.browser import browser
from tests.support.status_site import served, until

WIDTHS = {"narrow": 390, "wide": 1200}


@pytest.fixture(scope="module")
def site(cluster):
    with served(",".join(cluster.addresses), "--read") as url:
        yield url


@pytest.fixture
def tab(tmp_path):
    with browser(tmp_path) as page:
        yield page


@pytest.mark.parametrize("scheme", ["light", "dark"])
@pytest.mark.parametrize("width", WIDTHS)
def test_status_page_renders_at_each_width_in_light_and_dark_mode(
    site, tab, cluster, width, scheme, tmp_path
):
    until(site, "/readyz", 200)
    tab.look(WIDTHS[width], 900, scheme)
    tab.open(site)
    text = tab.value("document.body.innerText")
    assert all(address in text for address in cluster.addresses)
    assert tab.value("document.documentElement.scrollWidth <= innerWidth")
    back = tab.value("getComputedStyle(document.body).backgroundColor")
    brightness = sum(int(part) for part in back.strip("rgb()").split(","))
    assert (brightness > 384) is (scheme == "light")
    assert tab.value("document.querySelectorAll('.latency .line').length") == 3
    assert tab.value("document.querySelector('.latency').getBoundingClientRect().height") > 100
    assert tab.value("document.querySelectorAll('.rates .line').length") == 6
    tab.screenshot(tmp_path / "page.png")
    assert tab.problems == []


def test_a_button_ends_a_running_statement(tab, cluster, database):
    endless = "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c) SELECT max(n) FROM c"
    addresses = ",".join(cluster.addresses)
    with (
        served(addresses, "--allow-cancel") as site,
        ThreadPoolExecutor() as pool,
        closing(connect(addresses, database)) as connection,
    ):
        pending = pool.submit(connection.execute, endless)
        tab.look(1200, 900, "light")
        tab.open(site)
        tab.wait_for("document.querySelector('.statements button')")
        shown = tab.value("document.querySelector('.statements').innerText")
        assert endless.replace("1", "?") in shown
        tab.value("document.querySelector('.statements button').click()")
        with pytest.raises(Interrupted):
            pending.result(10)
        tab.wait_for("document.querySelector('.members') && !document.querySelector('.statements')")
        assert tab.problems == []


def test_the_page_follows_a_failover_by_itself(tab, dqlite_cluster):
    with served(",".join(dqlite_cluster.addresses)) as site:
        until(site, "/readyz", 200)
        tab.look(1200, 900, "light")
        tab.open(site)
        tab.wait_for("document.querySelector('.light.healthy')")
        tab.value("window.mark = 'the same page'")
        lost = dqlite_cluster.leader_index()
        dqlite_cluster.kill(lost)
        leader = dqlite_cluster.wait_leader()
        tab.wait_for("document.querySelector('.light.degraded')")
        tab.wait_for(f"document.querySelector('.leads th').innerText.includes('{leader}')")
        assert dqlite_cluster.addresses[lost] in tab.value(
            "document.querySelector('tr.lost th').innerText"
        )
        assert leader in tab.value("document.querySelector('.notes').innerText")
        assert tab.value("document.querySelectorAll('.leaders rect').length") >= 2
        assert tab.value("window.mark") == "the same page"
    tab.wait_for("document.body.classList.contains('stale')")
