"""The pytest plugin, used outside of this repository as its users do."""

from __future__ import annotations

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from dqlite_dbapi import Client, connect
from dqlite_node import LocalCluster
from tests.support.platforms import APPLICATION_TESTS, CLIENT_ONLY, MACOS, imitate

pytestmark = pytest.mark.programs

EVERY_FIXTURE = """
import sqlalchemy as sa

import dqlite_dbapi


def test_a_node(dqlite_node):
    assert dqlite_node.is_running
    dqlite_node.kill()


def test_it_is_healed(dqlite_node):
    assert dqlite_node.is_running


def test_engine(dqlite_engine, dqlite_cluster):
    assert len(dqlite_cluster.members) == 3
    dqlite_cluster.kill(dqlite_cluster.leader_index())
    with dqlite_engine.connect() as connection:
        assert connection.scalar(sa.text("SELECT 1")) == 1


def test_async_engine(dqlite_async_engine):
    import asyncio

    async def ask():
        async with dqlite_async_engine.connect() as connection:
            return await connection.scalar(sa.text("SELECT count(*) FROM sqlite_master"))

    assert asyncio.run(ask()) == 0


def test_a_writer_is_left_open(dqlite_url):
    global left
    left = dqlite_dbapi.connect(dqlite_url)
    left.executescript("CREATE TABLE t (a); BEGIN; INSERT INTO t VALUES (1)")


def test_its_database_is_dropped(dqlite_cluster):
    left.close()
    with dqlite_dbapi.Client(dqlite_cluster.addresses) as client:
        assert not client.drop_database(left.options.database, missing_ok=True)
"""
OPTIONS = """
import pytest


@pytest.fixture(scope="session")
def dqlite_options():
    return {}
"""
PORTS = """
import os


def test_ports(dqlite_session_cluster):
    with open(f"ports-{os.environ['PYTEST_XDIST_WORKER']}", "w") as file:
        file.write("\\n".join(dqlite_session_cluster.addresses))
"""


@pytest.fixture
def outside(tmp_path):
    """Run pytest in a folder of its own, with warnings as errors; `text` is the tests' file."""
    (tmp_path / "pytest.ini").write_text("[pytest]\nfilterwarnings = error\n")

    def run(text, *words):
        if text is not None:
            (tmp_path / "test_it.py").write_text(text)
        command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *words]
        return subprocess.run(
            command, cwd=tmp_path, capture_output=True, text=True, timeout=100, check=False
        )

    return run


def test_every_fixture_works_in_an_outside_project(outside):
    done = outside(EVERY_FIXTURE, "-p", "no:randomly")
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.release
def test_workers_have_members_of_their_own_with_the_given_options(outside, tmp_path):
    (tmp_path / "conftest.py").write_text(OPTIONS.format({"n": 1}))
    done = outside(PORTS, "--dist", "each", "--tx", "2*popen")
    assert done.returncode == 0, done.stdout + done.stderr
    ports = [path.read_text().splitlines() for path in tmp_path.glob("ports-*")]
    assert [len(each) for each in ports] == [1, 1]
    assert len({port for each in ports for port in each}) == 2


def test_unused_plugin_imports_no_heavy_modules(outside):
    text = (
        "import sys\n"
        "def test_it(pytestconfig):\n"
        "    assert pytestconfig.pluginmanager.has_plugin('dqlite')\n"
        "    heavy = {'dqlite_dbapi', 'dqlite_node.node', 'sqlalchemy', 'cffi', 'click'}\n"
        "    assert not heavy & set(sys.modules)\n"
    )
    done = outside(text)
    assert done.returncode == 0, done.stdout + done.stderr


def test_heal_brings_back_paused_and_killed_members(dqlite_cluster):
    cluster = dqlite_cluster
    cluster.pause((cluster.leader_index() + 1) % 3)
    cluster.kill(cluster.leader_index())
    cluster.heal(60)
    assert all(member.is_running for member in cluster.members)
    assert cluster.wait_leader() in cluster.addresses


def test_fixtures_work_with_a_secret_and_keep_it_out_of_the_url(outside, tmp_path):
    (tmp_path / "conftest.py").write_text(OPTIONS.format({"n": 1, "secret": "hush" * 8}))
    done = outside(
        "def test_it(dqlite_engine, dqlite_url):\n"
        "    assert 'hush' not in dqlite_url and 'secret_file' in dqlite_url\n"
        "    dqlite_engine.connect().close()"
    )
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.fixture(scope="module")
def external():
    """A cluster with an application's database, and the users `operator` and `reader`."""
    with LocalCluster(1, secret="hush" * 8) as cluster:
        with closing(connect(cluster.addresses, "test_shop", **cluster.client_options)) as db:
            db.executescript("CREATE TABLE t (a)")
        with Client(cluster.addresses, timeout=60, **cluster.client_options) as client:
            for role in ("operator", "reader"):
                client.add_user(role, "hush/" * 4, role=role)
            yield client


def url_for(user, external):
    return f"dqlite://{user}:{'hush%2F' * 4}@{external.leader()}/test_shop"


def test_runs_share_a_cluster_and_leave_it_as_it_was(outside, external, tmp_path, monkeypatch):
    before = external.databases()
    imitate(MACOS, tmp_path, monkeypatch)
    monkeypatch.setenv("DQLITE_TEST_URL", url_for("operator", external))
    (tmp_path / "test_it.py").write_text(APPLICATION_TESTS)

    with ThreadPoolExecutor() as pool:
        runs = pool.map(lambda n: outside(None, "-rs", "--randomly-seed=1", "-n", n), ["0", "2"])

    for done in runs:
        assert "4 passed, 1 skipped in" in done.stdout, done.stdout + done.stderr
        assert "need members of their own" in done.stdout
    assert external.databases() == before


def test_overrides_and_own_members_work_beside_a_test_url(outside, external, tmp_path, monkeypatch):
    options = "timezone=utc&strict_migrations=false&ilike=unicode"
    monkeypatch.setenv("DQLITE_TEST_URL", f"sqlite+{url_for('operator', external)}?{options}")
    (tmp_path / "conftest.py").write_text(
        OPTIONS.format({"n": 1})
        + "@pytest.fixture\ndef dqlite_url(dqlite_url): return f'{dqlite_url}&timeout=77'"
    )
    done = outside(
        f"{APPLICATION_TESTS}\n"
        "def test_options(dqlite_url):\n"
        f"    assert dqlite_url.startswith('dqlite://{external.leader()}/')\n"
        "    assert 'timezone=utc' in dqlite_url and 'timeout=77' in dqlite_url"
    )
    assert "6 passed in" in done.stdout, done.stdout + done.stderr


@pytest.mark.parametrize("problem", ["with a host", "operator"])
def test_an_unusable_test_url_is_refused_before_the_test(outside, external, monkeypatch, problem):
    url = url_for("reader", external) if problem == "operator" else "dqlite:///shop"
    monkeypatch.setenv("DQLITE_TEST_URL", url)
    printed = outside("def test_it(dqlite_url): pass").stdout
    assert "at DQLITE_TEST_URL: " in printed
    assert problem in printed
    assert "hush" not in printed
    assert "passed" not in printed


@pytest.mark.parametrize("system", [MACOS, CLIENT_ONLY], ids=["macOS", "client only"])
def test_error_suggests_docker_commands_where_members_cannot_run(
    outside, tmp_path, monkeypatch, system
):
    imitate(system, tmp_path, monkeypatch)
    done = outside("def test_it(dqlite_url): pass")
    assert done.returncode == 1
    assert "docker compose up --build --wait" in done.stdout
    assert "export DQLITE_TEST_URL=dqlite://127.0.0.1:9001" in done.stdout


def test_url_variable_set_too_late_fails_instead_of_skipping(outside, tmp_path, monkeypatch):
    imitate(CLIENT_ONLY, tmp_path, monkeypatch)
    done = outside(
        "import os\n"
        "os.environ['DQLITE_TEST_URL'] = 'dqlite://127.0.0.1:1'\n"
        "def test_it(dqlite_url): pass"
    )
    assert done.returncode == 1
    assert "was set too late" in done.stdout


def test_another_plugin_can_override_the_url_fixture(outside, external, tmp_path, monkeypatch):
    (tmp_path / "password").touch(0o600)
    (tmp_path / "password").write_text("hush/" * 4)
    url = f"dqlite://operator@{external.leader()}/shop?password_file=password&create=false"
    monkeypatch.setenv("DQLITE_TEST_URL", url)
    (tmp_path / "conftest.py").write_text("pytest_plugins = ['own']")
    (tmp_path / "own.py").write_text(
        "import pytest\n@pytest.fixture\n"
        "def dqlite_url(dqlite_url): return f'{dqlite_url}&foreign_keys=true'"
    )
    done = outside(
        "def test_it(monkeypatch, dqlite_engine):\n"
        "    monkeypatch.chdir('/')\n"
        "    with dqlite_engine.connect() as connection:\n"
        "        assert connection.exec_driver_sql('PRAGMA foreign_keys').scalar() == 1"
    )
    assert "1 passed in" in done.stdout, done.stdout + done.stderr


def test_the_password_of_a_key_is_refused_and_not_printed(outside, external, monkeypatch):
    monkeypatch.setenv("DQLITE_TEST_URL", f"dqlite://{external.leader()}?tls_key_password=hush")
    printed = outside("def test_it(dqlite_url): assert False").stdout
    assert "would print tls_key_password" in printed
    assert "hush" not in printed
