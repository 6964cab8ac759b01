"""`dqlite-py link`, and how `dqlite-py run` begins; `drop_in/test_startup.py` has what follows."""

from __future__ import annotations

import re
import shlex
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

import dqlite_dbapi
from dqlite_dbapi.cli import run as commands
from dqlite_dbapi.cli.exit_status import DONE, FAILED, USAGE
from dqlite_dbapi.drop_in.link_files import read_link
from dqlite_dbapi.snapshot import restore
from tests.support.copies import file_with_vat

pytestmark = [pytest.mark.slow, pytest.mark.oldest]


def make(file):
    with closing(sqlite3.connect(file)) as old:
        old.execute("PRAGMA journal_mode = WAL")
        old.execute("CREATE TABLE t (a)")
        old.execute("INSERT INTO t VALUES (5)")
        old.commit()


def test_link_moves_a_sqlite_file_into_the_cluster(run, url, tmp_path):
    file = tmp_path / "app.db"
    make(file)
    done = run("link", file, url)
    assert done.exit_code == DONE, done.stderr
    assert read_link(file) == url
    with closing(dqlite_dbapi.connect(url)) as connection:
        assert connection.execute("SELECT a FROM t").fetchall() == [(5,)]
    with closing(sqlite3.connect(f"{file}.old")) as old:
        assert old.execute("SELECT a FROM t").fetchall() == [(5,)]


def test_link_changes_stored_generated_values_only_as_its_hint_says(run, url, tmp_path):
    file = file_with_vat(tmp_path / "app.db", 0.48)
    assert "again with --recompute" in run("link", file, url).stderr
    assert read_link(file) is None
    assert run("link", file, url, "--recompute").exit_code == DONE
    assert read_link(file) == url


def test_link_follows_a_symbolic_link(run, url, tmp_path):
    """Else programs that open the file by its own name go on with the old data."""
    make(tmp_path / "real.db")
    (tmp_path / "app.db").symlink_to("real.db")
    assert run("link", tmp_path / "app.db", url).exit_code == DONE
    assert read_link(tmp_path / "real.db") == read_link(tmp_path / "app.db") == url


def test_link_to_an_existing_database_needs_no_local_file(run, books, tmp_path):
    assert run("link", tmp_path / "app.db", books).exit_code == DONE
    assert read_link(tmp_path / "app.db") == books
    assert run("link", tmp_path / "app.db", books).exit_code == DONE


def test_a_dump_does_not_replace_a_link(run, books, tmp_path):
    """Else the program goes on with a file of its own."""
    file = tmp_path / "app.db"
    run("link", file, books)
    for command in ("dump", "restore"):
        assert "name another file" in run(command, books, file).stderr
    assert read_link(file) == books


def test_link_is_refused_if_file_and_cluster_both_have_tables(run, books, tmp_path):
    file = tmp_path / "app.db"
    make(file)
    done = run("link", file, books)
    assert done.exit_code == FAILED
    assert "both" in done.stderr
    assert read_link(file) is None


def test_link_refuses_a_file_that_is_written(run, url, tmp_path):
    file = tmp_path / "app.db"
    make(file)
    with closing(sqlite3.connect(file, isolation_level=None)) as writer:
        writer.execute("BEGIN IMMEDIATE")
        done = run("link", file, url)
    assert done.exit_code == FAILED
    assert "stop the programs that use it" in done.stderr


#: Tries to write to the file of its first argument, once for each line of its input.
WRITER = """
import sqlite3, sys
file = sqlite3.connect(sys.argv[1], timeout=0, isolation_level=None)
for _ in sys.stdin:
    try:
        print(file.execute("INSERT INTO t VALUES (6)").rowcount, flush=True)
    except sqlite3.Error as error:
        print(error, flush=True)
"""


@pytest.fixture
def write_elsewhere(tmp_path):
    """Have another process, which keeps app.db open, write to it; gives what came of that."""
    with closing(sqlite3.connect(tmp_path / "app.db")) as old:
        old.execute("CREATE TABLE t (a)")
    command = [sys.executable, "-c", WRITER, tmp_path / "app.db"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer:

        def write():
            writer.stdin.write(b"\n")
            writer.stdin.flush()
            return writer.stdout.readline().decode().strip()

        write.pid = writer.pid
        assert write() == "1"
        yield write


def test_no_write_is_lost_during_and_after_link(run, url, tmp_path, monkeypatch, write_elsewhere):
    answers = []

    def restore_and_write(*arguments, **options):
        restore(*arguments, **options)
        answers.append(write_elsewhere())

    monkeypatch.setattr(commands, "restore", restore_and_write)
    done = run("link", tmp_path / "app.db", url)
    assert done.exit_code == DONE, done.stderr
    assert answers == ["database is locked"]
    assert "readonly" in write_elsewhere()
    assert f"still open in process {write_elsewhere.pid}," in done.stderr


def test_restore_keeps_its_process_locks_on_the_source_file(url, tmp_path, write_elsewhere):
    with closing(sqlite3.connect(tmp_path / "app.db", isolation_level=None)) as own:
        own.execute("BEGIN IMMEDIATE")
        restore(url, tmp_path / "app.db")
        assert write_elsewhere() == "database is locked"


def test_link_refuses_a_file_that_is_not_a_database(run, url, tmp_path):
    (tmp_path / "notes").write_text("text " * 500)
    done = run("link", tmp_path / "notes", url)
    assert done.exit_code == FAILED
    assert "not a database" in done.stderr


def test_run_refuses_to_replace_a_sqlite_file_with_a_link(run, url, tmp_path):
    file, url = tmp_path / "my app.db", f"{url}?timeout=20&foreign_keys=true"
    make(file)
    done = run("run", "--link", f"{file}={url}", "true")
    assert done.exit_code == FAILED
    assert re.search("`(.*)`", done.stderr)[1] == shlex.join(["dqlite-py", "link", str(file), url])


def test_run_reports_a_bad_link_or_a_missing_program(run):
    assert run("run", "--link", "app.db", "true").exit_code == USAGE
    assert run("run", "no-such-program").exit_code == FAILED
    assert "run python FILE" in run("run", "no-such-program.py").stderr
