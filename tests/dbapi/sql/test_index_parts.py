"""Two spellings of an index's expression are equal only if SQLite computes the same."""

from __future__ import annotations

import random
import sqlite3
from contextlib import closing

import pytest

from dqlite_dbapi.sql.index_parts import meaning

COLUMNS = {"a", "b", "c", "end"}
FORMS = [f"{{}} {sign} {{}}" for sign in ("OR", "AND", "=", "<", "IS NOT", "&", "-", "*", "||")]
FORMS += ["NOT {}", "- {}", "{} NOTNULL", "{} NOT IN (1, 2)", "{} BETWEEN {} AND {}", "abs({})"]


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("LOWER( [A] ) ASC", "(lower(a))"),
        ('coalesce(a, "it\'s")', "coalesce(\"a\", 'it''s')"),
        ("(t.a <> 1) and (b notnull)", "a != 1 AND b IS NOT NULL"),
        ("(a * b) + (c) == true", "a*b+c = 1"),
        ('(a) collate "NoCase" desc', "a COLLATE NOCASE DESC"),
        ("end + 1", '"end" + 1'),
    ],
)
def test_spellings_are_equal(first, second):
    assert meaning(first, COLUMNS) == meaning(second, COLUMNS)


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("a || 'x'", "a || 'X'"),
        ("a || 'b'", 'a || "b"'),
        ("a", "a DESC"),
        ("(a + b) * c", "a + b * c"),
        ("a - (b - c)", "a - b - c"),
        ("a + 1", "a + 1.0"),
    ],
)
def test_other_expressions_differ(first, second):
    assert meaning(first, COLUMNS) != meaning(second, COLUMNS)


def spellings(rng, depth):
    """Return one expression with all parentheses, and with some of them."""
    if not depth or rng.random() < 0.2:
        return [rng.choice("abc")] * 2
    form = rng.choice(FORMS)
    full, some = zip(*(spellings(rng, depth - 1) for _ in range(form.count("{}"))), strict=True)
    return f"({form.format(*full)})", rng.choice(["({})", "{}"]).format(form.format(*some))


@pytest.mark.slow
def test_only_needless_parentheses_are_ignored():
    rng = random.Random(1)
    equal = 0
    with closing(sqlite3.connect(":memory:")) as db:
        db.execute("CREATE TABLE t (a, b, c)")
        rows = [[rng.choice([None, -1, 0, 1, 2, 3]) for _ in "abc"] for _ in range(60)]
        db.executemany("INSERT INTO t VALUES (?, ?, ?)", rows)
        for first, second in (spellings(rng, 3) for _ in range(2000)):
            if meaning(first, COLUMNS) == meaning(second, COLUMNS):
                equal += 1
                differing = db.execute(f"SELECT 1 FROM t WHERE ({first}) IS NOT ({second})")
                assert not differing.fetchall(), (first, second)
    assert equal > 500
