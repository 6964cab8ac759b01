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
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.programs, pytest.mark.hosting, pytest.mark.timeout(300)]

GUNICORN = "gunicorn --bind 127.0.0.1:PORT --timeout 90 -w 2 flask_app:app"
UVICORN = "uvicorn --port PORT --timeout-worker-healthcheck 90"
ASGI_WORKERS = GUNICORN.replace("flask_app", "-k uvicorn.workers.UvicornWorker unclosed")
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


def wait_for_workers(shop, count):
    pids = []

    def have_all_answered():
        with suppress(ConnectionError):
            pids.append(shop.get())
        return len(pids) >= 10 and len(set(pids)) == count

    wait_until(have_all_answered, PATIENCE, 0.05)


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
        pytest.param("python stop_hook.py PORT", marks=pytest.mark.release),
        f"{ASGI_WORKERS} --config stop_hook.py",
    ],
    ids=["gunicorn", "gunicorn --preload", "uvicorn", "uvicorn's workers", "UvicornWorker"],
)
def test_stopping_a_web_server_container_archives_all_confirmed_rows(shop, line):
    container = shop.start(line, OWN_PROCESSES)
    wait_for_workers(shop, 1 if line.startswith(UVICORN) else 2)
    stop_and_check(shop, container)


@pytest.mark.release
def test_gunicorn_reload_keeps_the_member_running_despite_the_stop_hook(shop):
    container = shop.start(f"{ASGI_WORKERS} --config stop_hook.py", OWN_PROCESSES)
    wait_for_workers(shop, 2)
    members = shop.members()
    os.kill(main_process(container), signal.SIGHUP)
    wait_until(lambda: shop.read("log").count("startup complete") == 4, PATIENCE, 0.1)
    assert shop.members() == members
    stop_and_check(shop, container)


def test_stop_archives_all_rows_even_with_a_docker_exec_process_running(shop):
    container = shop.start(GUNICORN.replace("-w 2", "-w 1"), OWN_PROCESSES)
    wait_for_workers(shop, 1)
    enter = ("nsenter", f"--target={main_process(container)}", "--pid", "--mount", "--wd")
    shop.start("python -c 'import flask_app, signal; print(\"entered\"); signal.pause()'", enter)
    wait_until(lambda: "entered" in shop.read("log"), PATIENCE, 0.1)
    stop_and_check(shop, container)


@pytest.mark.parametrize("is_private", [False, True])
def test_exit_archives_all_rows_if_only_multiprocessing_workers_connected(shop, is_private):
    if is_private:
        shop.environment.update(ADDRESS="", CLUSTER="")
    script = """
import db, multiprocessing, dqlite_node
def work(count):
    engine = db.engine(None)
    return [db.hit(engine) for _ in range(count)]
with multiprocessing.get_context("fork").Pool(1) as pool:
    pool.apply(work, [10])
dqlite_node.App("data").close()
"""
    check_end(shop, shop.start(f"python -c '{script}'", OWN_PROCESSES))


@pytest.mark.parametrize("module", ["late_tasks", pytest.param("tasks", marks=pytest.mark.release)])
def test_stopping_a_celery_container_archives_all_confirmed_rows(shop, module):
    container = shop.start(CELERY.format(module), OWN_PROCESSES)
    for count in (1, 2):
        shop.run("celery --app late_tasks call hit")
        wait_until(lambda n=count: len(shop.read("acknowledged").split()) == n, PATIENCE, 0.1)
    stop_and_check(shop, container)


def test_exit_archives_all_rows_after_the_app_was_garbage_collected(shop):
    shop.environment["HOSTING"] = "app"
    script = "import db, gc; [db.hit(db.engine(db.member())) for _ in range(3)]; gc.collect()"
    check_end(shop, shop.start(f"python -c '{script}'", OWN_PROCESSES))
