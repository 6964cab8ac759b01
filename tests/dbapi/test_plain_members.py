"""Members that another program hosts: with libdqlite, but without what `native/member` adds."""

from __future__ import annotations

import math
from contextlib import closing

import pytest

from dqlite_dbapi import Client, IntegrityError, NotSupportedError, connect
from dqlite_node import LocalCluster
from tests.support.plain import beside_plain, plain

pytestmark = pytest.mark.slow

FILL = (
    "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c WHERE n < 3000) "
    "INSERT INTO t (b) SELECT iif(n < ?, randomblob(5000), 1) FROM c"
)


@pytest.fixture(params=["ours", "plain"], scope="module")
def members(request):
    with LocalCluster(1, launcher=plain() if request.param == "plain" else ()) as cluster:
        yield cluster.addresses


def test_a_large_transaction_keeps_what_it_did_not_roll_back(members, database):
    """15 MB stay; then 15 MB are rolled back to a savepoint, or by a statement that fails."""
    with closing(connect(members, database)) as connection:
        connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, b UNIQUE)")
        connection.commit()
        connection.execute(FILL, (5000,))
        connection.execute("SAVEPOINT s")
        connection.execute(FILL, (5000,))
        connection.execute("ROLLBACK TO s")
        with pytest.raises(IntegrityError):
            connection.execute(FILL, (2990,))
        connection.commit()
        for consistency in ("leader", "stale", "session"):
            counted = connection.execute("SELECT count(*) FROM t", consistency=consistency)
            assert counted.fetchone() == (3000,)
        assert connection.execute("PRAGMA integrity_check").fetchone() == ("ok",)


def test_plain_member_has_all_rows_after_taking_over_leadership(database):
    with (
        beside_plain() as cluster,
        closing(connect(cluster.addresses, database, autocommit=True)) as connection,
        Client(cluster.addresses) as client,
    ):
        connection.executescript("CREATE TABLE t (a); INSERT INTO t VALUES (1), (2)")
        assert connection.server.address == cluster.addresses[0]
        client.transfer(cluster.members[1].id)
        assert connection.execute("SELECT sum(a) FROM t").fetchone() == (3,)
        assert connection.server.address == cluster.addresses[1]


def test_statement_that_uses_an_overridden_function_is_refused(members, database):
    with closing(connect(members, database, autocommit=True)) as connection:
        connection.create_function("log", 1, math.log)
        connection.executescript("CREATE TABLE log_entry (a); INSERT INTO log_entry VALUES (1)")
        for sql in (
            "SELECT LOG (100)",
            "DELETE FROM log_entry; INSERT INTO log_entry SELECT log(9)",
        ):
            with pytest.raises(NotSupportedError, match="function 'log'"):
                connection.executescript(sql)
    with closing(connect(members, database, autocommit=True)) as connection:
        connection.execute("CREATE VIEW v AS SELECT log(100)")
        connection.create_function("log", 1, math.log)
        with pytest.raises(NotSupportedError, match="function 'log'"):
            connection.execute("SELECT * FROM v")


def test_table_or_literal_named_like_an_overridden_function_is_allowed(members, database):
    for _ in range(2):  # the second connection finds them in the schema
        with closing(connect(members, database, autocommit=True)) as connection:
            connection.create_function("log", 1, math.log)
            connection.executescript(
                "CREATE TABLE IF NOT EXISTS log (a PRIMARY KEY REFERENCES log (a)); -- log(1)\n"
                "CREATE INDEX IF NOT EXISTS by_a ON log (a);"
                "REPLACE INTO main.log (a) VALUES ('log(2)')"
            )
            assert connection.execute("SELECT a FROM log").fetchall() == [("log(2)",)]
            with pytest.raises(NotSupportedError, match="function 'log'"):
                connection.execute('SELECT * FROM log JOIN main.log AS b ON "log"/**/(b.a)')


@pytest.mark.parametrize("first", ["SELECT 1", "BEGIN"])
def test_child_rows_stay_through_a_change_to_a_plain_leader(database, first):
    replaces = ["INSERT INTO p VALUES (2, 1)", "REPLACE INTO p VALUES (2, 1)"]
    with (
        beside_plain() as cluster,
        closing(connect(cluster.addresses, database, autocommit=True)) as connection,
        Client(cluster.addresses) as client,
    ):
        connection.executescript(f"""
            CREATE TABLE p (id INTEGER PRIMARY KEY ON CONFLICT REPLACE, up);
            CREATE TABLE c (p REFERENCES p ON DELETE CASCADE);
            CREATE TABLE tree (id INTEGER PRIMARY KEY, up REFERENCES tree ON DELETE CASCADE);
            INSERT INTO p VALUES (1, NULL), (2, 1); INSERT INTO c VALUES (2); {";".join(replaces)}
        """)
        client.transfer(cluster.members[1].id)

        connection.execute(first)
        for sql in *replaces, "DROP TABLE p":
            with pytest.raises(NotSupportedError, match="p: c refers to it"):
                connection.execute(sql)
        with pytest.raises(NotSupportedError, match="p: c refers to it"):
            connection.executescript(f"DROP TABLE tree; {replaces[1]}")
        assert connection.server.address == cluster.addresses[1]
        assert connection.execute("SELECT * FROM c").fetchall() == [(2,)]
        connection.executescript("DROP TABLE c; DROP TABLE p")
