"""pytest plugin: each file and each database in memory that tests open is one of a member.

It runs below `dqlite-py run`. What is new there is the link that a missing file gets.
"""

from __future__ import annotations

import itertools
import os
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

import dqlite_dbapi.sqlite3  # noqa: F401 - before its parts
from dqlite_dbapi.drop_in import link_files, objects
from dqlite_dbapi.options import is_url

_count = itertools.count()
#: Databases in memory that several connections share, by name.
_shared: dict[str, str] = {}


def _new_url() -> str:
    return f"dqlite://{os.environ['SUITES_MEMBER']}/of_test_{next(_count)}"


def find_database(name: Any, uri: bool = False) -> str | None:
    """Return the URL of what `name` stands for; None for a file that has data."""
    text = os.fsdecode(name)
    if is_url(text):
        return text
    if ":memory:" in text or "mode=memory" in text or not text:
        return _shared.setdefault(text, _new_url()) if "cache=shared" in text else _new_url()
    is_uri = uri and text.startswith("file:")
    file = Path(unquote(urlsplit(text).path) if is_uri else text)
    if link_files.read_link(file):  # a test that has deleted its file wants a new database
        return link_files.read_link(file)
    has_data = file.exists() and (not file.is_file() or file.stat().st_size > 0)
    if has_data or not file.parent.is_dir() or (is_uri and "mode=r" in text):
        return None
    link_files.write_link(file, _new_url(), is_kept=False)
    return link_files.read_link(file)


def pytest_configure() -> None:
    """Let `dqlite_dbapi.sqlite3` ask this module."""
    objects.find_database = find_database
