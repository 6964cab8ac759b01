"""What is different on Windows, with `dqlite-py` as a program. `make windows` runs these tests."""

from __future__ import annotations

import socket
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

import dqlite_dbapi
from dqlite_dbapi.cli.exit_status import FAILED
from dqlite_dbapi.drop_in.link_files import find_database, read_link, write_link
from tests.support.platforms import APPLICATION_TESTS

pytestmark = pytest.mark.windows


def run(*words, status=0):
    done = subprocess.run([*map(str, words)], capture_output=True, input=b"", check=False)
    assert done.returncode == status, done.stderr
    return (done.stdout + done.stderr).decode()


@pytest.fixture
def url(single, database):
    return f"dqlite://{single.addresses[0]}/{database}"


@pytest.fixture
def file(tmp_path):
    with closing(sqlite3.connect(tmp_path / "my app.db")) as made:
        made.executescript("PRAGMA journal_mode = WAL; CREATE TABLE t AS SELECT 5 AS a")
    return tmp_path / "my app.db"


def test_help_and_doctor_commands_work_on_windows(url):
    assert "serve-status" in run("dqlite-py", "--help")
    assert "members run only on Linux" in run("dqlite-py", "doctor")
    assert "use three voters" in run("dqlite-py", "doctor", url, status=FAILED)


def test_arguments_and_output_are_not_altered(url):
    query = "SELECT '%path%' || char(10) || '$PATH é' AS a"
    assert run("dqlite-py", "sql", "--format=csv", url, query) == 'a\n"%path%\n$PATH é"\n'


def test_a_dump_replaces_the_last_one(url, file, tmp_path):
    run("dqlite-py", "restore", url, file)
    for _ in range(2):
        run("dqlite-py", "dump", url, tmp_path / "copy.db")
    with closing(sqlite3.connect(tmp_path / "copy.db")) as copy:
        assert copy.execute("SELECT a FROM t").fetchall() == [(5,)]


def test_link_copies_nothing_while_the_file_is_open(url, file):
    with closing(sqlite3.connect(file)):
        assert "stop the programs" in run("dqlite-py", "link", file, url, status=FAILED)
    run("dqlite-py", "link", file, url)
    assert read_link(file) == url
    with closing(sqlite3.connect(f"{file}.old")) as old:
        assert old.execute("SELECT a FROM t").fetchall() == [(5,)]


def test_link_replaces_an_empty_file(url, tmp_path):
    (tmp_path / "app.db").touch()
    run("dqlite-py", "link", tmp_path / "app.db", url)
    assert read_link(tmp_path / "app.db") == url


def test_run_passes_on_arguments_and_exit_status(url, tmp_path):
    program = (
        "import sqlite3, sys;"
        "print(sqlite3.connect(sys.argv[1]).execute('SELECT dqlite_member() > 0').fetchone());"
        "sys.exit(7)"
    )
    file = tmp_path / "two words.db"
    words = "run", "--link", f"{file}={url}", "python", "-c", program, file
    assert run("dqlite-py", *words, status=7).strip() == "(1,)"


def test_a_link_is_found_by_a_uri_with_a_drive(url, tmp_path):
    write_link(tmp_path / "app.db", url)
    assert find_database((tmp_path / "app.db").as_uri(), uri=True) == url


def test_the_status_page_takes_no_port_that_is_in_use(url):
    with socket.socket() as other:
        other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        other.bind(("127.0.0.1", 0))
        other.listen()
        port = other.getsockname()[1]
        refusal = run("dqlite-py", "serve-status", "--port", port, url, status=FAILED)
    assert "cannot listen" in refusal


def test_connecting_to_a_closed_port_reports_connection_refused():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        with pytest.raises(dqlite_dbapi.OperationalError, match="refused"):
            dqlite_dbapi.connect(f"dqlite://127.0.0.1:{closed.getsockname()[1]}/app")


@pytest.mark.parametrize(
    "words", [("-c", "from dqlite_node import LocalCluster"), ("-m", "dqlite_node", "demo")]
)
def test_members_need_linux(words):
    assert "members run only on Linux" in run(sys.executable, *words, status=1)


def test_a_url_with_a_directory_needs_linux(tmp_path):
    with pytest.raises(dqlite_dbapi.NotSupportedError, match="only on Linux"):
        dqlite_dbapi.connect(f"dqlite:///app?dir={tmp_path.as_posix()}/data")
    assert not (tmp_path / "data").exists()


def test_pytest_fixtures_need_dqlite_test_url_on_windows(url, tmp_path, monkeypatch):
    (tmp_path / "test_it.py").write_text(APPLICATION_TESTS)
    monkeypatch.chdir(tmp_path)
    assert "$env:DQLITE_TEST_URL" in run(sys.executable, "-m", "pytest", status=1)

    monkeypatch.setenv("DQLITE_TEST_URL", url)
    assert "4 passed, 1 skipped" in run(sys.executable, "-m", "pytest")
