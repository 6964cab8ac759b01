"""`dqlite-py shell` on a pseudo-terminal, with a failover while it is open."""

from __future__ import annotations

import csv
import json
import logging
import os
import re
import sqlite3
import subprocess
import sys
import time
from contextlib import closing

import pexpect
import pytest

from dqlite_dbapi import Client, parse_options
from dqlite_dbapi.cli import exit_status
from dqlite_dbapi.cli.repl.session import ShellSession
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

ESCAPES = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]|\x1b[()][A-Z0-9]|\x1b[=>]")
WIDTH = 160


class Terminal:
    """The shell as a user sees it: keys in, text out."""

    def __init__(self, url, home):
        env = {
            **os.environ,
            "TERM": "xterm",
            "XDG_CONFIG_HOME": str(home),
            "PAGER": "cat",
            "PROMPT_TOOLKIT_NO_CPR": "1",
        }
        command = ["-m", "dqlite_dbapi", "shell", url]
        self.process = pexpect.spawn(
            sys.executable, command, env=env, dimensions=(40, WIDTH), encoding="utf-8", timeout=60
        )

    def see(self, pattern):
        """Wait for a pattern; gives what was printed up to its end, without escapes."""
        self.process.expect(pattern)
        return ESCAPES.sub("", self.process.before + self.process.after)

    def enter(self, line):
        """Type a line, close an open menu by moving to the line's start and end, and run it."""
        self.process.send(f"{line}\x01\x05\r")

    def ask(self, line):
        """Run a line that works, and give all output up to the timing."""
        self.enter(line)
        return self.see(r"Time: \d")


@pytest.fixture
def terminal(dqlite_url, dqlite_cluster, tmp_path):
    found = Terminal(dqlite_url, tmp_path / "config")
    with closing(found.process):
        found.see(rf"test_\w+ {re.escape(dqlite_cluster.wait_leader())}")  # the prompt
        yield found


def leader_shown(terminal, dqlite_cluster):
    """Wait for a prompt and give the leader in it."""
    addresses = "|".join(map(re.escape, dqlite_cluster.addresses))
    terminal.process.expect(rf"test_\w+ ({addresses})")
    return terminal.process.match[1]


@pytest.mark.release
def test_interactive_session_survives_failovers(terminal, dqlite_cluster, tmp_path):
    terminal.ask("CREATE TABLE books (id INTEGER PRIMARY KEY, title TEXT);")
    assert "1 row affected" in terminal.ask("INSERT INTO books VALUES (1, 'Momo');")
    assert "books" in terminal.ask(".tables")
    assert "title" in terminal.ask("\\d books")
    terminal.process.send("SELECT * FROM bo")
    terminal.see("books")
    terminal.process.send("\t")
    terminal.process.send("\r;\r")
    assert "Momo" in terminal.see(r"Time: \d")

    dqlite_cluster.kill(dqlite_cluster.leader_index())
    assert "2" in terminal.ask("SELECT count(*) + 1 FROM books;")
    assert leader_shown(terminal, dqlite_cluster) == dqlite_cluster.wait_leader()
    assert "degraded" in terminal.ask(".health")

    terminal.ask("BEGIN;")
    terminal.see(r"\*>")
    terminal.ask("INSERT INTO books VALUES (2, 'Krabat');")
    dqlite_cluster.heal(60)
    dqlite_cluster.kill(dqlite_cluster.leader_index())
    terminal.enter("SELECT 1;")
    terminal.see("ROLLBACK")
    terminal.ask("ROLLBACK;")
    path = tmp_path / "copy.db"
    terminal.ask(f".dump {path}")
    with closing(sqlite3.connect(path)) as database:
        assert database.execute("SELECT * FROM books").fetchall() == [(1, "Momo")]
    terminal.ask("SELECT 1;")
    leader_shown(terminal, dqlite_cluster)
    terminal.process.sendeof()
    terminal.process.expect(pexpect.EOF)
    terminal.process.close()
    assert terminal.process.exitstatus == 0
    assert (tmp_path / "config" / "dqlite-py" / "history").exists()


def test_statement_runs_only_after_its_semicolon(terminal):
    """Else its first line alone would change all rows."""
    terminal.ask("CREATE TABLE price (id, euro);")
    terminal.ask("INSERT INTO price VALUES (1, 5), (2, 5);")
    terminal.process.send("UPDATE price SET euro = 7\r")
    assert "1 row affected" in terminal.ask("WHERE id = 1;")


def test_output_command_writes_only_the_rows_to_the_file(terminal, tmp_path):
    """Without the prompt and what was typed, which no program could read."""
    file = tmp_path / "rows.csv"
    for line in (".mode csv", f".output {file}", "SELECT 1 AS a;", ".output", "SELECT 2 AS b;"):
        terminal.ask(line)
    assert file.read_text(encoding="utf-8") == '"a"\n"1"\n'


def test_dot_commands_inspect_and_change_the_cluster(terminal, dqlite_cluster):
    leader = dqlite_cluster.leader_index()
    follower = dqlite_cluster.members[(leader + 1) % 3]
    assert follower.address in terminal.ask(".cluster")
    terminal.ask("CREATE TABLE IF NOT EXISTS listed (a);")
    for command in (" .databases", "\\l"):
        assert re.search(r"test_\w+ +\| 8\.2 kB", terminal.ask(command))
    assert "statement" in terminal.ask(".statements")
    terminal.ask(".cancel 1")
    assert dqlite_cluster.addresses[leader] in terminal.ask(".leader")
    terminal.ask(f".weight {follower.id} 5")
    assert re.search(r"\|\s*5\s*\|", terminal.ask(f".describe {follower.address}"))
    terminal.ask(f".weight {follower.id} 0")  # the members outlive this test
    terminal.ask(f".transfer {follower.id}")
    assert dqlite_cluster.wait_leader() == follower.address
    assert "spare" in terminal.ask(f".assign {follower.id} spare")
    terminal.ask(f".remove {follower.id}")
    assert follower.address not in terminal.ask(".cluster")
    terminal.ask(".open elsewhere")
    terminal.see("elsewhere")


def test_ctrl_c_ends_a_statement(terminal, dqlite_cluster):
    rows = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 1000000000000)"
    terminal.enter(f"{rows} SELECT count(*) FROM c;")
    with Client(dqlite_cluster.addresses) as client:
        wait_until(lambda: client.inspect().statements)
    terminal.process.sendintr()
    terminal.see("cancelled")
    assert "12321" in terminal.ask("SELECT 111 * 111;")


@pytest.mark.release
def test_ctrl_c_at_any_time_leaves_the_shell_open(terminal):
    for pause in range(60):
        terminal.enter("SELECT 1;")
        time.sleep(pause / 4000)
        terminal.process.sendintr()
    terminal.enter("SELECT 111 * 111;")
    terminal.see("12321")


def test_shell_works_without_a_writable_home_directory(books, tmp_path):
    """In a container, nobody may be able to write to the home directory."""
    (tmp_path / "file").touch()
    home = str(tmp_path / "file")
    done = subprocess.run(
        [sys.executable, "-m", "dqlite_dbapi", "shell", books],
        input="SELECT title FROM book;",
        env={**os.environ, "HOME": home, "XDG_CONFIG_HOME": home},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == exit_status.DONE, done.stderr
    assert "Momo" in done.stdout


@pytest.mark.parametrize("config_home", ["", "relative"])
def test_an_empty_or_relative_config_home_is_ignored(books, tmp_path, config_home):
    """The history has the typed SQL, and must not end up in the user's current project."""
    project = tmp_path / "project"
    project.mkdir()
    subprocess.run(
        [sys.executable, "-m", "dqlite_dbapi", "shell", books],
        input=b"SELECT title FROM book;",
        cwd=project,
        env={**os.environ, "HOME": str(tmp_path), "XDG_CONFIG_HOME": config_home},
        check=True,
    )
    assert not list(project.iterdir())
    assert (tmp_path / ".config" / "dqlite-py" / "config").exists()


@pytest.fixture
def pipe(run, books, tmp_path, monkeypatch):
    """Run a script in this process, and undo what litecli sets up for all of it."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    logger = logging.getLogger("litecli")
    monkeypatch.setattr(logger, "handlers", [])
    yield lambda script: run("shell", books, text=script)
    logging.captureWarnings(False)
    for handler in logger.handlers:
        handler.close()


def test_a_dump_does_not_replace_a_link(pipe, run, books, tmp_path):
    link = tmp_path / "books.db"
    assert run("link", link, books).exit_code == exit_status.DONE
    content = link.read_bytes()
    assert "is a link" in pipe(f".dump {link}").stderr
    assert link.read_bytes() == content


def test_piped_statements_and_commands_run_until_the_first_error(pipe, tmp_path):
    done = pipe("SELECT title\nFROM book\nWHERE id = 1;\n.tables\nSELECT 'a;b' AS c; SELECT 7")
    assert done.exit_code == exit_status.DONE, done.stderr
    assert [word for word in ("Momo", "book", "a;b", "7") if word not in done.stdout] == []
    done = pipe("DELETE FROM book;\nBEGIN; SELECT nothing; SELECT 8;")
    assert done.exit_code == exit_status.FAILED
    assert "in line 2: SELECT nothing (the first 1 statements committed)" in done.stderr
    assert "8" not in done.stdout
    assert pipe("BEGIN; DROP TABLE book;").exit_code == exit_status.FAILED
    done = pipe("-- It's\n# it's\n.bail on\n.headers on\nSELECT 7;\n.quit\nSELECT 8;")
    assert (done.exit_code, "7" in done.stdout, "8" in done.stdout) == (0, True, False)
    for command, cause in ((".read none.sql", "none.sql"), (".recover", "there is no .recover")):
        done = pipe(f"{command}\nSELECT 8;")
        assert (done.exit_code, done.stdout) == (exit_status.FAILED, "")
        assert cause in done.stderr
    script = tmp_path / "other.sql"
    script.write_text("SELECT 'Köln';\n.tables\nSELECT nothing;", encoding="utf-8-sig")
    done = pipe(f".read {script}")
    assert "Köln" in done.stdout
    assert "in line 3 of" in done.stderr
    assert pipe("SELECT count(*) FROM book;").exit_code == exit_status.DONE


def test_commands_work_in_upper_case_and_after_a_statement(books, pipe):
    assert pipe("\\T list\nSELECT 7 AS n;").stdout == "n\n7\n"
    session = ShellSession(parse_options(books))
    with closing(session.conn):
        results = [list(rows) for _, rows, _, _ in session.run("SELECT 7; \\dt; SELECT 8")]
    assert (results[0], ("book",) in results[1], results[2]) == ([(7,)], True, [(8,)])


def test_markup_formats_escape_values(pipe):
    modes = ("jira", "mediawiki", "moinmoin", "textile", "orgtbl", "rst", "github")
    done = pipe("".join(f".mode {mode}\nSELECT 'a|b' AS \"c|d\", NULL;\n" for mode in modes))
    for escaped, count in (("&#124;", 4), ("\\vert{}", 1), ("\\|", 2)):
        assert done.stdout.count(f"a{escaped}b") == done.stdout.count(f"c{escaped}d") == count
    assert "<null>" not in done.stdout  # a tag, which nobody would see


def test_csv_json_and_list_modes_write_exact_values(pipe, tmp_path):
    """Scripts for sqlite3's shell name a format and a file."""
    file = tmp_path / "my books.csv"
    query = "SELECT title || char(13, 10) || char(31) AS title FROM book WHERE id = 1;"
    done = pipe(f".mode csv\n.output '{file}'\n{query}\n.output\n.mode json\n{query}")
    assert done.exit_code == exit_status.DONE, done.stderr
    with file.open(encoding="utf-8", newline="") as rows:
        assert list(csv.reader(rows)) == [["title"], ["Momo\r\n\x1f"]]
    assert json.loads(done.stdout) == [{"title": "Momo\r\n\x1f"}]
    assert pipe(".mode list\nSELECT 1.5 AS a, NULL AS b;").stdout == "a|b\n1.5|\n"
    assert "7" not in pipe(f"\\o '{file}'\nSELECT 7 AS n;").stdout
    assert "7" in file.read_text(encoding="utf-8")


@pytest.mark.parametrize(
    ("command", "cause"),
    [
        (".mode insert", "the formats are ascii"),
        ("\\e", "terminal"),
        (".version", ".version"),
        (".import missing.csv t", "missing.csv: No such file"),
    ],
)
def test_unusable_command_in_a_script_fails_with_one_line(pipe, command, cause):
    done = pipe(command)
    assert (done.exit_code, len(done.stderr.splitlines())) == (exit_status.FAILED, 1)
    assert cause in done.stderr


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "cp1252"])
def test_script_in_another_encoding_is_to_be_saved_as_utf8(pipe, tmp_path, encoding):
    script = tmp_path / "script.sql"
    script.write_text("SELECT 'Köln';", encoding=encoding)
    for done in (pipe(script.read_bytes()), pipe(f".read {script}")):
        assert done.exit_code == exit_status.FAILED
        assert "save it as UTF-8" in done.stderr
        assert "encoding" not in done.stderr.replace(str(script), "")


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "cp1252"])
def test_import_command_advises_an_option_that_it_has(pipe, tmp_path, encoding):
    file = tmp_path / "cities.csv"
    file.write_text("id,name\n1,Köln\n", encoding=encoding)
    assert f"--encoding {encoding}" in pipe(f".import {file} city").stderr
    done = pipe(f".import --encoding {encoding} {file} city\nSELECT name FROM city;")
    assert "Köln" in done.stdout, done.stderr


def test_import_command_accepts_the_options_of_load(pipe, tmp_path):
    file = tmp_path / "people of may.csv"
    file.write_text("May\nname;size\nAnn;1,5\n", encoding="utf-8")
    options = "--csv --skip 1 --separator ; --decimal-comma"
    done = pipe(f".import {options} '{file}' people\nSELECT size + 1 FROM people;")
    assert "2.5" in done.stdout, done.stderr
    assert "the table begins in line 2" in pipe(f".import '{file}' others").stderr
    assert "Usage: .import [OPTIONS] FILE TABLE" in pipe(f".import '{file}'").stderr


def test_read_shows_each_insert_up_to_the_one_that_fails(terminal, tmp_path):
    inserts = "".join(f"INSERT INTO t VALUES ({n % 7});\n" for n in range(10))
    (path := tmp_path / "dump.sql").write_text(f"BEGIN;\nCREATE TABLE t (a UNIQUE);\n{inserts}")
    terminal.enter(f".read {path}")
    shown = terminal.see(r"UNIQUE constraint failed.*in line 10 of")
    assert shown.count("Query OK, 1 row affected") == 7
    assert "28" in terminal.ask("SELECT sum(a + 1) FROM t;")
