"""`dqlite-py dump`, `restore` and `load`: checksums, progress, going on."""

from __future__ import annotations

import errno
import hashlib
import os
import signal
import sqlite3
import subprocess
import sys
import threading
from contextlib import closing
from unittest.mock import Mock

import pexpect
import pytest

import dqlite_dbapi
from dqlite_dbapi.backup.snapshot import FileSink
from dqlite_dbapi.cli import backup, exit_status

pytestmark = pytest.mark.windows

ROWS = 30_000


@pytest.fixture
def other(url):
    return f"{url}_other"


def count(url, table="book"):
    with closing(dqlite_dbapi.connect(url)) as connection:
        return connection.execute(f"SELECT count(*) FROM {table}").fetchone()[0]


@pytest.mark.linux
def test_dump_and_restore_round_trip_with_a_checksum(run, books, other, tmp_path):
    path = tmp_path / "books.db"
    assert run("dump", books, path, "--check").exit_code == exit_status.DONE
    with closing(sqlite3.connect(path)) as database:
        assert database.execute("SELECT count(*) FROM book").fetchone() == (3,)
    check = subprocess.run(["sha256sum", "-c", "books.db.sha256"], cwd=tmp_path, check=False)
    assert check.returncode == 0
    assert run("restore", other, path, "--check").exit_code == exit_status.DONE
    assert count(other) == 3


def test_dump_replaces_only_an_unchanged_dump(run, books, tmp_path):
    path, checksum = tmp_path / "night.db", tmp_path / "night.db.sha256"
    for _ in range(2):
        assert run("dump", books, path).exit_code == exit_status.DONE
        checksum.unlink()

    assert run("dump", books, path).exit_code == exit_status.DONE
    with closing(sqlite3.connect(path)) as database:
        database.executescript("DELETE FROM book")
    changed = path.read_bytes()
    done = run("dump", books, path)
    assert (done.exit_code, path.read_bytes()) == (exit_status.FAILED, changed)
    assert f"{path}: this file is not a dump" in done.stderr

    # An earlier release's dump has no mark, but its checksum.
    checksum.write_text(f"{backup.digest(path)}  night.db\n")
    assert run("dump", books, path).exit_code == exit_status.DONE
    assert sorted(tmp_path.glob("night*")) == [path, checksum]


def test_dump_error_names_the_missing_folder(run, books, tmp_path):
    done = run("dump", books, tmp_path / "none" / "books.db")
    assert done.stderr == f"dqlite-py: {tmp_path / 'none'}: there is no such folder\n"


def test_dump_reports_a_full_disk(run, books, tmp_path, monkeypatch):
    def write(_sink, _piece):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(FileSink, "write", write)
    assert "copy.db: No space left" in run("dump", books, tmp_path / "copy.db").stderr


@pytest.mark.linux
def test_dump_refuses_a_pipe_and_follows_a_symbolic_link(run, books, tmp_path):
    """A rename would put a file in the place of a pipe, of /dev/null or of a link."""
    pipe, link, file = tmp_path / "pipe", tmp_path / "newest.db", tmp_path / "monday.db"
    os.mkfifo(pipe)
    done = run("dump", books, pipe)
    assert (done.exit_code, pipe.is_fifo()) == (exit_status.FAILED, True)
    assert str(pipe) in done.stderr
    file.touch()
    link.symlink_to(file)
    assert run("dump", books, link).exit_code == exit_status.DONE
    assert link.is_symlink()
    assert file.stat().st_size > 0


def test_interrupted_dump_leaves_no_stale_checksum(run, books, other, tmp_path, monkeypatch):
    """The old checksum must not accuse the new copy."""
    path = tmp_path / "monday.db"
    assert run("dump", books, path).exit_code == exit_status.DONE
    run("sql", books, "DELETE FROM book WHERE id = 1")
    with monkeypatch.context() as patch:
        patch.setattr(backup, "digest", Mock(side_effect=KeyboardInterrupt))
        assert run("dump", books, path).exit_code == exit_status.INTERRUPTED
    done = run("restore", other, path)
    assert done.exit_code == exit_status.DONE, done.stderr
    assert count(other) == 2


def test_restore_refuses_a_file_that_fails_its_checksum(run, books, other, tmp_path):
    path = tmp_path / "books.db"
    run("dump", books, path)
    with path.open("ab") as file:
        file.write(b"!")
    done = run("restore", other, path)
    assert done.exit_code == exit_status.FAILED
    assert len(done.stderr.splitlines()) == 1


def test_load_into_a_non_empty_database_needs_overwrite(run, books, tmp_path):
    script = tmp_path / "words.sql"
    script.write_text("CREATE TABLE word (text); INSERT INTO word VALUES ('one'), ('two');")
    assert run("load", books, script).exit_code == exit_status.FAILED
    assert count(books) == 3
    assert run("load", books, script, "--overwrite").exit_code == exit_status.DONE
    assert count(books, "word") == 2


@pytest.mark.linux
def test_load_reads_a_script_from_a_named_pipe(run, other, tmp_path):
    pipe = tmp_path / "words\x1b[31m.sql"
    os.mkfifo(pipe)
    script = "CREATE TABLE word (text); INSERT INTO word VALUES ('Köln');"
    writer = threading.Thread(target=pipe.write_text, args=(script, "utf-8"))
    writer.start()
    done = run("load", other, pipe)
    writer.join()
    assert done.exit_code == exit_status.DONE, done.stderr
    assert "\x1b" not in done.stdout
    assert count(other, "word") == 1
    assert "a pipe" in run("load", other, pipe, "--separator", ",").stderr


def test_batch_size_zero_is_refused(run, other, tmp_path):
    script = tmp_path / "words.sql"
    script.write_text("CREATE TABLE word (text); INSERT INTO word VALUES ('one');")
    assert run("load", other, script, "--batch", 0).exit_code == exit_status.USAGE


def test_an_unknown_database_is_an_error(run, url, tmp_path):
    done = run("dump", url, tmp_path / "nothing.db")
    assert done.exit_code == exit_status.FAILED
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
@pytest.mark.linux
def test_restore_begins_again_after_ctrl_c(run, other, tmp_path):
    path = tmp_path / "many.db"
    with closing(sqlite3.connect(path)) as database:
        database.execute("CREATE TABLE book (id INTEGER PRIMARY KEY, title)")
        rows = ((number, "x" * 50) for number in range(ROWS))
        database.executemany("INSERT INTO book VALUES (?, ?)", rows)
        database.commit()
    words = ["restore", other, str(path), "--batch", "50"]
    command = ["-m", "dqlite_dbapi", *words]
    screen = pexpect.spawn(sys.executable, command, dimensions=(24, 100), timeout=60)
    with closing(screen):
        screen.expect(rf"[1-9]\d*/{ROWS}")
        os.kill(screen.pid, signal.SIGINT)
        screen.expect(pexpect.EOF)
    assert screen.exitstatus == exit_status.INTERRUPTED
    assert 0 < count(other) < ROWS
    done = run("restore", other, path, "--check")
    assert done.exit_code == exit_status.DONE
    assert count(other) == ROWS


@pytest.mark.slow
@pytest.mark.parametrize(
    "form",
    [
        "{0}  words.sql\n",
        "{0} *words.sql\r\n",
        "{1}\n",
        "SHA256 (words.sql) = {0}\n",
        "\ufeff{1}  words.sql\n",
        "{2}  other.sql\n{0}  words.sql\n",
        "{2}  old-words.sql\n{2}  words.sql.gz\n{0}  ./words.sql\n",
        "\r\nAlgorithm  Hash  Path\r\n---------  ----  ----\r\nSHA256  {1}  C:\\words.sql\r\n",
    ],
)
def test_common_checksum_file_formats_are_verified(run, other, tmp_path, form):
    script = tmp_path / "words.sql"
    script.write_text("CREATE TABLE word (text); INSERT INTO word VALUES ('one');")
    found = hashlib.sha256(script.read_bytes()).hexdigest()
    checksum = tmp_path / "words.sql.sha256"
    checksum.write_text(form.format(found, found.upper(), "0" * 64), encoding="utf-8", newline="")
    done = run("load", other, script)
    assert "verified" in done.stdout, done.stderr
    checksum.write_text("no sum\n")
    assert "no SHA-256" in run("load", other, script, "--overwrite").stderr
    checksum.write_text(f"{found}  words.sql\n", encoding="utf-16")
    assert "is in UTF-16; save it as UTF-8" in run("load", other, script, "--overwrite").stderr
    assert count(other, "word") == 1
