"""The changelog's checks of data find what 0.7.0 has damaged, and nothing else."""

from __future__ import annotations

import sqlite3
import sys
from contextlib import closing
from typing import NamedTuple
from uuid import UUID

import pytest
import sqlalchemy as sa
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext

from dqlite_dbapi import connect
from dqlite_node import Node
from tests.releases.builds import PROGRAMS, ROOT, release_of, run
from tests.releases.marks import BUILD_TIMEOUT
from tests.support.migrations import run_revisions
from tests.support.ports import reserve_port
from tests.support.reader import blocks, quoted

pytestmark = [pytest.mark.release, BUILD_TIMEOUT]

FAULTY = release_of("0.7.0")
CHANGELOG = ROOT / "CHANGELOG.md"
OUTCOMES = ("wrong", "right")


class Data(NamedTuple):
    """Today's member with the databases of faults_of_0_7_0.py, and the times that it printed."""

    address: str
    times: dict[str, str]

    def url(self, name):
        return f"dqlite://{self.address}/{name}"

    def rows(self, name, sql):
        with closing(connect(self.url(name), autocommit=True)) as connection:
            cursor = connection.execute(sql)
            return cursor.fetchall() if cursor.description else []

    def connect(self, name):
        return sa.create_engine(f"{self.url(name)}?timezone=utc", poolclass=sa.NullPool).connect()


@pytest.fixture(scope="module")
def data(python_of, tmp_path_factory):
    with reserve_port() as reserved:
        address = f"127.0.0.1:{reserved.getsockname()[1]}"
    folder = tmp_path_factory.mktemp("damaged")
    printed = run(
        python_of(FAULTY), PROGRAMS / "faults_of_0_7_0.py", address, folder / "data", cwd=folder
    )
    with Node(address, folder / "data"):
        yield Data(address, dict(map(str.split, printed.splitlines())))


def shown(beginning):
    return quoted(CHANGELOG, beginning)


def command(*words, **options):
    return run(sys.executable, "-m", "dqlite_dbapi", *words, **options)


@pytest.mark.parametrize(
    ("name", "query", "found"),
    [
        ("values", "SELECT id FROM t WHERE typeof(expires)", [(2,)]),
        ("values", "SELECT id FROM t WHERE document", [(2,)]),
        ("values", "SELECT id FROM t WHERE typeof(cents)", [(2,)]),
        ("amounts", "SELECT id FROM t WHERE typeof(amount)", [(2,)]),
        ("reconnect", "SELECT id FROM orders", [(2,)]),
        ("numbers", "SELECT number FROM t", [(1,)]),
    ],
)
def test_a_query_finds_only_the_damaged_rows(data, name, query, found):
    assert [data.rows(f"{name}_{each}", shown(query)) for each in OUTCOMES] == [found, []]


def test_times_in_a_date_column_are_found_and_repaired(data):
    for outcome, found in zip(OUTCOMES, ([(2,)], []), strict=True):
        name = f"values_{outcome}"
        assert data.rows(name, shown("SELECT id FROM t WHERE length(day)")) == found
        data.rows(name, shown("UPDATE t SET day"))
        assert data.rows(name, "SELECT day FROM t") == [("2027-03-01",), ("2027-03-01",), (None,)]


def test_rows_that_a_wrong_condition_has_deleted_come_back(data):
    def deletions(name):
        lines = command("history", data.url(name)).splitlines()
        return [line.split("|")[1].strip() for line in lines if name in line]

    assert deletions("cleanup_right") == []
    (before,) = deletions("cleanup_wrong")
    url = data.url("cleanup_wrong")
    command("sql", url, input=command("restore", url, "--at", before, "--table", "t"))
    assert data.rows("cleanup_wrong", "SELECT count(*) FROM t") == [(25,)]


def test_the_losses_of_an_offline_script_show_beside_a_run_online(data):
    def both(sql):
        return [data.rows(f"offline_{each}", sql) for each in OUTCOMES]

    script, online = map(dict, both(shown("SELECT name, sql FROM sqlite_master")))
    assert online.keys() - script.keys() == {"audit", "one_name"}
    assert {name for name in script if script[name] != online[name]} == {"t"}
    assert both("SELECT * FROM notes") == [
        [("2027-03-01 05:00:00.000000", "a    b")],
        [("2027-02-28 20:00:00.000000", "a\tb")],
    ]

    assert both("PRAGMA foreign_key_check") == [[], []]
    assert both("SELECT * FROM children") == [[], [(1,)]]
    command("restore", data.url("offline_wrong"), "before.db", "--at", data.times["offline_wrong"])
    with closing(sqlite3.connect("before.db")) as before:
        assert before.execute("SELECT * FROM children").fetchall() == [(1,)]


def test_offsets_of_plain_sql_are_found_and_converted(data):
    (update,) = (each.code for each in blocks(CHANGELOG, "sql") if "offsets" in each.test)
    right = data.rows("offsets_right", "SELECT * FROM t")
    for outcome, found in zip(OUTCOMES, ([(3,), (4,)], []), strict=True):
        name = f"offsets_{outcome}"
        assert data.rows(name, shown("SELECT id FROM t WHERE at GLOB")) == found
        data.rows(name, update)
        assert data.rows(name, "SELECT * FROM t") == right


def test_a_missing_index_is_named_and_its_duplicates_are_found(data):
    columns = sa.Column("id", sa.Integer, primary_key=True), sa.Column("email", sa.String)
    t = sa.Table("t", sa.MetaData(), *columns)
    unique = sa.Index("one_email", sa.func.lower(t.c.email), unique=True)

    def findings(name):
        with data.connect(name) as connection:
            changes = compare_metadata(MigrationContext.configure(connection), t.metadata)
        return [each.name for _, each in changes], data.rows(name, shown("SELECT group_concat(id)"))

    assert findings("index_right") == ([], [])
    assert findings("index_wrong") == (["one_email"], [("1,2",)])
    data.rows("index_wrong", "DELETE FROM t WHERE id = 2")
    with data.connect("index_wrong") as connection, connection.begin():
        unique.create(connection)
    assert findings("index_wrong") == ([], [])


def test_uuids_with_hyphens_are_repaired(data):
    t = sa.table("t", sa.column("id"), sa.column("token", sa.Uuid))
    search = sa.select(t.c.id).where(t.c.token.in_([UUID(int=1), UUID(int=2)]))
    for outcome, found in zip(OUTCOMES, ([1], [1, 2]), strict=True):
        with data.connect(f"hyphens_{outcome}") as connection:
            assert connection.scalars(search).all() == found
            connection.exec_driver_sql(shown("UPDATE t SET token"))
            assert connection.scalars(search).all() == [1, 2]


@pytest.mark.parametrize("outcome", OUTCOMES)
def test_defaults_are_repaired(data, outcome):
    def repair(op):
        for column in "code", "made", "slot":
            exec(shown(f'op.alter_column("t", "{column}"'), {"op": op, "sa": sa})  # noqa: S102

    name = f"defaults_{outcome}"
    assert data.rows(name, "SELECT length(code), length(made) > 10, slot FROM t") == [
        (36, False, "30 minutes") if outcome == "wrong" else (32, True, "30 minutes")
    ]
    with data.connect(name) as connection:
        run_revisions(connection, [repair])
    data.rows(name, "INSERT INTO t DEFAULT VALUES")
    assert data.rows(name, "SELECT length(code) FROM t") == [(32,), (32,)]
    newest = "SELECT length(made) > 10, slot FROM t WHERE id = 2"
    assert data.rows(name, newest) == [(True, "1970-01-01 00:30:00.000000")]
