"""Finds the tables that a commit has not touched, by comparing pages instead of rows."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from functools import partial
from pathlib import Path

_SAME_ROOT = """
SELECT 1 FROM pre.sqlite_master WHERE type = 'table' AND name = ?1
AND rootpage = (SELECT rootpage FROM post.sqlite_master WHERE type = 'table' AND name = ?1)
"""
_CHANGED_PAGE = "SELECT 1 FROM main.dqlite_pages WHERE name = ? AND pageno IN main.dqlite_changed"


def untouched_tables(past: sqlite3.Connection, before: Path, after: Path) -> Callable[[str], bool]:
    """Return a function that says whether a table certainly has the same rows in both files.

    It has if its root and all its pages, with the overflow pages, are the same. `past` has the
    files attached as `pre` and `post`. If its SQLite cannot list pages, the answer is always False.
    """
    try:
        past.execute("CREATE VIRTUAL TABLE main.dqlite_pages USING dbstat(pre)")
    except sqlite3.OperationalError as error:
        if not str(error).startswith("no such module"):
            raise
        return lambda _: False

    [(size,)] = past.execute("PRAGMA pre.page_size")
    past.execute("CREATE TABLE main.dqlite_changed (number INTEGER PRIMARY KEY)")
    past.execute("BEGIN")
    with before.open("rb") as old, after.open("rb") as new, past:
        pages = enumerate(iter(partial(old.read, size), b""), 1)
        changed = ((number,) for number, page in pages if page != new.read(size))
        past.executemany("INSERT INTO main.dqlite_changed VALUES (?)", changed)

    def is_untouched(name: str) -> bool:
        has_same_root = bool(past.execute(_SAME_ROOT, [name]).fetchall())
        return has_same_root and not past.execute(f"{_CHANGED_PAGE} LIMIT 1", [name]).fetchall()

    return is_untouched
