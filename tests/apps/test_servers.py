"""The usual ways to run a Python service, with the real servers: each gets its member.

A few of them run by default. `make hosting` runs each way, by `App` and by URL.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from itertools import product

import pytest

from tests.support.deployments import PATIENCE, PROGRAMS, Deployment
from tests.support.hosts import is_process
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.release,
    pytest.mark.programs,
    pytest.mark.timeout(400),
    pytest.mark.hosting,
]

GUNICORN = "gunicorn --bind 127.0.0.1:PORT --timeout 90"
UVICORN = "uvicorn fastapi_app:app --port PORT"
MIGRATE = "python manage.py migrate --run-syncdb"
CLIENTS, REQUESTS = 4, 20
ALL_WAYS = bool(os.environ.get("ALL_WAYS"))
WORKERS = 4 if ALL_WAYS else 2


def load(shop, until=lambda _pids: True):
    """Send requests, none of which may fail, until a condition holds for the answering processes.

    Returns their ids.
    """
    pids = []

    def is_done():
        pids.extend(clients.map(lambda _: shop.get(), range(CLIENTS)))
        return len(pids) >= REQUESTS and until(set(pids))

    with ThreadPoolExecutor(CLIENTS) as clients:
        wait_until(is_done, PATIENCE, 0.05, lambda: f"answers came from {set(pids)}")
    assert len(shop.members()) == 1
    return set(pids)


def wait_for_answer(shop, server):
    def answers():
        assert server.poll() is None, "the server has ended"
        with suppress(ConnectionError):
            return shop.get()

    wait_until(answers, PATIENCE, 0.1, "the server does not answer")


def serve(shop, line, workers=1):
    """Start a server, and send requests until so many processes have answered."""
    server = shop.start(line)
    wait_for_answer(shop, server)
    load(shop, lambda pids: len(pids) >= workers)
    return server


def edit_twice(shop, server, name):
    """Change a file of a development server, which then starts the application again."""

    def has_ended(pid):
        """Edit again and again, since the server may not watch the file yet.

        The process is frozen meanwhile, so that no edit makes its successor reload, too.
        """
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGSTOP)
            if is_process(pid):
                with open(shop.folder / name, "a") as file:
                    file.write("\n")
            os.kill(pid, signal.SIGCONT)
        return not is_process(pid)

    for _ in range(2):
        old = shop.get()
        wait_until(lambda old=old: has_ended(old), PATIENCE, 0.5, "the server does not reload")
        wait_for_answer(shop, server)
        load(shop)


def hang_up(shop, server):
    """Have gunicorn replace its workers while requests come in."""
    old = shop.processes() - shop.members() - {server.pid}
    server.send_signal(signal.SIGHUP)
    load(shop, lambda pids: pids - old and not old & shop.processes())


def upgrade_schema(shop, first_line=""):
    """Run a revision with Alembic's own env.py, to which the application may add a line."""
    shop.run("alembic init migrations")
    shutil.copy(shop.folder / "revision.py", shop.folder / "migrations" / "versions")
    url = shop.run("python -c 'import db; print(db.url())'").strip().replace("%", "%%")
    settings = re.sub(r"(?m)^sqlalchemy.url.*", f"sqlalchemy.url = {url}", shop.read("alembic.ini"))
    (shop.folder / "alembic.ini").write_text(settings)
    (shop.folder / "migrations/env.py").write_text(first_line + shop.read("migrations/env.py"))
    shop.run("alembic upgrade head")
    assert shop.run("alembic current").split() == ["first", "(head)"]


def uvicorn(shop):
    serve(shop, UVICORN)


def uvicorn_reload(shop):
    edit_twice(shop, serve(shop, f"{UVICORN} --reload"), "fastapi_app.py")


def uvicorn_workers(shop):
    serve(shop, f"{UVICORN} --workers 4 --timeout-worker-healthcheck 90", workers=4)


def flask_run(shop):
    serve(shop, "flask --app flask_app run --port PORT")


def flask_debug(shop):
    edit_twice(shop, serve(shop, "flask --app flask_app --debug run --port PORT"), "flask_app.py")


def flask_factory(shop):
    serve(shop, "flask --app flask_factory run --port PORT")


def gunicorn_hup(shop):
    hang_up(shop, serve(shop, f"{GUNICORN} flask_app:app"))


def gunicorn_workers(shop):
    line = f"{GUNICORN} -w {WORKERS} --max-requests 20 flask_app:app"
    hang_up(shop, serve(shop, line, workers=WORKERS + 1))


def gunicorn_preload(shop):
    line = f"{GUNICORN} -w {WORKERS} --preload --max-requests 5 flask_app:app"
    hang_up(shop, serve(shop, line, workers=2 * WORKERS))


def gunicorn_preload_closes_at_exit(shop):
    """Each worker that ends runs the exit handlers that it has inherited."""
    shop.environment["CLOSE_AT_EXIT"] = "1"
    gunicorn_preload(shop)


def gunicorn_usr2(shop):
    """A second master starts beside the first, and outlives it."""
    server = serve(shop, f"{GUNICORN} -w 2 --preload flask_app:app", workers=2)
    old = shop.processes()
    server.send_signal(signal.SIGUSR2)
    load(shop, lambda pids: len(pids - old) == 2)
    server.terminate()
    load(shop, lambda _: server.poll() is not None)
    assert not load(shop) & old


def gunicorn_gevent(shop):
    hang_up(shop, serve(shop, f"{GUNICORN} -k gevent flask_app:app"))


def uwsgi(shop):
    """In its binary, unlike in the wheel, Python is embedded."""
    line = "uwsgi --http-socket 127.0.0.1:PORT --master --need-app -p 4 -w flask_app:app"
    line += f" --py-sys-executable {PROGRAMS / 'uwsgi'}"
    warning = "run uWSGI with --py-call-uwsgi-fork-hooks or --lazy-apps"
    for option, is_safe in [
        ("--py-call-uwsgi-fork-hooks", True),
        ("--lazy-apps", True),
        ("", False),
    ]:
        # Unsafe forks can hang some of the workers, so those need not all answer.
        server = serve(shop, f"{line} {option}", workers=4 if is_safe else 1)
        assert (warning not in shop.read("log")) == is_safe
        if is_safe:
            server.send_signal(signal.SIGINT)
            server.wait(PATIENCE)


def django_runserver(shop):
    shop.run(MIGRATE)
    edit_twice(shop, serve(shop, "python manage.py runserver 127.0.0.1:PORT"), "website/urls.py")


def django_preload(shop):
    shop.run(MIGRATE)
    serve(shop, f"{GUNICORN} -w 4 --preload website.wsgi", workers=4)


def django_migrate_beside(shop):
    shop.run(f"{MIGRATE} website")
    serve(shop, f"{GUNICORN} website.wsgi")
    assert "Applying auth.0001_initial... OK" in shop.run(MIGRATE)
    load(shop)


def celery_beside(shop):
    serve(shop, f"{GUNICORN} flask_app:app")
    goal = len(shop.read("acknowledged").split()) + 3
    shop.start("celery --app tasks worker --concurrency 2 --max-tasks-per-child 1")
    for _ in range(3):  # the third task needs a new child
        shop.run("celery --app tasks call hit")
    wait_until(lambda: len(shop.read("acknowledged").split()) == goal, PATIENCE, 0.1)
    load(shop)


def cron_imports_the_application(shop):
    serve(shop, f"{GUNICORN} flask_app:app")
    shop.run("python cron.py")
    load(shop)


def cron_and_alembic_know_the_url(shop):
    serve(shop, f"{GUNICORN} flask_app:app")
    shop.run("python cron_by_url.py")
    upgrade_schema(shop)
    load(shop)


def alembic_before_the_service(shop):
    """With `App`, env.py imports the application, as it does for the models."""
    upgrade_schema(shop, "import flask_app\n" if shop.environment["HOSTING"] == "app" else "")
    serve(shop, f"{GUNICORN} flask_app:app")


def jupyter(shop):
    shop.run("python notebook.py")


def jupyter_keeps_the_output(shop):
    shop.run("python notebook.py shown")


def pytest_xdist(shop):
    assert "4 passed" in shop.run("pytest --numprocesses 2 checks.py")


WAYS = (
    *(uvicorn, uvicorn_reload, uvicorn_workers, flask_run, flask_debug, flask_factory),
    *(gunicorn_hup, gunicorn_workers, gunicorn_preload, gunicorn_preload_closes_at_exit),
    *(gunicorn_usr2, gunicorn_gevent, uwsgi),
    *(django_runserver, django_preload, django_migrate_beside),
    *(celery_beside, cron_imports_the_application, cron_and_alembic_know_the_url),
    *(alembic_before_the_service, jupyter, jupyter_keeps_the_output, pytest_xdist),
)
#: These need no more than the extra `test`.
BY_DEFAULT = (
    (flask_debug, "app"),
    (gunicorn_preload_closes_at_exit, "app"),
    (gunicorn_workers, "url"),
    (gunicorn_gevent, "url"),
)
CHOSEN = list(product(WAYS, ("app", "url"))) if ALL_WAYS else BY_DEFAULT


@pytest.mark.parametrize(("way", "hosting"), CHOSEN)
def test_each_server_setup_runs_an_embedded_member_and_stops_it_cleanly(tmp_path, way, hosting):
    variables = {"DJANGO_SETTINGS_MODULE": "website.settings", "C_FORCE_ROOT": "1"}
    with closing(Deployment(tmp_path / "shop", HOSTING=hosting, **variables)) as shop:
        if hosting == "app":
            shop.environment["ADDRESS"] = shop.address
        way(shop)
        assert "Traceback" not in shop.read("log")
        shop.interrupt()
        shop.wait_until_gone()
        assert shop.check_rows() > 0
