"""With `ilike=unicode`, searches differ from PostgreSQL's only in what the manual lists."""

from __future__ import annotations

import random
import re
import sys
from collections import defaultdict
from pathlib import Path

import pytest
import sqlalchemy as sa

from tests.support.postgres import running_postgres

pytestmark = pytest.mark.release

PAGE = Path(__file__).resolve().parents[4] / "docs" / "reference" / "dialects.md"
LISTED = [
    range(int(first, 16), int(last or first, 16) + 1)
    for first, last in re.findall(r"U\+(\w+)(?:\N{EN DASH}(\w+))?", PAGE.read_text("utf-8"))
]
ALL = "".join(chr(n) for n in range(1, sys.maxunicode + 1) if not 0xD800 <= n < 0xE000)
WORDS = sa.Table("words", sa.MetaData(), sa.Column("id", sa.Integer), sa.Column("word", sa.Text))
METHODS = ("ilike", "not_ilike", "icontains", "istartswith", "iendswith")
#: The capital of Unicode 16 outside the listed ranges, which a newer C library knows.
NEWER = "\u1c89"
SIGNS = "%_/\\ 1"


def is_listed(character):
    return any(ord(character) in each for each in LISTED)


@pytest.fixture(scope="module")
def theirs():
    with running_postgres() as server:
        with server.connect() as connection:
            connection.exec_driver_sql("CREATE DATABASE words TEMPLATE template0 LOCALE 'C.UTF-8'")
        url = server.url.set(database="words")
        with sa.create_engine(url, poolclass=sa.NullPool).connect() as connection:
            yield connection


@pytest.fixture
def ours(single, database):
    url = f"dqlite://{single.addresses[0]}/{database}?ilike=unicode"
    with sa.create_engine(url, poolclass=sa.NullPool).connect() as connection:
        yield connection


def changes(connection, function):
    """Return the characters that a SQL function changes, with its results."""
    results = connection.scalar(sa.select(function(ALL)))
    return {old: new for old, new in zip(ALL, results, strict=True) if old != new}


def test_manual_lists_the_characters_that_differ(ours, theirs):
    lower, fold = changes(theirs, sa.func.lower), changes(ours, sa.func.unicode_fold)
    matches_less = {a for a, b in lower.items() if fold.get(a, a) != fold.get(b, b)}
    matches_more = {a for a, b in fold.items() if lower.get(a, a) != lower.get(b, b)}
    differing = matches_less | matches_more

    assert {each for each in differing if not is_listed(each)} <= set(NEWER)
    assert {chr(end) for each in LISTED for end in (each[0], each[-1])} <= differing


@pytest.fixture(scope="module")
def by_fold():
    """The letters that the manual does not list, grouped by their folded form."""
    groups = defaultdict(str)
    for letter in ALL[:0x10500]:
        if letter.lower() != letter.upper() and not is_listed(letter):
            groups[letter.casefold()] += letter
    return groups


def random_search(chance, word, cases):
    """Return a condition that is made from a part of `word`, so that it often matches."""
    escape = chance.choice([None, "/", "\\"])
    method = chance.choice(METHODS)
    is_automatic = "like" not in method and chance.random() < 0.3
    pattern = ""
    for character in word[chance.randint(0, 1) : chance.randint(2, 6)]:
        if chance.random() < 0.2:
            pattern += chance.choice("%_")
        elif character == "\\" and escape is None and not is_automatic:
            pattern += "_"  # the manual says that this differs
        elif escape and not is_automatic and (character == escape or chance.random() < 0.3):
            pattern += escape + chance.choice(cases.get(character, character))
        else:
            pattern += chance.choice(cases.get(character, character))

    options = {"autoescape": True} if is_automatic else {}
    if not is_automatic and chance.random() < 0.03:
        pattern = sa.literal(None, sa.Text)
    search = getattr(WORDS.c.word, method)(pattern, escape=escape, **options)
    return ~search if chance.random() < 0.3 else search


@pytest.mark.parametrize("seed", range(20))
def test_random_searches_find_the_same_rows(ours, theirs, by_fold, seed):
    chance = random.Random(seed)
    groups = chance.sample([each for each in by_fold.values() if len(each) > 1], 4)
    groups += [by_fold[chance.choice("aikséωж").casefold()], by_fold["ss"]]
    cases = {letter: group for group in groups for letter in group}
    alphabet = "".join(groups) + SIGNS
    words = ["".join(chance.choices(alphabet, k=chance.randint(0, 5))) for _ in range(100)]

    for connection in (ours, theirs):
        connection.rollback()
        WORDS.create(connection)
        connection.execute(WORDS.insert().values(list(enumerate([*words, None]))))

    seen = set()
    for _ in range(150):
        search = random_search(chance, chance.choice(words), cases)
        query = sa.select(search).order_by(WORDS.c.id)
        expected = theirs.scalars(query).all()
        assert ours.scalars(query).all() == expected, search.compile().params
        seen.update(expected)
    assert seen == {True, False, None}
