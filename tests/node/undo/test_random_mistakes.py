"""Random schemas, mistakes and later work. The oracle is SQLite, which never makes the mistake.

Keys differ between the two databases, so each row has a unique `tag`, by which they are compared.
"""

from __future__ import annotations

import random
import sqlite3
from contextlib import closing
from itertools import count

import pytest

from dqlite_node.undo import apply
from dqlite_node.undo.errors import Refused

#: The definition of `id`, the end of the table's, and the value of `id` in a new row.
KEYS = (
    ("INTEGER PRIMARY KEY", ")", "NULL"),
    ("INTEGER PRIMARY KEY", ")", "NULL"),
    ("INTEGER PRIMARY KEY AUTOINCREMENT", ")", "NULL"),
    ("TEXT COLLATE NOCASE PRIMARY KEY", ")", ":tag"),
    ("TEXT PRIMARY KEY", ") WITHOUT ROWID", ":tag"),
    ("TEXT UNIQUE", ", PRIMARY KEY (tag, id))", ":tag"),
    ("TEXT UNIQUE", ")", ":tag"),
)
#: In this order, no new row gets the key of a deleted one, which would look like an UPDATE.
MISTAKES = ("insert", "update", "update", "detach", "delete", "delete", "keys")
TYPES = ("", "TEXT", "INTEGER", "REAL", "DATE", "TEXT COLLATE NOCASE")
VALUES = (None, "", "a", "A", "né", 1, 1.0, "1", 0, 2.5, b"", b"\0\xff")


class Story:
    """Does the same work in both databases."""

    def __init__(self, seed, live, oracle):
        self.chance = random.Random(seed)
        self.live = live
        self.oracle = oracle
        self.numbers = count()
        self.parents = {}
        self.new_ids = {}
        self.touched = set()  # tags of the rows that later work updated or deleted

    def both(self, sql, values=()):
        for database in (self.live, self.oracle):
            database.execute(sql, values)

    def create(self):
        choice = self.chance.choice
        self.both("CREATE TABLE log (line)")
        for number in range(self.chance.randint(1, 4)):
            table = f"t{number}"
            parent = self.parents[table] = choice([*self.parents, table])
            key, end, self.new_ids[table] = choice(KEYS)
            self.both(
                f"CREATE TABLE {table} (id {key}, tag TEXT {choice(['', 'UNIQUE'])},"
                f" a {choice(TYPES)}, b {choice(TYPES)}, parent REFERENCES {parent} (id)"
                f" ON UPDATE CASCADE ON DELETE {choice(['CASCADE', 'SET NULL'])}{end}"
            )
            if choice([False, True]):
                self.both(
                    f"CREATE TRIGGER log_{table} {choice(['BEFORE', 'AFTER'])} INSERT ON {table}"
                    " BEGIN INSERT INTO log VALUES (new.tag); END"
                )
            for _ in range(8):
                self.insert(table, self.both)

    def some_tag(self, table, condition="1"):
        rows = self.live.execute(f"SELECT tag FROM {table} t WHERE {condition} ORDER BY tag")
        return self.chance.choice([None, *(tag for (tag,) in rows)])

    def insert(self, table, execute):
        parent = self.parents[table]
        a, b = self.chance.choices(VALUES, k=2)
        execute(
            f"INSERT INTO {table} VALUES ({self.new_ids[table]}, :tag, :a, :b,"
            f" (SELECT id FROM {parent} WHERE tag = :parent))",
            {"tag": f"r{next(self.numbers)}", "a": a, "b": b, "parent": self.some_tag(parent)},
        )

    def make_mistake(self, kind):
        choice = self.chance.choice
        table = choice(list(self.parents))
        some = choice(["1", "substr(tag, 2) % 2", "substr(tag, 2) % 8 > 4"])
        if kind == "delete":
            self.live.execute(f"DELETE FROM {table} WHERE {some}")
        elif kind == "update":
            change = choice(["a = ?", "a = b, b = ?"])
            self.live.execute(f"UPDATE {table} SET {change} WHERE {some}", [choice(VALUES)])
        elif kind == "detach":
            self.live.execute(f"UPDATE {table} SET parent = NULL WHERE {some}")
        elif kind == "keys":
            self.live.execute(f"UPDATE {table} SET id = id || '000' WHERE {some}")
        else:
            self.insert(table, self.live.execute)

    def work(self):
        table = self.chance.choice(list(self.parents))
        kind = self.chance.choice(["insert", "insert", "a", "b", "delete"])
        if kind == "insert":
            self.insert(table, self.both)
            return

        if kind == "delete":
            # The highest key stays, since an undo takes a key that is used again for the same row.
            conditions = [f"id < (SELECT max(id) FROM {table})"]
            for child in (each for each, parent in self.parents.items() if parent == table):
                conditions.append(f"NOT EXISTS (SELECT 1 FROM {child} WHERE parent = t.id)")
            tag = self.some_tag(table, " AND ".join(conditions))
            self.both(f"DELETE FROM {table} WHERE tag = ?", [tag])
        else:
            tag = self.some_tag(table)
            value = f"later {next(self.numbers)}"
            self.both(f"UPDATE {table} SET {kind} = ? WHERE tag = ?", [value, tag])
        self.touched.add(tag)

    def facts(self, database, reported):
        """All rows but the reported ones, each with the tag of its parent."""
        found = database.execute("SELECT line FROM log").fetchall()
        for table, parent in self.parents.items():
            for tag, a, b, parent_tag in database.execute(
                f"SELECT t.tag, +t.a, +t.b, p.tag FROM {table} t"
                f" LEFT JOIN {parent} p ON p.id = t.parent"
            ):
                if tag not in reported:
                    found.append((tag, a, b, None if parent_tag in reported else parent_tag))
        return sorted(map(repr, found))


def undo(scene):
    """Undo the mistake, and return the tags of the reported rows."""
    tags = set()
    with scene.uploaded() as (live, plan), live.transaction():
        for outcome in apply.reverse(live, plan, new_keys=True):
            for number in outcome.left:
                query = f"SELECT old1, new1 FROM {outcome.table.staging} WHERE number = ?"
                tags.update(plan.changes.past.execute(query, [number]).fetchone())
    return tags - {None}


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed", [*range(25), *(pytest.param(n, marks=pytest.mark.release) for n in range(25, 600))]
)
def test_undo_equals_the_same_work_without_the_mistake(scene, seed):
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as oracle:
        story = Story(seed, scene.db, oracle)
        with scene.db.transaction():
            story.create()
        with scene.recording():
            kinds = story.chance.choices(MISTAKES, k=story.chance.randint(1, 3))
            for kind in sorted(kinds, key=MISTAKES.index):
                story.make_mistake(kind)
        steps = story.chance.choice([0, 3, 6, 15])
        for _ in range(steps):
            story.work()

        contents = scene.contents()
        try:
            reported = undo(scene)
        except Refused as error:
            print(error.message)
            assert scene.contents() == contents
            if steps:
                return
            reported = set()  # without later work, the only reason is that nothing had changed

        print("equal", "apart from reported rows" if reported else "in all rows")
        assert story.facts(scene.db, reported) == story.facts(oracle, reported)
        assert reported <= story.touched
        assert not scene.rows("PRAGMA foreign_key_check")
