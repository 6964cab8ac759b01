"""What people do in a hurry: repeat a mistake, repair rows by hand, and undo in any order.

The oracle is a SQLite database that gets the same work, but no mistakes. Keys differ between the
two, so rows are compared by their `tag`. Each undo runs the command, whose output is all that its
user learns.
"""

from __future__ import annotations

import random
import re
import sqlite3
import time
from collections import Counter
from contextlib import closing, suppress
from dataclasses import dataclass, field
from itertools import count
from typing import NamedTuple

import pytest
from click.testing import CliRunner

import dqlite_dbapi
from dqlite_dbapi.cli.main import cli
from dqlite_node import LocalCluster

pytestmark = pytest.mark.slow

SEEDS_PER_TEST = 10  #: they share a member; the command reads the history of all its databases
#: The type of the items' key, and its value in a new row. SQLite reuses keys of the first kind.
KEYS = (
    ("INTEGER PRIMARY KEY", "NULL"),
    ("INTEGER PRIMARY KEY", "NULL"),
    ("INTEGER PRIMARY KEY AUTOINCREMENT", "NULL"),
    ("TEXT PRIMARY KEY", ":tag"),
)
TABLES = """
CREATE TABLE item (id {key}, tag TEXT {unique}, name TEXT, price INTEGER, hidden DEFAULT 0);
CREATE TABLE part (id INTEGER PRIMARY KEY, tag TEXT, item REFERENCES item ON DELETE {action}, size);
CREATE TABLE link (item REFERENCES item ON DELETE CASCADE, label TEXT);
"""
ADD = "INSERT INTO search (rowid, name) SELECT new.rowid, new.name WHERE NOT new.hidden;"
REMOVE = (
    "INSERT INTO search (search, rowid, name) SELECT 'delete', old.rowid, old.name"
    " WHERE NOT old.hidden;"
)
INDEX = f"""
CREATE VIRTUAL TABLE search USING fts5(name, content=item);
CREATE TRIGGER added AFTER INSERT ON item BEGIN {ADD} END;
CREATE TRIGGER removed AFTER DELETE ON item BEGIN {REMOVE} END;
"""
#: The last one never expects a hidden item to return.
INDEXES = (
    "",
    f"{INDEX} CREATE TRIGGER edited AFTER UPDATE ON item BEGIN {REMOVE} {ADD} END;",
    f"""{INDEX} CREATE TRIGGER edited AFTER UPDATE OF name ON item BEGIN {REMOVE} {ADD} END;
    CREATE TRIGGER hid AFTER UPDATE OF hidden ON item WHEN new.hidden BEGIN {REMOVE} END;""",
)
SOME = ("1", "substr(tag, 2) % 2", "substr(tag, 2) % 6 > 3")
MISTAKES = {
    "multiply": "UPDATE item SET price = price * 100 WHERE {some}",
    "overwrite": "UPDATE item SET name = 'wrong' WHERE {some}",
    "hide": "UPDATE item SET hidden = 1 WHERE {some}",
    "delete items": "DELETE FROM item WHERE {some}",
    "delete parts": "DELETE FROM part WHERE {some}",
    "delete links": "DELETE FROM link WHERE item IN (SELECT id FROM item WHERE {some})",
    "add links": "INSERT INTO link SELECT id, 'red' FROM item WHERE {some}",
    "add parts": "INSERT INTO part SELECT NULL, 'w' || tag, id, 0 FROM item WHERE {some}",
    "replace": "REPLACE INTO item SELECT id, tag, name, 0, hidden FROM item WHERE {some}",
    "reimport": """CREATE TEMP TABLE file AS SELECT * FROM item; DELETE FROM item;
        INSERT INTO item SELECT {new_key}, tag, name, 0, hidden FROM file ORDER BY tag DESC;
        DROP TABLE file""",
}
ROWS = {
    "item": "SELECT tag, name, price, hidden FROM item",
    "part": "SELECT p.tag, i.tag, size FROM part p LEFT JOIN item i ON i.id = p.item",
    "link": "SELECT i.tag, label FROM link l LEFT JOIN item i ON i.id = l.item",
}
ITEM = "(SELECT id FROM item WHERE tag = :item)"


@dataclass
class Mistake:
    at: str
    is_refused: bool = False
    warnings: list[str] = field(default_factory=list)


class Result(NamedTuple):
    """`outcome`: "exact", "warned", "refused" or "silently wrong"."""

    outcome: str
    is_ordinary: bool  #: one mistake, and no repair by hand
    refusals: int
    warnings: list[str]
    steps: list[str]


class Incident:
    """Mistakes and repairs happen only in the live database, and all other work in both."""

    def __init__(self, seed, url, live, oracle):
        self.chance = random.Random(seed)
        self.url = url
        self.live = live
        self.oracle = oracle
        self.numbers = count()
        self.key, self.new_key = self.chance.choice(KEYS)
        self.index = self.chance.choice(INDEXES)
        self.mistakes = []
        self.repairs = []
        self.refusals = 0
        self.steps = []

    def both(self, sql, **values):
        self.steps.append(f"{sql} {values}")
        for database in (self.live, self.oracle):
            database.execute(sql, values)

    def create(self):
        unique = self.chance.choice(["", "UNIQUE"])
        action = self.chance.choice(["CASCADE", "SET NULL"])
        schema = TABLES.format(key=self.key, unique=unique, action=action) + self.index
        self.live.executescript(f"BEGIN; {schema} COMMIT")
        self.oracle.executescript(f"PRAGMA foreign_keys = ON; {schema}")
        with self.live.transaction():
            for table in ROWS:
                for _ in range(6):
                    self.insert(table)
        self.first_keys = dict(self.oracle.execute("SELECT tag, id FROM item"))
        self.steps = [schema, repr(self.contents())]

    def some_tag(self, table):
        """Return the tag of a row that both databases have, or None."""
        query = f"SELECT tag FROM {table}"
        tags = set(self.live.execute(query)) & set(self.oracle.execute(query))
        return self.chance.choice(sorted(tags))[0] if tags else None

    def insert(self, table):
        tag = f"r{next(self.numbers)}"
        if table == "item":
            self.both(f"INSERT INTO item VALUES ({self.new_key}, :tag, :tag, 5, 0)", tag=tag)
        elif not (item := self.some_tag("item")):
            return
        elif table == "part":
            self.both(f"INSERT INTO part VALUES (NULL, :tag, {ITEM}, 1)", tag=tag, item=item)
        else:
            label = self.chance.choice(["red", tag, tag])
            self.both(f"INSERT INTO link VALUES ({ITEM}, :label)", item=item, label=label)

    def work(self):
        for _ in range(self.chance.choice([0, 0, 1, 2, 5])):
            kind = self.chance.choice([*ROWS, "item", "name", "price", "size", "delete"])
            table = "part" if kind == "size" else "item"
            if kind in ROWS:
                self.insert(kind)
            elif kind == "delete":
                self.both("DELETE FROM item WHERE tag = :tag", tag=self.some_tag("item"))
            else:
                sql = f"UPDATE {table} SET {kind} = :value WHERE tag = :tag"
                self.both(sql, value=1001 + 2 * next(self.numbers), tag=self.some_tag(table))

    def make_mistake(self, script):
        contents = self.contents()
        at = f"stamp:{time.time_ns() // 1000}"
        self.live.execute("BEGIN IMMEDIATE")
        for statement in script.split(";"):
            self.live.execute(statement)
        if self.contents() == contents:
            self.live.execute("ROLLBACK")
            return
        self.live.execute("COMMIT")
        self.steps.append(f"mistake {len(self.mistakes)}: {script}")
        self.mistakes.append(Mistake(at))

    def repair(self):
        """Put back one lost link or item, or the price of one item."""
        table = self.chance.choice(["link", "item"])
        lost = self.rows(self.oracle, table) - self.rows(self.live, table)
        if not lost:
            return
        row = self.chance.choice(sorted(lost, key=repr))
        if table == "link":
            sql, values = "INSERT INTO link SELECT id, ?2 FROM item WHERE tag = ?1", row
        elif self.live.execute("SELECT 1 FROM item WHERE tag = ?", row[:1]).fetchall():
            sql, values = "UPDATE item SET price = ? WHERE tag = ?", (row[2], row[0])
        elif row[0] in self.first_keys:
            sql = "INSERT OR IGNORE INTO item VALUES (?, ?, ?, ?, ?)"
            values = (self.first_keys[row[0]], *row)
        else:
            return
        if self.live.execute(sql, values).rowcount:
            self.repairs.append(sql)
            self.steps.append(f"repair: {sql} {values}")

    def undo(self, mistake, *flags):
        contents = self.contents()
        words = ["undo", self.url, "--at", mistake.at, "--yes", *flags]
        done = CliRunner().invoke(cli, words, catch_exceptions=False)
        self.steps.append(f"undo {self.mistakes.index(mistake)} {flags}:\n{done.output}")

        mistake.is_refused = done.exit_code != 0
        if not mistake.is_refused:
            # What the last run says of left rows replaces what an earlier one said.
            earlier = [line for line in mistake.warnings if "check the left rows" not in line]
            notes = [line for line in done.stdout.splitlines() if "warning:" in line]
            mistake.warnings = earlier + notes + done.stderr.splitlines()
            return

        assert "nothing was undone" in done.stderr, done.output
        assert self.contents() == contents
        self.refusals += 1
        # The hint warns against this option if rows were put back by hand.
        is_put_back = any("INTO item" in each for each in self.repairs)
        if "--new-keys gives" in done.stderr and not flags and not is_put_back:
            self.undo(mistake, "--new-keys")

    def happen(self):
        chance = self.chance
        self.create()
        script = ""
        for _ in range(chance.choice([1, 1, 2, 2, 3])):
            if not script or chance.random() < 0.5:
                script = chance.choice(list(MISTAKES.values())).format(
                    some=chance.choice(SOME), new_key=self.new_key.lstrip(":")
                )
            self.make_mistake(script)
            self.work()
            if chance.random() < 0.3:
                self.repair()

        for mistake in chance.sample(self.mistakes, len(self.mistakes)):
            self.undo(mistake)
            if chance.random() < 0.3:
                self.work()
        if len(self.mistakes) > 1:  # the other undos may have cleared the way
            for mistake in reversed(self.mistakes):
                if mistake.is_refused or any("left" in line for line in mistake.warnings):
                    self.undo(mistake)

    def rows(self, database, table):
        return Counter(database.execute(ROWS[table]).fetchall())

    def contents(self):
        return [self.live.execute(f"SELECT * FROM {table}").fetchall() for table in ROWS]

    def is_index_right(self):
        """Whether a search for each word finds exactly the visible items that have it."""
        items = self.live.execute("SELECT rowid, name FROM item WHERE NOT hidden").fetchall()
        self.live.execute("CREATE VIRTUAL TABLE temp.words USING fts5vocab(main, search, instance)")
        with suppress(dqlite_dbapi.DatabaseError):  # the index may be malformed
            return sorted(self.live.execute("SELECT doc, term FROM temp.words")) == sorted(items)
        return False

    def result(self):
        wrong = [e for e in ROWS if self.rows(self.live, e) != self.rows(self.oracle, e)]
        if self.index and not self.is_index_right():
            wrong.append("search")
        warnings = [line for each in self.mistakes for line in each.warnings]
        unnamed = [name for name in wrong if not re.search(rf"\b{name}\b", "\n".join(warnings))]
        for table in (each for each in unnamed if each in ROWS):
            live, oracle = self.rows(self.live, table), self.rows(self.oracle, table)
            self.steps.append(f"{table} lacks {[*oracle - live]}, and has {[*live - oracle]}")
        self.steps.append(f"wrong: {wrong}; without a warning: {unnamed}")

        if not wrong:
            outcome = "exact"
        elif any(each.is_refused for each in self.mistakes):
            outcome = "refused"
        else:
            outcome = "silently wrong" if unnamed else "warned"
        is_ordinary = len(self.mistakes) == 1 and not self.repairs
        return Result(outcome, is_ordinary, self.refusals, warnings, self.steps)


def run_incident(address, seed):
    url = f"dqlite://{address}/seed{seed}"
    with (
        closing(dqlite_dbapi.connect(url, autocommit=True, foreign_keys=True)) as live,
        closing(sqlite3.connect(":memory:", isolation_level=None)) as oracle,
    ):
        incident = Incident(seed, url, live, oracle)
        incident.happen()
        assert not live.execute("PRAGMA foreign_key_check").fetchall()
        return incident.result()


@pytest.mark.parametrize(
    "first",
    [
        0,
        *(
            pytest.param(first, marks=pytest.mark.release)
            for first in range(SEEDS_PER_TEST, 500, SEEDS_PER_TEST)
        ),
    ],
)
def test_undo_is_exact_or_says_what_differs_or_changes_nothing(first):
    with LocalCluster(1) as cluster:
        for seed in range(first, first + SEEDS_PER_TEST):
            result = run_incident(cluster.addresses[0], seed)
            assert result.outcome != "silently wrong", "\n".join([f"seed {seed}", *result.steps])
            if result.is_ordinary and result.outcome == "exact" and result.warnings:
                assert any("check the left rows" in line for line in result.warnings), seed
