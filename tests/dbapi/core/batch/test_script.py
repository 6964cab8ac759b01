"""executescript: as one statement after the other, in few requests."""

from __future__ import annotations

import random
from contextlib import closing

import pytest

from dqlite_dbapi import CommitUnknown, DataError, IntegrityError, connect
from dqlite_dbapi.sql import split
from dqlite_dbapi.sql.tokenizer import statements
from dqlite_node import LocalCluster
from tests.support.plain import plain

TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, v);"


@pytest.fixture(params=["ours", "plain"], scope="module")
def members(request):
    with LocalCluster(1, launcher=plain() if request.param == "plain" else ()) as cluster:
        yield cluster.addresses


@pytest.fixture
def connection(members, database):
    with closing(connect(members, database)) as connection:
        yield connection


def inserts(*keys):
    return "".join(f"INSERT INTO t VALUES ({key}, 'it''s; {key}');\n" for key in keys)


def count(connection):
    return connection.execute("SELECT count(*) FROM t").fetchone()[0]


def test_script_runs_statements_of_all_kinds(connection):
    connection.executescript(f"""
        PRAGMA foreign_keys = OFF; BEGIN; {TABLE} {inserts(*range(500))}
        CREATE TEMP TABLE x AS SELECT max(id) AS m FROM t;
        CREATE TRIGGER after DELETE ON t BEGIN UPDATE t SET v = 0 WHERE id = 1; SELECT 1; END;
        COMMIT; SELECT * FROM t; DELETE FROM t WHERE id = (SELECT m FROM x); -- the last one
    """)
    assert count(connection) == 499
    assert connection.execute("SELECT v FROM t WHERE id < 2").fetchall() == [("it's; 0",), (0,)]
    assert connection.total_changes == 501


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "failed", "committed", "there"),
    [
        (TABLE + inserts(*range(200), 7, 300), 202, 201, 200),
        (TABLE + "BEGIN;" + inserts(*range(200), 7, 300), 203, 1, 200),
        (f"{TABLE} BEGIN; {inserts(1, 2)} COMMIT; {inserts(3, 3)}", 7, 6, 3),
        (TABLE + inserts(1, 1), 3, 2, 1),
        (f"{TABLE} SELECT 1; {inserts(1)} SELECT 1; {inserts(1)}", 5, 4, 1),
    ],
)
def test_error_names_the_failed_statement_and_the_committed_count(
    connection, script, failed, committed, there
):
    with pytest.raises(IntegrityError) as caught:
        connection.executescript(script)
    assert str(caught.value) == "UNIQUE constraint failed: t.id"
    assert caught.value.hint == f"statement {failed} of the script; {committed} committed"
    assert count(connection) == there


@pytest.mark.parametrize("wrong", ["'\0'", "'\ud800'"])
def test_statements_before_an_unencodable_one_are_committed(connection, wrong):
    with pytest.raises(DataError, match="statement 4 of the script; 3 committed"):
        connection.executescript(f"{TABLE}{inserts(1, 2)}INSERT INTO t VALUES (3, {wrong});")
    assert count(connection) == 2


def test_a_lost_answer_leaves_the_statements_of_one_request_unknown(proxy, database):
    with closing(connect([proxy.address], database, failover="raise")) as connection:
        connection.executescript(TABLE)
        proxy.mishaps.append("answer")
        with pytest.raises(CommitUnknown, match="statements 1 to 3, all or none of them"):
            # The proxy waits for this word and the end of the text.
            connection.executescript(f"{inserts(1, 2)} UPDATE t SET v = 0 WHERE id > COMMIT")


PIECES = [
    *("INSERT INTO t VALUES (1)", "UPDATE t SET a = 'x;y''z'", "-- c;\n", "/* ; */", ";", ";", " "),
    *(
        "DELETE FROM t",
        "\n",
        "'",
        '"a;b"',
        "[",
        "]",
        "-",
        "/",
        "SELECT 1",
        "INSERT",
        "\v",
        "\ufeff",
    ),
    *("CREATE TRIGGER x BEGIN DELETE FROM a; END", "REPLACE INTO a VALUES (x'00', -1, 4/2)", "é"),
]


@pytest.mark.slow
def test_a_script_is_cut_where_the_tokenizer_finds_the_end():
    chance = random.Random(1)
    for _ in range(5000):
        script = "".join(chance.choices(PIECES, k=chance.randint(1, 12)))
        expected = [script[found[0].start : found[-1].end] for found in statements(script)]
        assert split(script) == expected
