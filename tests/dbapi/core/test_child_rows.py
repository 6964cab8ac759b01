"""DROP TABLE and REPLACE run no ON DELETE action: the member sees to that, or they are refused."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest

import dqlite_dbapi
from dqlite_dbapi import IntegrityError, NotSupportedError
from dqlite_dbapi.core import leader_session
from dqlite_dbapi.protocol.session import Session
from dqlite_dbapi.sql.statement import lookup

SCHEMA = """
CREATE TABLE product (id INTEGER PRIMARY KEY {own}, name UNIQUE {own});
CREATE TABLE review (product DEFAULT 2 REFERENCES Product ON DELETE {action});
CREATE TABLE cache (k INTEGER PRIMARY KEY);
INSERT INTO product VALUES (1, 'tea'), (2, 'milk');
INSERT INTO review VALUES (1);
"""
SAME_KEY = "REPLACE INTO product VALUES (1, 'new')"
OTHER_KEY = "REPLACE INTO product VALUES (3, 'tea')"
NOTHING = "DELETE FROM review WHERE 0"
WAYS = {
    "execute": lambda connection, sql: connection.execute(sql),
    "executemany": lambda connection, sql: connection.executemany(sql, [(), (), ()]),
    "script": lambda connection, sql: connection.executescript(f"{NOTHING}; {sql}; {NOTHING}"),
    "script in a transaction": lambda connection, sql: connection.executescript(
        f"BEGIN; {NOTHING}; {sql}; {NOTHING}; COMMIT"
    ),
    "batch": lambda connection, sql: connection.execute_batch([(NOTHING, ()), (sql, ())] * 2),
    "long batch": lambda connection, sql: connection.execute_batch(
        [*[(NOTHING, ())] * 130, (sql, ())]
    ),
}
each_way = pytest.mark.parametrize("way", WAYS.values(), ids=WAYS)


def fill(connection, action="CASCADE", own=""):
    connection.executescript(SCHEMA.format(action=action, own=own))
    return connection


def reviews(connection):
    return connection.execute("SELECT * FROM review").fetchall()


@pytest.fixture
def requests(monkeypatch):
    """The requests that sessions have begun, apart from plain reads on the fast path."""
    sent = []
    begin = Session._begin
    monkeypatch.setattr(
        Session, "_begin", lambda self, data: sent.append(data) or begin(self, data)
    )
    return sent


@pytest.fixture
def unguarded(monkeypatch):
    """Let members behave as those of 0.8.0, which neither announce the guard nor switch it on."""
    read = Session._read_description

    def read_without_the_flag(session, answer):
        read(session, answer)
        session.keeps_children = False

    monkeypatch.setattr(Session, "_read_description", read_without_the_flag)
    for name in "_GUARD_DROP", "_GUARD_BOTH":
        monkeypatch.setattr(leader_session, name, lookup("PRAGMA unknown = 3"))


@each_way
@pytest.mark.parametrize("autocommit", [False, True])
def test_a_replace_keeps_the_children_or_fails_with_the_remedy(connect, way, autocommit):
    connection = fill(connect(autocommit=autocommit))
    with pytest.raises(IntegrityError, match="FOREIGN KEY constraint failed") as raised:
        way(connection, OTHER_KEY)
    assert "ON CONFLICT DO UPDATE" in raised.value.hint
    connection.commit()

    way(connection, SAME_KEY)
    connection.commit()
    assert reviews(connection) == [(1,)]
    assert connect().execute("SELECT * FROM product WHERE id = 1").fetchall() == [(1, "new")]
    connection.execute("DELETE FROM product")
    assert reviews(connection) == []


def test_a_missing_parent_beside_a_replace_gets_no_hint_about_that(connection):
    orphan = "INSERT INTO review VALUES (9)"
    with pytest.raises(IntegrityError) as raised:
        fill(connection).execute_batch([(SAME_KEY, ()), (orphan, ())])
    assert raised.value.hint == "statement 2 of the batch"


@pytest.mark.parametrize("action", ["CASCADE", "SET NULL", "SET DEFAULT", "NO ACTION"])
@pytest.mark.parametrize("foreign_keys", [None, True])
def test_a_parent_is_dropped_only_without_child_rows(connect, action, foreign_keys):
    connection = fill(connect(foreign_keys=foreign_keys), action)
    with pytest.raises(IntegrityError) as raised:
        connection.execute("DROP TABLE product")
    assert "refer to product: drop that table first" in raised.value.hint
    assert not connection.in_transaction
    assert reviews(connection) == [(1,)]

    connection.execute("DELETE FROM review")
    connection.execute("DROP TABLE product")


def test_deferred_keys_keep_the_children_of_a_table_that_is_made_again(connection):
    fill(connection).execute("PRAGMA defer_foreign_keys = ON")
    connection.execute("DROP TABLE product")
    with pytest.raises(IntegrityError):
        connection.commit()
    connection.execute("CREATE TABLE product (id INTEGER PRIMARY KEY)")
    connection.execute("INSERT INTO product VALUES (1)")
    connection.commit()
    assert reviews(connection) == [(1,)]


def test_a_clause_that_another_connection_adds_counts_at_once(connect):
    connection = connect()
    connection.execute("SELECT 1")
    fill(connect(), own="ON CONFLICT REPLACE")
    connection.execute("INSERT INTO product VALUES (1, 'new')")
    assert reviews(connection) == [(1,)]


def test_what_a_statement_or_trigger_asks_for_still_reaches_children(connection):
    fill(connection, "SET NULL ON UPDATE CASCADE")
    connection.execute("UPDATE OR REPLACE product SET id = 5 WHERE id = 1")
    assert reviews(connection) == [(5,)]

    connection.execute(
        "CREATE TRIGGER t AFTER INSERT ON cache BEGIN DELETE FROM product WHERE id = 5; END"
    )
    connection.execute("REPLACE INTO cache VALUES (1)")
    assert reviews(connection) == [(None,)]


def test_a_replace_in_a_trigger_that_a_cascade_fires_keeps_children(connection):
    fill(connection).executescript(f"""
        CREATE TABLE note (k REFERENCES cache ON DELETE CASCADE);
        CREATE TRIGGER t AFTER DELETE ON note BEGIN {SAME_KEY}; END;
        INSERT INTO cache VALUES (1); INSERT INTO note VALUES (1); DELETE FROM cache;
    """)
    assert connection.execute("SELECT name FROM product WHERE id = 1").fetchall() == [("new",)]
    assert reviews(connection) == [(1,)]


@pytest.mark.parametrize("foreign_keys", [None, False])
def test_neither_a_pragma_nor_a_new_session_ends_the_guard(connect, foreign_keys):
    connection = fill(connect(foreign_keys=foreign_keys))
    connection.executescript("PRAGMA foreign_keys = OFF; PRAGMA foreign_keys = ON")
    for _ in range(2):
        connection.execute(SAME_KEY)
        connection.commit()
        assert reviews(connection) == [(1,)]
        connection.executor.session.drop()


@pytest.mark.parametrize("has_guard", [True, False])
@pytest.mark.parametrize(
    ("scheme", "sql"),
    [("dqlite", SAME_KEY), ("sqlite+dqlite", SAME_KEY), ("sqlite+dqlite", "DROP TABLE product")],
)
def test_the_option_gives_the_cascade_of_sqlite(
    request, driver_connect, single, database, scheme, sql, has_guard
):
    if not has_guard:
        request.getfixturevalue("unguarded")
    url = f"{scheme}://{single.addresses[0]}/{database}?foreign_keys=true"
    with closing(driver_connect(url)) as connection:
        fill(connection).execute(sql)
        assert reviews(connection) == []


def test_the_guard_costs_no_request(connection, requests):
    fill(connection)
    requests.clear()
    for sql in SAME_KEY, "DROP TABLE cache":
        connection.execute(sql)
    assert len(requests) == 2


# -- a leader without the guard


@each_way
@pytest.mark.parametrize(
    ("own", "sql"),
    [
        ("", SAME_KEY),
        ("", "insert /* a */ or -- b\n replace into main . \"PRODUCT\" values (1, 'new')"),
        ("", "UPDATE OR REPLACE product SET id = 1 WHERE id = 2"),
        ("ON CONFLICT REPLACE", "INSERT INTO product VALUES (1, 'new')"),
    ],
)
@pytest.mark.usefixtures("unguarded")
def test_without_the_guard_a_replace_of_a_parent_is_refused(connect, way, own, sql):
    fill(connect(foreign_keys=False), own=own)
    connection = connect()
    with pytest.raises(NotSupportedError, match="replace rows of product: review refers") as raised:
        way(connection, sql)
    assert "ON CONFLICT DO UPDATE" in raised.value.hint
    connection.commit()

    upsert = "INSERT OR ABORT INTO product VALUES (1, '') ON CONFLICT DO UPDATE SET name = 'new'"
    for allowed in upsert, "REPLACE INTO cache VALUES (1)", "DELETE FROM product WHERE id = 2":
        way(connection, allowed)
        connection.commit()
    assert reviews(connection) == [(1,)]


@pytest.mark.parametrize(("inner", "outer"), [("REPLACE", "INSERT"), ("INSERT", "REPLACE")])
@pytest.mark.usefixtures("unguarded")
def test_without_the_guard_a_replace_in_a_trigger_is_refused(connect, inner, outer):
    connection = fill(connect())
    connection.executescript(f"""
        CREATE VIEW inbox AS SELECT * FROM cache;
        CREATE TRIGGER a INSTEAD OF INSERT ON inbox BEGIN INSERT INTO cache VALUES (new.k); END;
        CREATE TRIGGER b AFTER INSERT ON cache BEGIN {inner} INTO product VALUES (new.k, ''); END;
    """)
    for each in connection, connect():
        with pytest.raises(NotSupportedError, match="replace rows of product"):
            each.execute(f"{outer} INTO inbox VALUES (1)")


@pytest.mark.parametrize("last", [SAME_KEY, "drop /**/ table if exists main.'Product'"])
@pytest.mark.usefixtures("unguarded")
def test_without_the_guard_a_script_cannot_add_the_key_in_the_same_request(connection, last):
    with pytest.raises(NotSupportedError, match="product: review refers") as raised:
        connection.executescript(SCHEMA.format(action="CASCADE", own="") + last)
    assert "statement 6 of the script; 5 committed" in raised.value.hint
    assert reviews(connection) == [(1,)]
    connection.executescript("DROP TABLE review; DROP TABLE product")


@pytest.mark.usefixtures("unguarded")
def test_without_the_guard_only_the_first_plain_write_costs_a_request(connection, requests):
    fill(connection).execute("INSERT INTO cache VALUES (1)")
    requests.clear()
    connection.execute("UPDATE product SET name = replace(name, 'a', 'b')")
    assert len(requests) == 1


@pytest.mark.usefixtures("unguarded")
def test_without_the_guard_a_key_that_is_committed_during_the_wait_counts(
    single, database, requests
):
    with (
        closing(dqlite_dbapi.connect(single.addresses, database)) as writer,
        closing(dqlite_dbapi.connect(single.addresses, database, autocommit=True)) as job,
        ThreadPoolExecutor(1) as thread,
    ):
        writer.executescript("CREATE TABLE product (id INTEGER PRIMARY KEY, name)")
        writer.execute("CREATE TABLE review (product REFERENCES product ON DELETE CASCADE)")
        job.execute("BEGIN")
        requests.clear()
        result = thread.submit(job.execute, SAME_KEY)
        while not (requests or result.done()):
            with suppress(TimeoutError):
                result.exception(0.01)
        writer.commit()
        assert isinstance(result.exception(), NotSupportedError)


@pytest.mark.parametrize("sql", [OTHER_KEY, "DROP TABLE product"])
def test_the_end_of_deferring_forgets_no_orphans(connect, sql):
    connection = fill(connect(autocommit=True))
    script = "BEGIN; PRAGMA defer_foreign_keys = ON; {}; PRAGMA defer_foreign_keys = OFF"
    for each in script.format(sql).split(";"):
        connection.execute(each)
    with pytest.raises(IntegrityError):
        connection.execute("COMMIT")
    for each in f"ROLLBACK; {script.format(SAME_KEY)}".split(";"):
        connection.execute(each)
    assert connection.execute("PRAGMA defer_foreign_keys").fetchone() == (0,)


TRIGGER = f"TRIGGER t AFTER INSERT ON cache BEGIN {SAME_KEY}; END"


@pytest.mark.parametrize(
    "before",
    [
        [f"CREATE TEMP {TRIGGER}"],
        [f"CREATE {TRIGGER}", "BEGIN", "DROP TRIGGER t", "DELETE FROM cache", "ROLLBACK"],
    ],
)
@pytest.mark.usefixtures("unguarded")
def test_without_the_guard_temporary_and_restored_triggers_count(connect, before):
    connection = fill(connect(autocommit=True))
    for sql in before:
        connection.execute(sql)
    with pytest.raises(NotSupportedError):
        connection.execute("INSERT OR IGNORE INTO cache VALUES (1)")
