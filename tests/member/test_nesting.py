"""Each way to nest has the limit that limits.md names, and the member outlives a refusal."""

from __future__ import annotations

from contextlib import closing

import pytest

import dqlite_dbapi
from dqlite_dbapi.wire.constants import Request
from dqlite_node import LocalCluster
from tests.support.large_sql import EXPRESSIONS, SCHEMAS, SELECTS, TABLES, each
from tests.support.processes import HAS_THREAD_SANITIZER, IS_SANITIZED, peak_memory
from tests.support.raw import Refused

pytestmark = pytest.mark.release

TOO_DEEP = "nested too deeply.*2 MiB of stack"
TOO_LONG = 521
TRIGGER = "CREATE TRIGGER g AFTER UPDATE ON t BEGIN SELECT CASE WHEN 1 THEN 1 END; {}; END"
#: Places where SQLite begins anew to count the levels of an expression.
UNCOUNTED = [
    ("tests", "collations"),
    *(("sums", name) for name in ("collations", "rows", "branches")),
]
#: A rule of the grammar, the size that works, the one that does not, and its error.
LIMITS = [
    ("sum", 999, 1000, "maximum depth 1000"),
    ("collations", 1000, 10_001, "maximum depth 1000"),
    *((f"{rule} in {outer}", 1, 12, "maximum depth 1000") for rule, outer in UNCOUNTED),
    ("parentheses", 2400, 2500, "Recursion limit"),
    ("calls", 800, 850, "Recursion limit"),
    ("subqueries", 400, 420, "Recursion limit"),
    ("scalar subqueries", 40, 45, "maximum depth 1000"),
    ("arguments", 999, 1000, "too many arguments"),
    ("compound", 499, 500, "too many terms"),
    ("joins", 63, 64, "at most 64 tables"),
    ("WITH", 4000, 10_000, TOO_DEEP),
    ("WITH of unions", 1000, 2500, TOO_DEEP),
    ("WITH of sums", 2, 60, TOO_DEEP),
    ("views", 998, 999, "nested too deep"),
    ("triggers", 1000, 1001, "nested too deep"),
    ("cascades", 1000, 1001, "nested too deep"),
    ("JSON", 1000, 1001, "malformed JSON"),
    ("JSON path", 1000, 1001, "JSON path too deep"),
    ("regular expression", 250, 251, "invalid regular expression"),
    ("FTS5 parentheses", 97, 98, "parser stack overflow"),
    ("FTS5 operators", 256, 257, "maximum depth 256"),
    ("FTS4 parentheses", 1000, 1001, "malformed MATCH"),
    ("FTS4 neighbours", 12, 13, "maximum depth 12"),
]


@pytest.fixture(scope="module")
def member():
    """With a small stack for the threads that do not choose theirs, and little memory."""
    options = {"statement_timeout": 60, "statement_memory": 2**27}
    stack = 2**21 if HAS_THREAD_SANITIZER else 2**20  # it keeps its state there
    with LocalCluster(1, launcher=("prlimit", f"--stack={stack}"), **options) as cluster:
        yield cluster.members[0]
        assert IS_SANITIZED or peak_memory(cluster.members[0].pid) < 300


def statements(rule, n):
    if rule in EXPRESSIONS:
        return [f"SELECT {EXPRESSIONS[rule](n, '1')} AS x"]
    select = "SELECT 1 AS x"
    return [SELECTS[rule](n, select)] if rule in SELECTS else SCHEMAS[rule](n, select)


@pytest.mark.parametrize(
    ("rule", "works", "fails", "error"), LIMITS, ids=[row[0] for row in LIMITS]
)
def test_nesting_works_up_to_its_documented_limit_and_fails_cleanly_beyond(
    member, database, rule, works, fails, error
):
    with closing(dqlite_dbapi.connect(member.address, database, timeout=90)) as db:
        db.executescript(";".join(TABLES))
        db.executescript(f"BEGIN; {';'.join(statements(rule, works))}; ROLLBACK")
        *schema, last = statements(rule, fails)
        db.executescript(";".join(["BEGIN", *schema, "COMMIT"]))
        for consistency in ("leader", "stale") if last.startswith(("SELECT", "WITH")) else [None]:
            with pytest.raises(dqlite_dbapi.OperationalError, match=error) as caught:
                db.execute(last, consistency=consistency)
            if (error, consistency) == ("Recursion limit", "leader"):
                assert "nested too deeply" in caught.value.hint
        assert db.execute("SELECT a FROM t").fetchall() == [(1,)]


@pytest.mark.parametrize("place", ["CREATE VIEW v AS {}", TRIGGER])
def test_view_or_trigger_with_a_too_deep_expression_is_refused(raw, place):
    with pytest.raises(Refused, match="maximum depth 1000"):
        raw.execute(place.format(*statements("collations", 500_000)))


@pytest.mark.parametrize(
    "wide",
    [
        each(900, "id = {0} AND " + "a COLLATE nocase <> -1 AND " * 9 + "1", " OR "),
        f"CASE {each(11_000, 'WHEN a BETWEEN {1} AND -{0} AND id > 0 THEN -1', ' ')} END",
        f"a IN ({each(11_000, '-{0} + 1')})",
        f"a = '{'+' * 11_000}' /* {'+' * 11_000} */ -- {'+' * 11_000}\n",
    ],
    ids=["alternatives", "branches", "list", "text"],
)
def test_wide_but_shallow_expression_is_accepted(raw, wide):
    assert raw.query(f"SELECT ({wide}) IS NULL OR 1 AS x FROM t") == [(1,)]


def test_nesting_error_leaves_the_transaction_open(raw):
    raw.execute("BEGIN; UPDATE t SET a = 'kept'")
    with pytest.raises(Refused, match=TOO_DEEP):
        raw.query(*statements("WITH of sums", 60))
    raw.execute("COMMIT")
    assert raw.query("SELECT a FROM t") == [("kept",)]


def test_kept_statement_fails_once_its_view_is_nested_too_deeply(raw, connect, database):
    """SQLite compiles it again while it runs."""
    raw.execute("CREATE VIEW v AS SELECT 1 AS x")
    for _ in range(8):
        raw.query("SELECT x FROM v")
        raw.read_copy(database, "SELECT x FROM v")
    other = connect()
    other.execute("CREATE VIEW v0 AS SELECT a AS x FROM t")
    for n in range(60):  # a READ takes no long definition
        other.execute(f"CREATE VIEW v{n + 1} AS SELECT x{' + 1' * 900} AS x FROM v{n}")
    other.execute("DROP VIEW v; CREATE VIEW v AS SELECT x FROM v60")
    with pytest.raises(Refused, match=TOO_DEEP):
        raw.query("SELECT x FROM v")
    with pytest.raises(Refused) as caught:
        raw.read_copy(database, "SELECT x FROM v")
    assert caught.value.code == TOO_LONG
    with pytest.raises(Refused, match=TOO_DEEP):
        raw.read_copy(database, "SELECT x FROM v", kind=Request.LONG_READ)
    raw.execute("DROP VIEW v")
