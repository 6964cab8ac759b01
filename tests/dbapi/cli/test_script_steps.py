"""INSERTs that share a request store and print the same as INSERTs that go one by one."""

from __future__ import annotations

import random
import re
from contextlib import closing

import pytest

import dqlite_dbapi
from dqlite_dbapi.cli import script_steps
from dqlite_dbapi.cli.repl.session import ShellSession
from dqlite_dbapi.errors import CommitUnknown, DataError
from dqlite_dbapi.protocol.session import Session
from dqlite_dbapi.sql import Line

SCHEMA = """
PRAGMA foreign_keys = ON;
CREATE TABLE t (a UNIQUE, b);
CREATE TABLE child (a REFERENCES t (a) DEFERRABLE INITIALLY DEFERRED);
INSERT INTO t VALUES (-1, 0);
"""
HARMLESS = [
    "INSERT OR IGNORE INTO t VALUES (-1, 1)",
    "INSERT INTO t VALUES (-1, 1) ON CONFLICT DO NOTHING",
    "REPLACE INTO t VALUES (-1, 'at 12:00?')",
    "INSERT INTO t VALUES (NULL, 1), (NULL, 2)",
    "INSERT INTO t SELECT NULL, 1 WHERE 0",
    "INSERT INTO t VALUES (NULL, last_insert_rowid() || changes())",
    "INSERT INTO t VALUES (NULL, 3) RETURNING b",
    "INSERT INTO t /* ; */ VALUES\n(NULL, datetime(0, 'unixepoch', 'localtime'))",
    "SELECT count(*), changes(), total_changes() FROM t",
]
SKIPPING = [
    "CREATE TRIGGER skip BEFORE INSERT ON t WHEN new.a % 2 BEGIN SELECT RAISE(IGNORE); END",
    "CREATE TEMP TRIGGER skip BEFORE INSERT ON t WHEN new.a % 2 BEGIN SELECT RAISE(IGNORE); END",
    "DROP TABLE t; CREATE TABLE t (a, b UNIQUE ON CONFLICT IGNORE)",
]
FAILING = [
    "INSERT INTO t VALUES (-1, 1)",
    "INSERT OR ROLLBACK INTO t VALUES (-1, 1)",
    "INSERT OR FAIL INTO t VALUES (-2, 1), (-1, 1)",
    "INSERT INTO child VALUES (-5)",
    "INSERT INTO main.missing VALUES (1)",
    "INSERT INTO t VALUES (?, 1)",
    "INSERT INTO t VALUES (:name, 1)",
    "INSERT INTO t VALUES",
]


def script(special, seed, *, has_begin):
    chance = random.Random(seed)
    lines = [f"INSERT INTO t VALUES ({n}, NULL)" for n in range(40)]
    for each in chance.sample(HARMLESS, 3):
        lines.insert(chance.randrange(len(lines)), each)
    lines.insert(chance.randrange(10, 30), special)
    return SCHEMA + ";\n".join(["BEGIN", *lines, "COMMIT"] if has_begin else lines) + ";\n"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "has_begin"),
    [("sql", False), ("sql -v", True), ("sql --transaction", False), ("shell", True)],
)
def test_output_and_rows_are_the_same_as_one_by_one(
    run, single, database, monkeypatch, tmp_path, command, has_begin
):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))

    def outcome(text, name, at_least):
        monkeypatch.setattr(script_steps, "_MIN_STATEMENTS", at_least)
        url = f"dqlite://{single.addresses[0]}/{database}{name}"
        done = run(*command.split(), url, text=text)
        rows = run("sql", url, "SELECT * FROM t", "--format", "csv").stdout
        return done.exit_code, done.stdout, re.sub(rf"{database}\w+", "", done.stderr), rows

    for seed, special in enumerate(FAILING + SKIPPING):
        text = script(special, f"{seed}{command}", has_begin=has_begin)
        assert outcome(text, f"a{seed}", 4) == outcome(text, f"b{seed}", 10**6), text


def test_a_terminal_shows_the_count_of_each_statement(url):
    session = ShellSession(dqlite_dbapi.parse_options(url))
    inserts = [f"INSERT INTO t VALUES ({n}, 0)" for n in range(10)]
    text = ";".join(["BEGIN", "CREATE TABLE t (a, b)", *inserts, HARMLESS[3], *inserts])
    with closing(session.conn):
        shown = [status for *_, status in session.run(text)]
    ones = ["Query OK, 1 row affected"] * 10
    assert shown == ["Query OK", "Query OK", *ones, "Query OK, 2 rows affected", *ones]


def test_inserts_before_an_unreadable_line_still_run():
    def lines():
        yield from (Line(n, "INSERT INTO t VALUES (1)") for n in (1, 2))
        raise DataError("a NUL character")

    found = script_steps.steps(lines(), lambda: None, shows_counts=False)
    assert [next(found).line.number for _ in range(2)] == [1, 2]
    with pytest.raises(DataError, match="NUL"):
        next(found)


@pytest.mark.parametrize(("size", "most"), [(1, 1001), (100_000, 11)])
def test_only_a_limited_part_of_a_script_is_read_ahead(size, most):
    lines = (Line(n, f"INSERT INTO t VALUES ('{'a' * size}')") for n in range(2000))
    next(script_steps.steps(lines, lambda: None, shows_counts=False))
    assert next(lines).number == most


def test_an_unknown_outcome_names_all_statements_of_the_request(run, url, monkeypatch):
    def lose(*_):
        raise CommitUnknown("the outcome is unknown")

    monkeypatch.setattr(Session, "run_many", lose)
    done = run("sql", url, text="CREATE TABLE t (a);\n" + "INSERT INTO t VALUES (1);\n" * 9)
    assert done.exit_code == 4
    assert "(statements 3 to 10, all or none of them), in line 3" in done.stderr
    assert "the first 2 statements committed" in done.stderr
