"""SQLite databases to load into a cluster, and the functions of both drivers that do it."""

from __future__ import annotations

import sqlite3
from contextlib import closing

import pytest

from dqlite_dbapi.options import parse
from tests.support.copies import asyncio_functions, blocking_functions
from tests.support.everything import fill


@pytest.fixture(params=["sync", "aio"])
def copies(request):
    if request.param == "sync":
        return blocking_functions()
    return asyncio_functions(request.getfixturevalue("loop_thread"))


@pytest.fixture(params=["pages", "rows"])
def way(request, monkeypatch):
    """Restores in one commit, as an operator does, or as anybody else."""
    if request.param == "rows":
        monkeypatch.setattr("dqlite_dbapi.loading.pages.suits", lambda *_: False)
    return request.param


@pytest.fixture
def target(single, database):
    return parse(single.addresses, database)


@pytest.fixture
def source(tmp_path):
    """An empty SQLite file."""
    with closing(sqlite3.connect(tmp_path / "source.db", check_same_thread=False)) as database:
        yield database


@pytest.fixture
def full_path(tmp_path):
    """The file of `full`."""
    return tmp_path / "full.db"


@pytest.fixture
def full(full_path):
    """A SQLite database with every kind of object."""
    with closing(sqlite3.connect(full_path, check_same_thread=False)) as database:
        fill(database)
        yield database
