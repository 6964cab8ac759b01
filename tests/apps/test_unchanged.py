"""Programs that others wrote for `sqlite3`, unchanged on three members, used while one fails."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlencode
from urllib.request import urlopen

import pytest

from dqlite_node import LocalCluster
from tests.support.components import need

pytestmark = [pytest.mark.release, pytest.mark.programs]

COUNT = 8
PROGRAMS = Path(__file__).parent / "programs"


@pytest.fixture
def cluster():
    """Three members with Peewee's functions, and patience: the programs repeat no transaction."""
    need("peewee", "peewee")
    with LocalCluster(3, functions=["peewee"], network_latency_ms=200) as cluster:
        yield cluster


@pytest.fixture
def start(cluster, tmp_path):
    """Start Python below `dqlite-py run`, where `app.db` stands for a database of the cluster."""
    link = f"--link=app.db=dqlite://{','.join(cluster.addresses)}/app?connect_timeout=60"

    @contextmanager
    def start(*words, **options):
        command = [sys.executable, "-m", "dqlite_dbapi", "run", link, "--", sys.executable]
        environment = {**os.environ, "PYTHONPATH": str(PROGRAMS)}
        with subprocess.Popen(
            [*command, *map(str, words)], cwd=tmp_path, env=environment, text=True, **options
        ) as process:
            try:
                yield process
            finally:
                process.send_signal(signal.SIGINT)

    return start


def test_unmodified_huey_keeps_running_tasks_through_a_failover(cluster, start):
    """Huey's consumer runs the tasks, which another process adds and waits for."""
    need("huey", "huey")
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 1}
    with (
        start("-m", "huey.bin.huey_consumer", "letters.queue", "--workers=2"),
        start("-c", "import letters; letters.order()", **pipes) as program,
    ):
        for number in range(COUNT):
            if number == 3:
                cluster.kill(cluster.leader_index())
            program.stdin.write("\n")
            assert program.stdout.readline() == f"letter {number}\n"


def test_unmodified_sqlite_web_keeps_inserting_through_a_failover(cluster, start):
    """sqlite-web, on Flask and Peewee: tables and rows are made in its pages."""
    need("sqlite_web", "sqlite-web")

    def post(path, **form):
        body = urlencode(form).encode()
        with urlopen(f"{address}/{path}", body, timeout=60) as page:  # noqa: S310 - it is http
            return page.read().decode()

    command = ("-m", "sqlite_web.sqlite_web", "--no-browser", "--port=0", "app.db")
    with start(*command, stderr=subprocess.PIPE) as server:
        address = next(line for line in server.stderr if "Running on" in line).split()[-1]
        post("create-table/", table_name="note")
        post("note/add-column/", name="text", type="TEXT")
        for number in range(COUNT):
            if number == 3:
                cluster.kill(cluster.leader_index())
            assert f"number {number}" in post("note/insert/", text=f"number {number}")
