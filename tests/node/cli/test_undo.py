"""`dqlite-py undo` finds a commit in the history, asks, and applies all or nothing."""

from __future__ import annotations

import shlex
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

import dqlite_dbapi
from dqlite_dbapi.cli.main import cli
from dqlite_node import LocalCluster
from dqlite_node.cli import undo as command
from dqlite_node.restore import commit_states
from dqlite_node.undo import apply
from tests.support.logins import OLD

pytestmark = pytest.mark.slow

SCHEMA = """
CREATE TABLE item (id INTEGER PRIMARY KEY, name TEXT);
CREATE TABLE log (line);
CREATE TABLE visit (id INTEGER PRIMARY KEY);
CREATE TRIGGER gone AFTER DELETE ON item BEGIN INSERT INTO log VALUES (old.name); END;
WITH n (i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT 200)
INSERT INTO item SELECT i, 'item ' || i FROM n;
"""
#: The numbers of items, lines of the log, and triggers.
INTACT = (200, 0, 1)
DAMAGED = (0, 200, 1)
KILLED_BEFORE_COMMIT = """
import os
from dqlite_dbapi.cli.main import cli
from dqlite_node.restore import commit_states
commit_states.last_entry = lambda _: os.kill(os.getpid(), 9)
cli()
"""


class Shop:
    """A database in which a mistake was made right after the time `at`."""

    def __init__(self, cluster, database, schema=SCHEMA, mistake="DELETE FROM item"):
        self.url = f"dqlite://{','.join(cluster.addresses)}/{database}"
        with closing(dqlite_dbapi.connect(self.url, autocommit=True, foreign_keys=True)) as db:
            db.executescript(schema)
            with db.transaction():
                for statement in mistake.split(";"):
                    db.execute(statement)
                entry = commit_states.last_entry(db)
        self.at = commit_states.time_before_commit(dqlite_dbapi.parse_options(self.url), entry)

    def sql(self, sql):
        with closing(dqlite_dbapi.connect(self.url, autocommit=True, busy_timeout=30)) as db:
            cursor = db.execute(sql)
            return cursor.fetchall() if cursor.description else None

    def state(self):
        sources = ("item", "log", "sqlite_master WHERE type = 'trigger'")
        return self.sql(f"SELECT {', '.join(f'(SELECT count(*) FROM {s})' for s in sources)}")[0]

    def undo(self, *words, text=None):
        words = ["undo", self.url, "--at", self.at, *words]
        return CliRunner().invoke(cli, words, input=text, catch_exceptions=False)


@pytest.fixture(scope="module")
def member():
    """A member of its own, since the command reads the history of all databases."""
    with LocalCluster(1) as cluster:
        yield cluster


@pytest.fixture
def shop(member, database):
    return Shop(member, database)


def test_with_mode_ro_it_shows_the_commit_and_undoes_nothing(shop):
    shop.url += "?mode=ro"
    done = shop.undo("--yes")
    assert (done.exit_code != 0, shop.state()) == (True, DAMAGED)
    assert "item: 200 deleted" in done.stdout
    assert "mode=ro" in done.stderr


def test_without_a_terminal_it_only_shows_the_commit(shop):
    done = shop.undo(text="y\n")
    assert (done.exit_code, shop.state()) == (64, DAMAGED)
    assert "item: 200 deleted\n  deleted id=1, name='item 1'\n" in done.stdout
    assert "log: 200 inserted" in done.stdout
    assert "needs --yes" in done.stderr


def test_it_asks_at_a_terminal(shop, monkeypatch):
    monkeypatch.setattr(command, "sys", SimpleNamespace(stdin=SimpleNamespace(isatty=lambda: True)))
    assert (shop.undo(text="\n").exit_code, shop.state()) == (1, DAMAGED)
    assert (shop.undo(text="y\n").exit_code, shop.state()) == (0, INTACT)


def test_it_prints_new_keys_and_left_rows_and_runs_only_once(shop):
    shop.sql("INSERT INTO item (name) VALUES ('new')")
    shop.sql("UPDATE log SET line = 'edited' WHERE rowid = 7")
    assert "--new-keys" in shop.undo("--yes").stderr

    done = shop.undo("--yes", "--new-keys")
    output = done.stdout
    assert "check the left rows of 'log'" in done.stderr
    assert "item: 200 restored\n  new key: 1 -> 201\n" in output
    assert "1 left because of later changes\n  left: inserted rowid=7, line='item 7'\n" in output

    again = shop.undo("--yes", "--new-keys")
    assert (again.exit_code, shop.state()) == (0, (201, 1, 1))
    assert "skipping item: already undone" in again.stdout


def test_entry_that_may_have_several_commits_needs_table(shop, monkeypatch):
    find = commit_states.first_commit_after

    @contextmanager
    def as_shared(*arguments):
        with find(*arguments) as commit:
            yield commit._replace(is_single=False)

    monkeypatch.setattr(commit_states, "first_commit_after", as_shared)
    refused = shop.undo("--yes")
    assert "with --table" in refused.stderr
    assert refused.stdout.count("  deleted id=") == 200
    assert "'itme'" in shop.undo("--yes", "--table", "itme", "--table", "log").stderr
    assert shop.state() == DAMAGED
    assert "several commits" in shop.undo("--yes", "--table", "item").stderr
    assert shop.state() == (200, 200, 1)


def test_relative_time_needs_the_question(shop, monkeypatch):
    exact, time = shop.at, command.read_time(shop.at)
    monkeypatch.setattr(command, "read_time", lambda _: time)
    shop.at = "20m"
    done = shop.undo("--yes")
    assert (done.exit_code, shop.state()) == (64, DAMAGED)
    assert exact in done.stderr


def test_virtual_table_that_is_left_out_is_named(member, database):
    schema = f"{SCHEMA} CREATE VIRTUAL TABLE body USING fts5 (text); INSERT INTO body VALUES ('a')"
    shop = Shop(member, database, schema, "DELETE FROM item; DELETE FROM body")
    assert "skipping body" in shop.undo("--yes", "--table", "item", "--table", "log").stdout
    assert shop.state() == INTACT


def test_it_warns_if_a_left_row_loses_its_children(member, database):
    schema = f"{SCHEMA} CREATE TABLE part (item INTEGER REFERENCES item)"
    mistake = "INSERT INTO item VALUES (201, 'wrong'); INSERT INTO part VALUES (201)"
    shop = Shop(member, database, schema, mistake)
    shop.sql("UPDATE item SET name = 'edited' WHERE id = 201")
    assert "left rows have lost the rows of 'part'" in shop.undo("--yes").stdout


@pytest.mark.parametrize("mistake", ["DELETE FROM item", "UPDATE item SET name = id"])
def test_refusal_names_the_unique_value_that_is_taken(member, database, mistake):
    schema = f"{SCHEMA} CREATE UNIQUE INDEX names ON item (name COLLATE NOCASE)"
    shop = Shop(member, database, schema, mistake)
    shop.sql("INSERT INTO item VALUES (500, 'ITEM 17')")
    assert "such as name = 'item 17'" in shop.undo("--yes").stderr


def test_history_lists_a_cascade_but_not_inserts_beside_a_small_delete(member, database):
    schema = f"{SCHEMA} CREATE TABLE part (item INTEGER REFERENCES item ON DELETE CASCADE)"
    harmless = "INSERT INTO part SELECT 1 FROM item; DELETE FROM item WHERE id = 2"
    shop = Shop(member, database, schema, harmless)
    shop.url += "?foreign_keys=true"
    shop.sql("DELETE FROM item WHERE id = 1")

    listed = CliRunner().invoke(cli, ["history", shop.url]).stdout.splitlines()
    (line,) = (each for each in listed if database in each)
    shop.at, _, count, what = map(str.strip, line.strip("|").split("|"))
    assert (count, what) == ("202", "deleted")
    shop.undo("--yes")
    assert shop.sql("SELECT count(*) FROM part") == [(200,)]


def test_undo_can_be_undone_beside_writers(shop):
    stop = threading.Event()

    def write():
        count = 0
        while not stop.wait(0.005):
            shop.sql("INSERT INTO visit DEFAULT VALUES")
            count += 1
        return count

    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(write) for _ in range(2)]
        try:
            for expected in (INTACT, DAMAGED, INTACT):
                done = shop.undo("--yes")
                assert shop.state() == expected, done.stderr
                shop.at = shlex.split(done.stdout.splitlines()[-1])[-1]
        finally:
            stop.set()
    assert shop.sql("SELECT count(*) FROM visit") == [(sum(each.result() for each in writers),)]


def test_killed_command_changes_nothing(shop, tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    words = [sys.executable, "-c", KILLED_BEFORE_COMMIT, "undo", shop.url, "--at", shop.at, "--yes"]
    assert subprocess.run(words, capture_output=True, check=False).returncode == -9
    assert shop.state() == DAMAGED
    assert (shop.undo("--yes").exit_code, shop.state()) == (0, INTACT)


@pytest.mark.parametrize(
    ("module", "step", "expected"),
    [
        (command, "_show_plan", INTACT),
        (apply, "upload", DAMAGED),
        (commit_states, "last_entry", DAMAGED),
    ],
    ids=["question", "upload", "transaction"],
)
def test_killed_leader_leaves_all_or_nothing(
    victims, database, monkeypatch, module, step, expected
):
    shop = Shop(victims, database)
    original = getattr(module, step)

    def then_kill(*arguments):
        result = original(*arguments)
        victims.kill(victims.leader_index())
        return result

    with monkeypatch.context() as patch:
        patch.setattr(module, step, then_kill)
        done = shop.undo("--yes")
    assert shop.state() == expected
    assert ("run the command again" in done.stderr) == (expected == DAMAGED)
    assert (shop.undo("--yes").exit_code, shop.state()) == (0, INTACT)


def test_it_needs_an_operator(monkeypatch):
    monkeypatch.setenv("DQLITE_SECRET", OLD)
    with LocalCluster(1, secret=OLD) as cluster, dqlite_dbapi.Client(cluster.addresses) as client:
        shop = Shop(cluster, "shop")
        url = shop.url
        for role, status, expected in (("client", 1, DAMAGED), ("operator", 0, INTACT)):
            shop.url = url.replace("//", f"//{role}:{client.add_user(role, role=role)}@")
            assert (shop.undo("--yes").exit_code, shop.state()) == (status, expected)


def test_undo_warns_if_a_left_parent_gets_old_children_back(member, database):
    schema = f"""{SCHEMA} CREATE TABLE part (item REFERENCES item ON DELETE CASCADE);
        INSERT INTO part VALUES (199), (200)"""
    shop = Shop(member, database, schema, "REPLACE INTO item VALUES (199, 'a'), (200, 'b')")
    shop.sql("DELETE FROM item WHERE id = 200")
    shop.sql("INSERT INTO item (name) VALUES ('new')")
    warnings = shop.undo("--yes").stderr
    assert "left rows of 'item' get old rows of 'part' back" in warnings
    assert warnings.endswith("children:\n  item: id=200\n")
