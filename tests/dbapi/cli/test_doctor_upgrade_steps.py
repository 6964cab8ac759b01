"""`dqlite-py doctor` names the tables that need an upgrade step, and no others."""

from __future__ import annotations

import re
from contextlib import closing
from pathlib import Path
from urllib.parse import quote

import pytest
import sqlalchemy as sa

import dqlite_dbapi
from dqlite_dbapi import Client
from dqlite_dbapi.sql.internal_tables import TOKEN_TABLE
from dqlite_dbapi.sql.rounding import with_rounding
from dqlite_node import LocalCluster
from dqlite_node.cli import upgrade_steps
from tests.support.logins import OLD
from tests.support.migrations import run_revisions
from tests.support.plain import plain
from tests.support.reader import blocks

PAGE = Path(__file__).parents[3] / "docs" / "topics" / "upgrade.md"
PARENT = "CREATE TABLE parent (code TEXT PRIMARY KEY, name TEXT)"
ORPHAN = f"{PARENT}; CREATE TABLE child (code REFERENCES parent); INSERT INTO child VALUES ('x')"
#: As SQLAlchemy's dialect for SQLite declares it.
OLD_TABLE = """CREATE TABLE bill (
    id INTEGER NOT NULL, net NUMERIC(10, 2), tax NUMERIC(10, 2), total NUMERIC(10, 2),
    sent DATETIME, paid TIMESTAMP, due DATE, PRIMARY KEY (id),
    CONSTRAINT adds_up CHECK (total = net + tax), CHECK (net >= 0)
)"""


@pytest.fixture
def write(url):
    def execute(script):
        with closing(dqlite_dbapi.connect(url, foreign_keys=False, autocommit=True)) as connection:
            connection.executescript(script)

    return execute


@pytest.fixture
def steps(run, url):
    """Return the lines about upgrade steps by their names, and the names that count as advice."""

    def find(target=url):
        done = run("doctor", target, "--timeout", 10)
        advice, _, report = done.stdout.replace("`", "").partition("## Versions")
        assert "upgrade steps: unknown" not in report
        assert done.exit_code == ("- none" not in advice)
        lines, advised = (re.findall(r"^- upgrade, (.*?): (.*)", x, re.M) for x in (report, advice))
        return dict(lines + advised), [name for name, _ in advised]

    return find


def test_orphans_are_advice_until_they_are_repaired(write, steps):
    write(ORPHAN)
    found, advised = steps()
    assert advised == [*found] == ["orphans"]
    assert re.match(r'"child"\. .*PRAGMA foreign_key_check.*UUID', found["orphans"])
    write("UPDATE child SET code = NULL")
    assert steps() == ({}, [])


@pytest.mark.parametrize(
    ("parent", "reason", "repair"),
    [
        ("gone (id)", 'no table "gone"', "CREATE TABLE gone (id UNIQUE)"),
        ("parent (name)", '"parent" has no such unique', "CREATE UNIQUE INDEX u ON parent (name)"),
        ("PARENT (absent)", "has no such unique", "DROP TABLE [a child]"),
    ],
)
def test_keys_without_a_parent_are_found_in_empty_tables(write, steps, parent, reason, repair):
    write(f"{PARENT}; CREATE TABLE [a child] (x REFERENCES {parent})")
    found, advised = steps()
    assert advised == [*found] == ["foreign keys without a parent"]
    assert re.match(rf'"a child" \(.*{reason}.*unique index', found[advised[0]])
    write(repair)
    assert steps() == ({}, [])


def test_a_broken_key_hides_no_orphans_of_other_tables(write, steps):
    write(f"{ORPHAN}; CREATE TABLE broken (x REFERENCES parent (name))")
    assert steps()[1] == ["foreign keys without a parent", "orphans"]


def test_large_tables_are_named_but_not_searched(write, steps, monkeypatch):
    monkeypatch.setattr(upgrade_steps, "MOST_ROWS", 1)
    write(f"{ORPHAN}, ('y')")
    found, advised = steps()
    assert (list(found), advised) == (["not searched for orphans"], [])
    assert re.match(r'"child".*PRAGMA foreign_key_check', found["not searched for orphans"])


def test_old_definitions_are_named_with_their_remedies_but_are_no_advice(write, steps):
    write(OLD_TABLE)
    found, advised = steps()
    assert not advised
    times, keys, checks = found.values()
    assert re.match(r'"bill" \("sent", "paid"\)\. .*timezone=utc.*dqlite_using', times)
    assert re.match(r'"bill"\. .*"sqlite_autoincrement": True', keys)
    assert re.match(r'"bill" \("adds_up"\)\. .*drop and create', checks)


@pytest.mark.parametrize(
    ("scheme", "query", "names", "advice"),
    [
        ("dqlite", "timezone=utc", "orphans keys CHECKs", ["orphans"]),
        ("dqlite+aio", "timezone=naive&foreign_keys=false", "orphans keys CHECKs", []),
        ("sqlite+dqlite", "", "", []),
        ("sqlite+dqlite", "foreign_keys=true", "orphans", ["orphans"]),
    ],
)
def test_the_url_decides_what_is_needed(
    write, steps, url, monkeypatch, scheme, query, names, advice
):
    write(f"{ORPHAN}; {OLD_TABLE}")
    target = f"{scheme}{url.removeprefix('dqlite')}?{query}"
    found, advised = steps(target)
    assert ([name.split()[0] for name in found], advised) == (names.split(), advice)
    monkeypatch.setenv("DQLITE_URL", target)
    assert steps("-") == (found, advised)


def test_a_check_that_is_already_rounded_is_not_named(write, steps):
    check = with_rounding("CHECK (total = net * 2)", {"net": 2, "total": 2})
    write(f"CREATE TABLE bill (net NUMERIC(10, 2), total NUMERIC(10, 2), {check})")
    assert steps() == ({}, [])


def test_times_of_0_8_0_are_named(write, steps):
    write("CREATE TABLE log (at /* UTC */ DATETIME, seen /* UTC */ /* uniform */ DATETIME)")
    found, advised = steps()
    assert (list(found), advised) == (["times in several spellings"], [])
    assert re.match(r'"log" \("at"\)\. .*respell_times', found["times in several spellings"])


def test_amounts_that_are_not_rounded_are_named_until_the_remedy_has_run(
    write, steps, cluster, database
):
    write("""
        CREATE TABLE bill (paid NUMERIC(10, 2), total DECIMAL(10, 2), rate NUMERIC, n INTEGER);
        INSERT INTO bill VALUES (0.1 + 0.2, 10.79, 0.1 + 0.2, 1.5), (0.475, 'none', NULL, 1)
    """)
    found, advised = steps()
    assert (list(found), advised) == (["amounts that are not rounded"], [])
    assert found["amounts that are not rounded"].startswith('"bill" ("paid"). ')

    (block,) = (each for each in blocks(PAGE, "python") if "round(paid" in each.code)
    engine = sa.create_engine(f"dqlite://{cluster.addresses[0]}/{database}")
    with engine.connect() as connection:
        run_revisions(connection, [lambda op: exec(block.code, {"op": op, "sa": sa})])  # noqa: S102
    engine.dispose()
    assert steps() == ({}, [])


def test_only_the_first_rows_are_searched_for_amounts(write, steps, monkeypatch):
    monkeypatch.setattr(upgrade_steps, "MOST_ROWS", 1)
    write("CREATE TABLE bill (paid NUMERIC(10, 2)); INSERT INTO bill VALUES (1), (2), (0.475)")
    assert list(steps()[0]) == ["not searched for such amounts"]


def test_tables_that_need_nothing_are_not_named(write, steps, url):
    write(
        """
        CREATE TABLE alembic_version (version_num VARCHAR(32) NOT NULL PRIMARY KEY);
        CREATE TABLE new (
            id INTEGER, at /* UTC */ /* uniform */ DATETIME, PRIMARY KEY (id AUTOINCREMENT));
        CREATE TABLE heir (id INTEGER PRIMARY KEY REFERENCES NEW, boss REFERENCES heir);
        CREATE TABLE pair (a INTEGER, b INTEGER, PRIMARY KEY (a, b), CHECK (a + b > 0));
        CREATE TABLE bare (id INTEGER PRIMARY KEY) WITHOUT ROWID;
        CREATE TABLE floats (a FLOAT, b NUMERIC, CHECK (a + b > 0));
        CREATE TABLE copied AS SELECT 1;
        CREATE VIRTUAL TABLE words USING fts5 (text);
        CREATE VIRTUAL TABLE boxes USING rtree (id, x, y);
        CREATE VIEW times AS SELECT at FROM new;
        ANALYZE
        """
    )
    write(f"CREATE TABLE {TOKEN_TABLE} (id INTEGER PRIMARY KEY, at DATETIME)")
    assert steps() == ({}, [])


@pytest.mark.slow
def test_a_user_who_may_only_read_gets_the_steps(steps):
    with LocalCluster(1, secret=OLD) as cluster, Client(cluster.addresses, secret=OLD) as client:
        with closing(dqlite_dbapi.connect(client.options, "app", foreign_keys=False)) as connection:
            connection.executescript(ORPHAN)
        password = client.add_user("monitor", role="reader", databases=["app"])
        target = f"dqlite://monitor:{quote(password, safe='')}@{cluster.addresses[0]}/app"
        assert steps(target)[1] == ["orphans"]


@pytest.mark.slow
def test_plain_libdqlite_members_give_the_same_steps(steps):
    with LocalCluster(1, launcher=plain()) as cluster:
        url = f"dqlite://{cluster.addresses[0]}/app"
        with closing(dqlite_dbapi.connect(url, foreign_keys=False)) as connection:
            connection.executescript(f"{ORPHAN}; CREATE TABLE broken (x REFERENCES parent (name))")
        assert steps(url)[1] == ["foreign keys without a parent", "orphans"]
