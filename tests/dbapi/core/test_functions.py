"""What a program registers in place of SQLite's own gives the program's results, or an error."""

from __future__ import annotations

import math
import re
import sqlite3
import statistics
import unicodedata
from contextlib import closing

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import dqlite_dbapi
from dqlite_dbapi import NotSupportedError
from dqlite_dbapi.sql.script import advice

pytestmark = pytest.mark.versions


def aggregate(finish):
    """Return the class of an aggregate that is `finish(values, *second_argument)`."""

    class Aggregate:
        def __init__(self):
            self.values, self.others = [], ()

        def step(self, value, *others):
            self.others = others
            self.values += [] if value is None else [value]

        def finalize(self):
            return finish(self.values, *self.others)

    return Aggregate


def by(key):
    """Return the collation that compares `key(text)`."""
    return lambda one, other: (key(one) > key(other)) - (key(one) < key(other))


def by_fraction(values, fraction):
    return sorted(values)[int(fraction * (len(values) - 1))]


SAME = {
    "log10": ("function", "log", 1, math.log10, "log(100)"),
    "fmod": ("function", "mod", 2, math.fmod, "mod(7, 4)"),
    "median": ("aggregate", "median", 1, aggregate(statistics.median), "median(id)"),
    "join": (
        "aggregate",
        "string_agg",
        2,
        aggregate(lambda v, s: s.join(v)),
        "string_agg(value, '+')",
    ),
}
DIFFERENT = {
    "log": ("function", "log", 1, math.log, "log(100)"),
    "log with base": ("function", "log", 2, math.log, "log(8, 2)"),
    "remainder": ("function", "mod", 2, math.remainder, "mod(7, 4)"),
    "bm25": ("function", "bm25", -1, len, "bm25(value)"),
    "lower median": ("aggregate", "median", 1, aggregate(statistics.median_low), "median(id)"),
    "percentile": ("aggregate", "percentile", 2, aggregate(by_fraction), "percentile(id, 0.5)"),
    "sorted": (
        "aggregate",
        "group_concat",
        1,
        aggregate(lambda v: ",".join(sorted(v))),
        "group_concat(value)",
    ),
    "distinct": ("aggregate", "count", 1, aggregate(lambda v: len(set(v))), "count(id)"),
}


@pytest.mark.parametrize("case", SAME)
def test_user_function_that_equals_a_built_in_one_is_accepted(connection, table, case):
    kind, *arguments, call = SAME[case]
    sql = f"SELECT {call} FROM t"
    with closing(sqlite3.connect(":memory:")) as local:
        local.executescript("\n".join(connection.iterdump()))
        for each in (local, connection):
            getattr(each, f"create_{kind}")(*arguments)
        assert connection.execute(sql).fetchall() == local.execute(sql).fetchall()


@pytest.mark.parametrize("case", DIFFERENT)
def test_only_statements_that_use_an_overridden_function_are_refused(connection, table, case):
    kind, name, *arguments, call = DIFFERENT[case]
    connection.execute(f"CREATE VIEW v AS SELECT {call} FROM t")
    connection.commit()
    for _ in range(2):
        getattr(connection, f"create_{kind}")(name, *arguments)
    assert connection.execute("SELECT count(*) FROM t").fetchone() == (3,)
    for consistency in ("leader", "stale"):
        with pytest.raises(NotSupportedError, match=f"the program's function '{name}'") as caught:
            connection.execute("SELECT * FROM v", consistency=consistency)
        assert caught.value.hint


def test_overridden_function_is_refused_per_connection_across_reconnects(connect):
    connection, other = connect(autocommit=True), connect()
    connection.execute("CREATE TABLE t (a DEFAULT (log(100)))")
    connection.create_function("log", 1, math.log)
    connection.executor.session.drop()
    with pytest.raises(NotSupportedError, match="--functions log/1=math:log"):
        connection.execute("INSERT INTO t DEFAULT VALUES")
    assert other.execute("SELECT log(100), count(*) FROM t").fetchone() == (2.0, 0)


@pytest.mark.parametrize("autocommit", [False, True])
def test_write_that_needs_a_client_collation_fails_and_stores_nothing(connect, autocommit):
    connection = connect(autocommit=autocommit)
    connection.create_collation("NOCASE", by(str.casefold))
    connection.execute("CREATE TABLE word (text UNIQUE COLLATE NOCASE)")
    connection.executemany("INSERT INTO word VALUES (?)", [("bob",), ("ÄRGER",), ("Ann",)])
    connection.commit()
    assert connection.execute("SELECT text FROM word WHERE text = 'BOB'").fetchall() == [("bob",)]
    with pytest.raises(NotSupportedError, match=r"(?s)collation 'nocase'.*another name"):
        connection.execute("INSERT INTO word VALUES ('ärger')")
    assert not connection.in_transaction
    connection.commit()
    assert connect().execute("SELECT count(*) FROM word").fetchone() == (3,)


ORDERS = {
    "casefold": by(str.casefold),
    "upper": by(str.upper),
    "compatible": by(lambda text: unicodedata.normalize("NFKC", text).lower()),
    "natural": by(lambda text: re.sub(r"\d+", lambda n: n[0].zfill(9), text.lower())),
    "backwards": by(lambda text: text.lower()[::-1]),
    "sqlites": by(lambda text: text.encode().lower()),
}
WORDS = st.text("aAbsSzkK_.10 äÄßİ²東\u212a", max_size=3)


@pytest.mark.slow
@pytest.mark.parametrize("order", ORDERS)
def test_a_collation_gives_the_programs_order_or_an_error(single, database, order):
    compare = ORDERS[order]
    sql = "SELECT (?1 > ?2 COLLATE NOCASE) - (?1 < ?2 COLLATE NOCASE)"

    @settings(max_examples=150, database=None)
    @given(WORDS, WORDS)
    def check(one, other):
        try:
            assert connection.execute(sql, (one, other)).fetchone() == (compare(one, other),)
        except NotSupportedError:
            assert order != "sqlites"
            assert order == "backwards" or not re.fullmatch("[a-zA-Z]*", one + other)

    with closing(dqlite_dbapi.connect(single.addresses, database)) as connection:
        connection.create_collation("nocase", compare)
        check()


def test_multiline_regexp_function_is_refused_for_multiline_text(connection):
    connection.create_function("regexp", 2, lambda a, b: bool(re.search(a, b, re.MULTILINE)))
    assert connection.execute("SELECT 'ab' REGEXP '^b'").fetchone() == (0,)
    with pytest.raises(NotSupportedError, match="--functions regexp/2="):
        connection.execute("SELECT ? REGEXP '^b'", ("a\nb",))


PIECES = (
    *("a", "b", "é", ".", "^", "$", "|", "a*", "b+?", "a{,2}", "a{,}", "(a|b)", "(?:ab)?", " "),
    *(r"\u00e9", r"\U0001F600", r"\Z", r"\A", r"\v", r"\n", r"\x1c", r"\\Z", r"\\", r"\[", r"\."),
    *(r"\w", r"\W", r"\s", r"\S", r"\d", r"\D", r"\b", r"a\B", "(?#[)", "(?=a)", "(?<!b)"),
    *(r"[a-\u00e9]", r"[^\W\d_]", r"[\W_]", r"[\w-]", r"[\s\]]", r"[]\w]", r"[^]a]", r"[\b\v]"),
)
PATTERNS = st.builds(
    lambda flag, pieces: flag + "".join(pieces),
    st.sampled_from(["", "(?i)", "(?m)", "(?s)", "(?u)", "(?a)", "(?x) # [\n"]),
    st.lists(st.sampled_from(PIECES), max_size=3),
)


@pytest.mark.slow
def test_regexp_finds_what_python_finds(single, database):
    texts = ["", "a", "ab", "aab b", "É", "é", "ab\n", "a\nb", "\v", "\x1c", "\x85", "٣", "_", "-"]
    texts += ["e\u0301", "\u203f", "😀", "\\Z", "]", "²", "\b", "a{,}"]
    sql = "SELECT " + ", ".join(f"?{number + 2} REGEXP ?1" for number in range(len(texts)))

    @settings(max_examples=400, database=None)
    @given(PATTERNS)
    def check(pattern):
        found = connection.execute(sql, (pattern, *texts)).fetchone()
        wanted = {text: bool(re.search(pattern, text)) for text in texts}
        assert dict(zip(texts, found, strict=True)) == wanted

    with closing(dqlite_dbapi.connect(single.addresses, database)) as connection:
        check()
        assert connection.execute("SELECT 'a1' REGEXP '^[[:alpha:]]\\d$'").fetchone() == (1,)


@pytest.mark.parametrize("name", ["unicode_fold", "numeric_value"])
def test_programs_own_function_with_the_name_of_ours_is_not_ignored(connection, name):
    with pytest.raises(NotSupportedError, match="new name"):
        connection.create_function(name, 1, str.casefold)


def test_errors_about_the_functions_for_decimals_have_a_remedy(connection):
    with pytest.raises(dqlite_dbapi.OperationalError, match=r"schema cannot use.*round\(\)"):
        connection.execute("CREATE TABLE amounts (a CHECK (numeric_round(a, 2) = a))")
    assert "run members of dqlite-python" in advice("no such function: numeric_add")


def test_hint_for_replacing_a_function_warns_of_indexes_in_all_databases(connection):
    with pytest.raises(NotSupportedError, match=r"ilike\(\).*new name.*all databases.*REINDEX"):
        connection.create_function("lower", 1, str.lower)
    with pytest.raises(NotSupportedError) as caught:
        connection.create_function("small_letters", 1, str.lower)
    assert "REINDEX" not in caught.value.hint
