"""Lists of values, which are one token."""

from __future__ import annotations

import random
import re
import time

import pytest

from dqlite_dbapi.errors import Error
from dqlite_dbapi.sql import classify, split, tokenizer

PIECES = [
    *("?", "?", "?1", "?22", ",", ", ", ",", "(", ")", "), (", " ", "\n", ";", "1", "2.5", "1e5"),
    *("0x1F", "-", "--", "-- ?\n", "/* ? */", "/", "'a'", "'?, (?'", "'it''s'", "'", '"c, ?"'),
    *("1_000", ".5", "5.", "x'00'", ":n", "@v", "$x", "[b, ?]", "AS", "END", "\ufeff", "\v", "é"),
    *("NULL", "null", "NULLS", "TRUE", "false", "fal\u017fe", "X'", "x", "X'3B'"),
    *("RETURNING", "INSERT INTO t VALUES", "SELECT", "WITH a AS (", "CREATE TRIGGER", "BEGIN"),
]


def outcome(sql):
    try:
        found = classify(sql)
    except Error as error:
        return type(error), str(error)
    return found._replace(target=""), split(sql)  # a savepoint's name is no list


def know_no_lists(monkeypatch):
    """Have the tokenizer take each value of a list by itself."""
    single = tokenizer._TOKEN.pattern.replace(tokenizer._LIST, r",|\?(?![0-9])")
    monkeypatch.setattr(tokenizer, "_TOKEN", re.compile(single, re.VERBOSE | re.DOTALL))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_fast_path_for_value_lists_gives_the_same_results(monkeypatch, seed):
    chance = random.Random(seed)
    texts = ["".join(chance.choices(PIECES, k=chance.randint(1, 30))) for _ in range(4000)]
    texts = [f"{chance.choice(PIECES[-6:])} {text}" for text in texts]
    found = [outcome(sql) for sql in texts]
    know_no_lists(monkeypatch)
    for sql, expected in zip(texts, found, strict=True):
        assert outcome(sql) == expected, sql


@pytest.mark.release
@pytest.mark.parametrize(
    ("value", "slots"), [("?", 20_000), ("12", 0), ("'a''?'", 0), ("(?, 'a', 5)", 20_000)]
)
def test_fast_path_halves_the_time_for_long_value_lists(monkeypatch, value, slots):
    text = f"SELECT 1 IN ({', '.join([value] * 20_000)}) RETURNING"

    def measure():
        start = time.thread_time()
        assert classify(text).slots == slots
        return time.thread_time() - start

    with_lists = min(measure() for _ in range(3))
    know_no_lists(monkeypatch)
    assert with_lists < measure() / 2
