"""Restores and loads of rows with random keys."""

from __future__ import annotations

import random
import sqlite3
from contextlib import closing

from dqlite_dbapi import parse_options
from dqlite_dbapi.cli.csv_load.loader import import_csv
from dqlite_dbapi.snapshot import restore

UNIQUE = "CREATE TABLE item (id TEXT PRIMARY KEY, token TEXT UNIQUE)"


def _rows(count):
    draw = random.Random(1)
    return [(draw.randbytes(50).hex(), draw.randbytes(50).hex()) for _ in range(count)]


def _restore(site, rows, schema, **options):
    with closing(sqlite3.connect(":memory:")) as source:
        source.executescript(schema)
        source.executemany("INSERT INTO item VALUES (?, ?)", _rows(rows))
        source.commit()
        with site.measured():
            assert restore(site.engine_url, source, **options).rows == rows


def restore_by_pages(site, rows):
    _restore(site, rows, UNIQUE)


def restore_with_indexes(site, rows):
    indexes = "CREATE INDEX by_id ON item (id); CREATE INDEX by_token ON item (token)"
    _restore(site, rows, f"CREATE TABLE item (id TEXT, token TEXT); {indexes}", recompute=True)


def restore_with_unique_columns(site, rows):
    _restore(site, rows, UNIQUE, batch=rows)


def restore_without_rowid(site, rows):
    _restore(site, rows, f"{UNIQUE} WITHOUT ROWID", batch=rows)


def csv_into_unique_columns(site, rows):
    site.prepare(UNIQUE)
    file = site.folder / "item.csv"
    file.write_text("id,token\n" + "".join(f"{a},{b}\n" for a, b in _rows(rows)), encoding="ascii")
    with site.measured():
        assert import_csv(parse_options(site.engine_url), file, "item").rows == rows
