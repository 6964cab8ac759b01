"""The limits of attached databases, patterns and regular expressions, as limits.md gives them."""

from __future__ import annotations

from contextlib import closing

import pytest

import dqlite_dbapi
from dqlite_dbapi import OperationalError


@pytest.fixture
def db(single, database):
    with closing(dqlite_dbapi.connect(single.addresses, database, autocommit=True)) as connection:
        yield connection


def test_a_connection_can_attach_ten_databases(db):
    for number in range(10):
        db.execute(f"ATTACH '' AS db{number}")
    with pytest.raises(OperationalError, match="too many attached databases"):
        db.execute("ATTACH '' AS another")


@pytest.mark.parametrize("operator", ["LIKE", "GLOB"])
def test_a_pattern_can_have_50000_bytes(db, operator):
    query, longest = f"SELECT ?1 {operator} ?1", "é" * 25_000
    assert db.execute(query, [longest]).fetchall() == [(1,)]
    with pytest.raises(OperationalError, match="LIKE or GLOB pattern too complex"):
        db.execute(query, [f"{longest}a"])


def test_a_regular_expression_can_have_about_7000_characters(db):
    def find_last(words):
        pattern = "|".join(f"w{number:07}" for number in range(words))
        return db.execute("SELECT ? REGEXP ?", [pattern[-8:], pattern]).fetchall()

    assert find_last(800) == [(1,)]
    with pytest.raises(OperationalError, match="regular expression is too large"):
        find_last(1000)
