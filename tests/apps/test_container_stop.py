"""When a container's main process has ended in good order, the archive has each confirmed row."""

from __future__ import annotations

import json
import os
import signal
import sqlite3
from contextlib import closing, suppress

import pytest

from tests.support.deployments import PATIENCE, Deployment
from tests.support.namespaces import OWN_PROCESSES, main_process
from tests.support.pools import wait_until

pytestmark = [pytest.mark.root, pytest.mark.programs, pytest.mark.hosting, pytest.mark.timeout(300)]

GUNICORN = "gunicorn --bind 127.0.0.1:PORT --timeout 90 -w 2 flask_app:app"
UVICORN = "uvicorn --port PORT --timeout-worker-healthcheck 90"
CELERY = "celery --app {} worker --concurrency 2"


@pytest.fixture
def shop(tmp_path):
    variables = {"HOSTING": "url", "DQLITE_SECRET": "s3" * 32, "C_FORCE_ROOT": "1"}
    with closing(Deployment(tmp_path / "shop", **variables)) as shop:
        shop.environment.update(ADDRESS=shop.address, CLUSTER=shop.address)
        (shop.folder / "archive").mkdir()
        options = {"archive": str(shop.folder / "archive"), "archive_interval": 3600}
        (shop.folder / "options.json").write_text(json.dumps(options))
        yield shop


def stop_and_check(shop, container):
    os.kill(main_process(container), signal.SIGTERM)
    check_end(shop, container)


def check_end(shop, container):
    assert container.wait(PATIENCE) == 0
    assert "Traceback" not in shop.read("log")
    shop.run("dqlite-py restore ./archive copy.db --at now --database shop")
    with closing(sqlite3.connect(shop.folder / "copy.db")) as copy:
        archived = {str(row) for (row,) in copy.execute("SELECT id FROM hit")}
    assert archived == set(shop.read("acknowledged").split())


@pytest.mark.parametrize(
    "line",
    [
        GUNICORN,
        pytest.param(f"{GUNICORN} --preload", marks=pytest.mark.release),
        pytest.param(f"{UVICORN} unclosed:app", marks=pytest.mark.release),
        f"{UVICORN} --workers 2 unclosed:releasing_app",
    ],
    ids=["gunicorn", "gunicorn --preload", "uvicorn", "uvicorn --workers"],
)
def test_a_web_server(shop, line):
    container, pids = shop.start(line, OWN_PROCESSES), []

    def have_all_answered():
        with suppress(ConnectionError):
            pids.append(shop.get())
        return len(pids) >= 10 and len(set(pids)) == (2 if " 2 " in line else 1)

    wait_until(have_all_answered, PATIENCE, 0.05)
    stop_and_check(shop, container)


@pytest.mark.parametrize("module", ["late_tasks", pytest.param("tasks", marks=pytest.mark.release)])
def test_celery(shop, module):
    container = shop.start(CELERY.format(module), OWN_PROCESSES)
    for count in (1, 2):
        shop.run("celery --app late_tasks call hit")
        wait_until(lambda n=count: len(shop.read("acknowledged").split()) == n, PATIENCE, 0.1)
    stop_and_check(shop, container)


def test_a_script_whose_app_python_has_freed(shop):
    shop.environment["HOSTING"] = "app"
    script = "import db, gc; [db.hit(db.engine(db.member())) for _ in range(3)]; gc.collect()"
    check_end(shop, shop.start(f"python -c '{script}'", OWN_PROCESSES))
