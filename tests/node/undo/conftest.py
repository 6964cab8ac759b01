"""Undoes a mistake on a member, from dumps of the states around it."""

from __future__ import annotations

import shutil
import tempfile
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

import dqlite_dbapi
from dqlite_dbapi.snapshot import dump
from dqlite_dbapi.sql import quoted
from dqlite_node.undo import apply, records
from dqlite_node.undo.changes import compare
from dqlite_node.undo.errors import Refused
from dqlite_node.undo.plan import make_plan


class Scene:
    """A database whose recorded commits are numbered from 1."""

    def __init__(self, url: str, folder: Path) -> None:
        self.url = url
        self.db = dqlite_dbapi.connect(url, autocommit=True, foreign_keys=True)
        self.run = self.db.executescript
        self._folder = folder
        self._commits = 0

    def rows(self, sql: str) -> list[tuple]:
        return self.db.execute(sql).fetchall()

    def contents(self) -> dict[str, list[str]]:
        """The rows of all tables, with their exact values, and the other definitions."""
        found = {}
        for kind, name, sql in self.rows(
            "SELECT type, name, sql FROM sqlite_master WHERE name NOT GLOB '[ds]qlite_*'"
        ):
            found[name] = [sql]
            if kind == "table":
                columns = [
                    quoted(row[1]) for row in self.rows(f"PRAGMA table_info({quoted(name)})")
                ]
                terms = (f"typeof({c}), iif(typeof({c}) = 'text', hex({c}), {c})" for c in columns)
                rows = self.rows(f"SELECT {', '.join(terms)} FROM {quoted(name)}")
                found[name] += sorted(map(repr, rows))
        return found

    @contextmanager
    def recording(self):
        """Treat all that the block does as one commit."""
        number = self._commits + 1
        dump(self.url, self._folder / f"before{number}")
        yield number
        dump(self.url, self._folder / f"after{number}")
        self._commits = number

    def mistake(self, sql: str) -> int:
        with self.recording() as number:
            self.run(sql)
        return number

    @contextmanager
    def uploaded(self, commit=1, tables=()):
        """Yield the connection and the plan of an undo that has not begun its transaction."""
        folder = tempfile.mkdtemp(dir=self._folder)
        states = [self._folder / f"{name}{commit}" for name in ("before", "after")]
        copies = [Path(shutil.copy(each, folder)) for each in states]
        with compare(*copies, lambda *_: None) as changes, closing(apply.connect(self.url)) as live:
            plan = make_plan(changes, commit, tables, records.read(live, "main"))
            apply.upload(live, plan, lambda *_: None)
            yield live, plan

    def undo(self, commit=1, tables=(), new_keys=False) -> dict[str, apply.Outcome]:
        with self.uploaded(commit, tables) as (live, plan), live.transaction():
            return {each.table.name: each for each in apply.reverse(live, plan, new_keys=new_keys)}

    def refuses(self, reason: str, **options) -> None:
        contents = self.contents()
        with pytest.raises(Refused, match=reason):
            self.undo(**options)
        assert self.contents() == contents


@pytest.fixture
def member(single):
    return single


@pytest.fixture
def scene(member, database, tmp_path):
    made = Scene(f"dqlite://{member.addresses[0]}/{database}", tmp_path)
    with closing(made.db):
        yield made
