"""The commands as a whole: their pages, and that they can be started."""

from __future__ import annotations

import subprocess
import sys

import pytest
from click.testing import CliRunner

import dqlite_dbapi
from dqlite_dbapi.cli import exit_status
from dqlite_dbapi.cli.main import cli
from dqlite_dbapi.cli.url_argument import UrlCommand
from tests.support import commandpage

pytestmark = [pytest.mark.slow, pytest.mark.oldest]


@pytest.fixture
def without_extra():
    """Run Python code in a process without the packages of the extra `[cli]`."""

    def run(code, *words):
        hide = "import sys; sys.modules |= dict.fromkeys(('litecli', 'prometheus_client', 'rich'))"
        command = [sys.executable, "-c", f"{hide}\n{code}", *words]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    return run


def test_help_works_without_the_cli_extra(without_extra):
    done = without_extra("from tests.support import commandpage; print(commandpage.rendered())")
    assert done.stdout.strip() == commandpage.rendered().strip()


def test_status_works_without_the_cli_extra(without_extra, url):
    code = "from dqlite_dbapi.__main__ import main; main()"
    done = without_extra(code, "cluster", "status", url, "--timeout", "10")
    assert done.returncode == exit_status.DONE, done.stderr
    assert "healthy: 3 of 3 voters, 2 needed, survives the loss of 1" in done.stdout


def test_command_that_needs_the_cli_extra_says_how_to_install_it(without_extra, url):
    done = without_extra("from dqlite_dbapi.__main__ import main; main()", "serve-status", url)
    assert done.returncode == exit_status.USAGE
    assert "dqlite-python[cli]" in done.stderr
    assert len(done.stderr.splitlines()) == 1


def test_running_the_package_as_a_module_prints_the_version():
    command = [sys.executable, "-m", "dqlite_dbapi", "--version"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout.strip()) == (0, dqlite_dbapi.__version__)


def test_every_url_argument_falls_back_to_the_environment():
    """`DQLITE_URL` works wherever a URL can be given."""
    without = [
        context.command_path
        for context in commandpage.contexts()
        if any(param.name == "url" and not param.envvar for param in context.command.params)
        and not isinstance(context.command, UrlCommand)
    ]
    assert without == []


@pytest.mark.parametrize(
    "words", [("sql", "-", "SELECT 1"), ("sql", "", "SELECT 1"), ("doctor", "-")]
)
def test_a_missing_url_is_wrong_usage(run, monkeypatch, words):
    monkeypatch.delenv("DQLITE_URL", raising=False)
    monkeypatch.delenv("DQLITE_CLUSTER", raising=False)
    done = run(*words)
    assert done.exit_code == exit_status.USAGE


def test_the_error_names_the_url_given_not_the_variable(run, url, monkeypatch):
    monkeypatch.setenv("DQLITE_URL", url)
    done = run("sql", "host:9001/books", "SELECT 1")
    assert done.exit_code == exit_status.USAGE
    assert "host:9001/books" in done.stderr


def test_the_error_names_the_file_that_is_missing_not_the_url(run, url, monkeypatch):
    monkeypatch.setenv("DQLITE_URL", url)
    done = run("load", "-", "missing.csv")
    assert done.exit_code == exit_status.USAGE
    assert "missing.csv" in done.stderr


def test_dump_does_not_take_a_dash_for_a_file_name(run, url, monkeypatch, tmp_path):
    monkeypatch.setenv("DQLITE_URL", url)
    monkeypatch.chdir(tmp_path)
    assert "Missing argument 'FILE'" in run("dump", "-").stderr
    assert "stdout" in run("dump", "-", "-").stderr
    assert list(tmp_path.iterdir()) == []


def test_sql_works_without_the_cli_extra(run, url, monkeypatch):
    for package in ("cli_helpers", "litecli", "prometheus_client", "rich"):
        monkeypatch.setitem(sys.modules, package, None)
    done = run("sql", url, "SELECT 1 AS n, '日本' AS country")
    assert done.stdout.splitlines() == [
        "+---+---------+",
        "| n | country |",
        "+---+---------+",
        "| 1 | 日本    |",
        "+---+---------+",
    ]


@pytest.mark.parametrize("words", [[], ["restore", "dqlite://h/db"], ["user", "list", "h:1"]])
def test_a_url_in_the_wrong_place_is_shown_without_its_password(words):
    done = CliRunner().invoke(cli, [*words, "dqlite://ann:hush@h/db"])
    assert (done.exit_code, "ann:***@h" in done.stderr) == (64, True)
    assert "hush" not in done.output
