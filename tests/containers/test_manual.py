"""The Docker commands of the manual and of the examples, as a reader types them."""

from __future__ import annotations

from contextlib import closing

import pytest

from dqlite_dbapi import AuthenticationError, connect
from tests.containers.project import PATIENCE, ROOT
from tests.support.platforms import APPLICATION_TESTS
from tests.support.reader import blocks, quoted
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(1200)  # the first test compiles the image

INSTALL = ROOT / "docs" / "guide" / "install.md"
SERVICES = INSTALL.with_name("services.md")


def scripts(page, words="docker "):
    """Return the blocks of a page that have these words."""
    return [block.code for block in blocks(page, "sh") if words in block.code]


def test_readme_examples_run_with_only_the_client_and_a_member_in_docker(project):
    """The README's examples and an application's tests, with only the client installed."""
    (install,), (start,) = scripts(INSTALL, "DQLITE_NATIVE=off"), scripts(INSTALL)
    project.run(f"python -m venv .venv && . .venv/bin/activate\n{install}")
    assert not list(project.folder.glob(".venv/**/dqlite_*/*.so"))
    assert "it works" in project.run(start)
    url = quoted(INSTALL, "dqlite://127.0.0.1")
    project.follow(
        block._replace(code=block.code.replace("dqlite:///shop?dir=data", url))
        for block in blocks(ROOT / "README.md")
        if not block.test
    )
    (project.folder / "playground" / "test_it.py").write_text(APPLICATION_TESTS)
    tests = f"pip install pytest && touch pytest.ini && DQLITE_TEST_URL={url} python -m pytest"
    assert "4 passed, 1 skipped" in project.run(tests)
    project.run(f"cd ..\n{quoted(INSTALL, 'docker compose')}\n{start}")
    project.run(f"dqlite-py cluster ready {url}")
    with closing(connect(url)) as db:
        assert db.execute("SELECT name, price FROM item").fetchall() == [("tea", 5)]


def test_compose_cluster_keeps_its_data_through_a_kill_and_an_image_update(project):
    start, kill_and_add_user = scripts(SERVICES)
    project.run(start)
    password = project.run(kill_and_add_user).split()[-1]
    url = quoted(SERVICES, "dqlite://app@127.0.0.1")
    with pytest.raises(AuthenticationError):
        connect(url, password="not the password")

    earlier = project.inspect("db1", "Image")
    project.run("echo 'ENV EDITION=second' >> Dockerfile && docker compose up --build --wait")
    shell = "docker compose run --rm --entrypoint printenv shell EDITION"
    assert project.run(shell) == "second\n"
    for service in ("db1", "db2", "db3"):
        assert project.inspect(service, "Image") != earlier
        project.compose("stop", service)
        assert project.inspect(service, "State.ExitCode") == "0"
        with closing(connect(url, password=password, connect_timeout=PATIENCE)) as db:
            assert db.execute("SELECT title FROM book").fetchall() == [("Emma",)]
        project.run("docker compose up --wait")


def test_kubernetes_image_has_a_numeric_user_and_bucket_support(project):
    """A restricted namespace needs a numeric user, and the archive's job reads a bucket."""
    project.run(quoted(SERVICES, "docker build").replace("books:1", project.name))
    assert project.docker("inspect", "--format={{.Config.User}}", project.name) == "1000:1000"
    project.docker("run", "--rm", "--entrypoint=python", project.name, "-c", "import obstore")


def test_fastapi_example_survives_a_kill_and_stops_cleanly(project):
    start, store_and_kill = scripts(ROOT / "examples" / "fastapi" / "README.md")
    project.run(start)
    assert '{"title":"Faust","author":"Goethe"}' in project.run(store_and_kill)
    assert "0001 (head)" in project.run("docker compose run --rm two alembic current")

    # An instance that waits for a quorum ends before Docker has to kill it.
    project.run("docker compose down && docker compose up --detach one")
    wait_until(lambda: "Waiting for application" in project.compose("logs", "one"), PATIENCE, 1)
    project.compose("stop", "one")
    assert project.inspect("one", "State.ExitCode") != "137"
