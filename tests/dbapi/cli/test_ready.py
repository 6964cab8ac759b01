"""`dqlite-py cluster ready --wait`."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from dqlite_dbapi import Client
from dqlite_dbapi.cli.exit_status import DONE, FAILED, USAGE
from dqlite_node import App, LocalCluster

pytestmark = pytest.mark.slow

SECRET = "the-secret-of-these-three-members"


def test_ready_waits_until_members_have_started_and_vote(run, addresses, tmp_path, monkeypatch):
    (tmp_path / "secret").touch(0o600)
    (tmp_path / "secret").write_text(SECRET)
    monkeypatch.setenv("DQLITE_SECRET_FILE", str(tmp_path / "secret"))
    health, has_checked = Client.health, threading.Event()

    def check(*arguments, **options):
        found = health(*arguments, **options)
        has_checked.set()
        return found

    monkeypatch.setattr(Client, "health", check)
    with ThreadPoolExecutor() as pool, ExitStack() as stack:
        waiting = pool.submit(run, "cluster", "ready", ",".join(addresses), "--wait", 60)
        assert has_checked.wait(60)
        for address in addresses:
            app = App(tmp_path / address, address, addresses, network_latency_ms=60)
            stack.callback(app.close, 0)
            app.start()
        assert (waiting.result().exit_code, waiting.result().stdout) == (DONE, "")
        with Client(addresses) as client:
            assert (client.health(10).voters, client.profile().is_founding) == (3, False)


def test_ready_times_out_with_the_last_reason(run, addresses):
    done = run("cluster", "ready", addresses[0], "--wait", 0.1)
    assert done.exit_code == FAILED
    assert done.stdout == f"{addresses[0]} is not ready: cannot connect: Connection refused\n"


def test_a_refused_login_ends_the_wait(run):
    with LocalCluster(1, secret=SECRET) as cluster:
        for login, reason in (("", "needs a login"), ("nobody:wrong@", "was refused")):
            done = run("cluster", "ready", f"dqlite://{login}{cluster.addresses[0]}", "--wait", 60)
            assert (done.exit_code, done.stdout) == (FAILED, "")
            assert reason in done.stderr


@pytest.mark.parametrize("seconds", ["-1", "nan", "inf", "soon"])
def test_invalid_wait_time_is_a_usage_error(run, addresses, seconds):
    assert run("cluster", "ready", addresses[0], "--wait", seconds).exit_code == USAGE
