"""Restoring dumps with virtual tables that Python's SQLite cannot read by itself."""

from __future__ import annotations

import os
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

import dqlite_dbapi
from dqlite_dbapi import InterfaceError, NotSupportedError, connect
from dqlite_dbapi.snapshot import dump, restore
from dqlite_node import LocalCluster

LOADS_EXTENSIONS = hasattr(sqlite3.Connection, "load_extension")
RESTORE = """
import sys
from dqlite_dbapi.snapshot import restore
restore(sys.argv[1], sys.argv[2], extensions=sys.argv[3:], overwrite=True, check=True)
"""
VECTORS = """
CREATE VIRTUAL TABLE colour USING vec0(
    name TEXT, place FLOAT[3], small INT8[2], bits BIT[8], +note TEXT);
CREATE TABLE colour_notes (note);
INSERT INTO colour_notes VALUES ('ours');
INSERT INTO colour (rowid, name, place, small, bits, note) VALUES
    (5, 'a rather long name', '[1,0,0]', vec_int8('[1,2]'), vec_bit(x'0f'), 'warm'),
    (9, 'blue', '[0,0,1]', vec_int8('[-3,4]'), vec_bit(x'f0'), NULL);
"""
QUERIES = [
    "SELECT rowid, name, note FROM colour WHERE place MATCH '[1,0,0]' AND k = 1",
    "SELECT rowid, name FROM colour WHERE small MATCH vec_int8('[-3,4]') AND k = 1",
    "SELECT * FROM colour",
    "SELECT * FROM colour_notes",
]


@pytest.mark.slow
def test_vectors_are_restored_with_their_extension(tmp_path):
    import sqlite_vec

    python = sys.executable if LOADS_EXTENSIONS else shutil.which("python3", path=os.defpath)
    if python is None:
        pytest.skip("no Python here can load extensions")
    extension, file = sqlite_vec.loadable_path(), tmp_path / "app.db"
    with LocalCluster(1, extensions=[extension]) as cluster:
        url = f"dqlite://{cluster.addresses[0]}/app"
        with closing(connect(url, autocommit=True)) as db:
            db.executescript(VECTORS)
            expected = [db.execute(sql).fetchall() for sql in QUERIES]
            dump(db, file)
            db.execute("DELETE FROM colour")
            with pytest.raises(NotSupportedError, match="--extension"):
                restore(url, file, overwrite=True)
            root = str(Path(dqlite_dbapi.__file__).parents[1])
            command = [python, "-B", "-c", RESTORE, url, file, extension]
            subprocess.run(command, check=True, env={**os.environ, "PYTHONPATH": root})
            assert [db.execute(sql).fetchall() for sql in QUERIES] == expected


def test_an_extension_that_cannot_be_loaded_is_named(copies, target, full, full_path):
    with pytest.raises(InterfaceError if LOADS_EXTENSIONS else NotSupportedError, match="missing"):
        copies.restore(target, full_path, extensions=["./missing"])
    with pytest.raises(InterfaceError, match="list of paths"):
        copies.restore(target, full_path, extensions="./vec0")


def test_a_full_text_index_finds_its_text_in_a_table_with_an_umlaut(copies, target, tmp_path):
    with closing(connect(target, autocommit=True)) as db:
        db.executescript(
            "CREATE TABLE Äpfel (Öl); INSERT INTO Äpfel VALUES ('Boskoop');"
            "CREATE VIRTUAL TABLE search USING"
            " fts5(Öl, content='Äpfel', tokenize='trigram remove_diacritics 1');"
            "INSERT INTO search (search) VALUES ('rebuild')"
        )
        dump(db, tmp_path / "shop.db")
        copies.restore(target, tmp_path / "shop.db", overwrite=True)
        assert db.execute("SELECT Öl FROM search('kooP')").fetchall() == [("Boskoop",)]


def test_content_table_named_like_a_shadow_table_fails_the_restore(copies, target, source):
    source.executescript(
        "CREATE TABLE page_content (body, author); INSERT INTO page_content VALUES ('hi', 'Ann');"
        "CREATE VIRTUAL TABLE page USING fts5(body, content='page_content');"
        "INSERT INTO page (page) VALUES ('rebuild')"
    )
    # Members take it for a shadow table, to which no program may write.
    with pytest.raises(dqlite_dbapi.OperationalError, match="page_content may not be modified"):
        copies.restore(target, source)
