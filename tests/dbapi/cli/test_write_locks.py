"""The holder of a write lock in the commands, on the status page and in the metrics."""

from __future__ import annotations

import json
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from urllib.error import HTTPError
from urllib.parse import urlencode, urlsplit
from urllib.request import urlopen

import pytest

import dqlite_dbapi
from dqlite_dbapi import Client, ConnectionLost, connect
from tests.support.status_site import ask, served
from tests.support.waiting import wait_until

WRITE, SHOWN = "INSERT INTO t VALUES ('secret' <> 1)", "INSERT INTO t VALUES (? <> ?)"


@pytest.fixture
def url(single, database):
    return f"dqlite://{single.addresses[0]}/{database}"


@pytest.fixture
def lock(url, database):
    """The lock of an idle connection, which the test has to end."""
    with closing(connect(url)) as holder, Client(url) as client:
        holder.executescript("CREATE TABLE t (a)")
        holder.execute(WRITE)

        def found():
            return [each for each in client.health(5).write_locks if each.database == database]

        wait_until(found)
        yield found()[0]
        with pytest.raises(ConnectionLost):
            holder.execute("SELECT 1")


def test_status_shows_the_lock_holder_and_terminate_ends_it(run, url, lock):
    table = run("cluster", "status", url, "--timeout", 5).stdout
    assert re.search(rf"{lock.address} .* {lock.session} .* idle for .* {re.escape(SHOWN)}", table)
    listed = json.loads(run("cluster", "status", url, "--json", "--timeout", 5).stdout)
    assert (lock.address, SHOWN) in [
        (each["address"], each["sql"]) for each in listed["write_locks"]
    ]
    assert lock.address in run("sql", f"{url}?busy_timeout=0.01", WRITE).stderr
    assert run("cluster", "terminate", url, lock.session).exit_code == 0
    again = run("cluster", "terminate", url, lock.session)
    assert (again.exit_code, "has no session" in again.stderr) == (1, True)


def test_shell_shows_and_terminates_the_lock_holder(run, url, lock):
    done = run("shell", url, text=f".statements\n.terminate {lock.session}\n")
    assert done.exit_code == 0, done.stderr
    assert lock.address in done.stdout
    assert WRITE in done.stdout


@pytest.mark.slow
def test_the_page_shows_a_running_statement_without_its_values(url):
    endless = (
        "WITH RECURSIVE n (i) AS (SELECT 'hush' UNION ALL SELECT i FROM n) SELECT max(i) FROM n"
    )
    with (
        served(url) as site,
        closing(dqlite_dbapi.connect(url)) as db,
        ThreadPoolExecutor() as pool,
    ):
        running = pool.submit(db.execute, endless)
        try:
            wait_until(lambda: "RECURSIVE n (i) AS (SELECT ? UNION" in ask(site, "/")[2])
            assert "hush" not in ask(site, "/")[2]
        finally:
            wait_until(lambda: db.cancel() or running.done())


@pytest.mark.slow
def test_status_page_shows_and_terminates_the_lock_holder(url, lock):
    with served(url, "--allow-cancel") as site:
        wait_until(lambda: lock.address in ask(site, "/")[2])
        wait_until(lambda: f'client="{lock.address}"' in ask(site, "/metrics")[2])
        page, metrics = ask(site, "/")[2], ask(site, "/metrics")[2]
        assert "VALUES (? &lt;&gt; ?)" in page
        assert "secret" not in page + metrics
        assert "dqlite_connections_max " in metrics
        assert ask(site, "/terminate", "POST", **{"Content-Length": "0"})[0] == 403
        with pytest.raises(HTTPError, match="403") as refused:
            urlopen(f"http://{urlsplit(site).netloc}/terminate", urlencode({"token": "é"}).encode())
        refused.value.close()
        form = {"token": re.search(r'name="token" value="(.*?)"', page)[1], "session": lock.session}
        urlopen(f"http://{urlsplit(site).netloc}/terminate", urlencode(form).encode()).close()
