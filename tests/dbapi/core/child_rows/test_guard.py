"""DROP TABLE and REPLACE are refused where they would run an ON DELETE action."""

from __future__ import annotations

import random
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial

import pytest

import dqlite_dbapi
from dqlite_dbapi import IntegrityError
from dqlite_dbapi.core.child_rows import replacing_tables
from dqlite_dbapi.protocol.session import Session

SCHEMA = """
CREATE TABLE product (id INTEGER PRIMARY KEY {own}, name);
CREATE TABLE review (product DEFAULT 2 REFERENCES Product ON DELETE {action});
INSERT INTO product VALUES (1, 'old'), (2, 'old');
INSERT INTO review VALUES (1);
"""
REPLACE = "REPLACE INTO product VALUES (1, 'new')"
REPLACES = [
    REPLACE,
    "insert /* a */ or -- b\n replace into main . \"PRODUCT\" values (1, 'new')",
    "WITH replace (n) AS (SELECT 1) REPLACE INTO [product] SELECT n, 'new' FROM replace",
    "UPDATE OR REPLACE product SET id = 1 WHERE id = 2",
    f"{REPLACE} RETURNING id",
]
WAYS = {
    "execute": lambda connection, sql: connection.execute(sql),
    "executemany": lambda connection, sql: connection.executemany(sql, [(), (), ()]),
    "script": lambda connection, sql: connection.executescript(
        f"DELETE FROM review WHERE 0; DELETE FROM review WHERE 0; {sql}; DELETE FROM review WHERE 0"
    ),
    "batch": lambda connection, sql: connection.execute_batch(
        [("DELETE FROM review WHERE 0", ()), (sql, ()), (sql, ())]
    ),
}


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


@pytest.mark.parametrize("action", ["CASCADE", "SET NULL", "SET DEFAULT"])
def test_each_form_is_refused_with_its_remedy(connection, action):
    fill(connection, action)
    for sql in REPLACES:
        with pytest.raises(
            IntegrityError, match=f"review refer to it with ON DELETE {action}"
        ) as e:
            connection.execute(sql)
        assert "ON CONFLICT DO UPDATE" in e.value.hint
    for sql in "DROP TABLE product", "drop /**/ table if exists main.'Product'":
        with pytest.raises(IntegrityError, match="cannot drop Product, since rows of review") as e:
            connection.execute(sql)
        assert "drop review first" in e.value.hint

    connection.execute("INSERT INTO product VALUES (1, 'new') ON CONFLICT DO UPDATE SET name = 'a'")
    connection.commit()
    assert reviews(connection) == [(1,)]
    assert connection.execute("SELECT * FROM sqlite_temp_master").fetchall() == []


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize(
    "options", [{}, {"autocommit": True}, {"begin": "immediate"}, {"begin": "concurrent"}], ids=str
)
def test_each_call_refuses_only_a_row_that_has_children(connect, way, options):
    connection = fill(connect(**options))
    WAYS[way](connection, "REPLACE INTO product VALUES (2, 'new')")
    assert not (connection.in_transaction and connection.autocommit)
    connection.commit()
    with pytest.raises(IntegrityError, match="cannot replace a row of Product"):
        WAYS[way](connection, REPLACE)
    connection.commit()

    assert reviews(connection) == [(1,)]
    assert connect().execute("SELECT name FROM product").fetchall() == [("old",), ("new",)]
    connection.execute("DELETE FROM product")
    assert reviews(connection) == []


@pytest.mark.parametrize("last", [REPLACE, "DROP TABLE product"])
def test_a_script_cannot_add_the_children_in_the_same_request(connection, last):
    with pytest.raises(IntegrityError) as raised:
        connection.executescript(SCHEMA.format(action="CASCADE", own="") + last)
    assert "statement 5 of the script" in raised.value.hint
    assert reviews(connection) == [(1,)]


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("is_new_process", [False, True])
def test_a_table_s_own_clause_is_refused_too(connect, way, is_new_process):
    connection = connect()
    fill(connect(foreign_keys=False), own="ON CONFLICT REPLACE")
    if is_new_process:
        replacing_tables._by_database.clear()
        connection = connect()

    with pytest.raises(IntegrityError, match="cannot replace"):
        WAYS[way](connection, "INSERT INTO product VALUES (1, 'new')")
    WAYS[way](connection, "INSERT INTO product VALUES (3, 'new')")
    WAYS[way](connection, "UPDATE product SET name = 'newer'")
    assert reviews(connection) == [(1,)]


@pytest.mark.parametrize(
    ("own", "inner", "outer"),
    [
        ("", "REPLACE", "INSERT"),
        ("", "INSERT", "REPLACE"),
        ("ON CONFLICT REPLACE", "INSERT", "INSERT"),
    ],
)
def test_a_replace_in_a_trigger_is_refused(connect, own, inner, outer):
    connection = fill(connect(), own=own)
    connection.executescript(f"""
        CREATE TABLE feed (id); CREATE VIEW inbox AS SELECT * FROM feed;
        CREATE TRIGGER a INSTEAD OF INSERT ON inbox BEGIN INSERT INTO feed VALUES (new.id); END;
        CREATE TRIGGER b AFTER INSERT ON feed BEGIN {inner} INTO product VALUES (new.id, ''); END;
    """)
    replacing_tables._by_database.clear()
    for each in connection, connect():
        with pytest.raises(IntegrityError, match="cannot replace"):
            each.execute(f"{outer} INTO inbox VALUES (1)")
        each.execute(f"{outer} INTO inbox VALUES (2)")
        each.commit()
    assert reviews(connection) == [(1,)]


def test_a_rebuilt_table_keeps_being_checked(connection):
    connection.executescript("""
        CREATE TABLE new (id INTEGER PRIMARY KEY ON CONFLICT REPLACE);
        ALTER TABLE new RENAME TO product;
        CREATE TABLE review (product REFERENCES product ON DELETE CASCADE);
        INSERT INTO product VALUES (1); INSERT INTO review VALUES (1);
    """)
    with pytest.raises(IntegrityError, match="cannot replace"):
        connection.execute("INSERT INTO product VALUES (1)")


def test_what_a_statement_or_trigger_asks_for_still_reaches_children(connection):
    fill(connection, "SET NULL ON UPDATE CASCADE")
    connection.execute("UPDATE OR REPLACE product SET id = 5 WHERE id = 1")
    assert reviews(connection) == [(5,)]

    connection.execute("CREATE TRIGGER t AFTER INSERT ON product BEGIN DELETE FROM review; END")
    connection.execute(REPLACE)
    assert reviews(connection) == []


def test_keys_without_an_action_are_left_to_sqlite(connection):
    fill(connection, "NO ACTION")
    connection.execute(REPLACE)
    with pytest.raises(IntegrityError, match="FOREIGN KEY constraint failed") as raised:
        connection.execute("DROP TABLE product")
    assert "drop that table first" in raised.value.hint


@pytest.mark.parametrize("rows", ["", "INSERT INTO review VALUES (NULL), (99)"])
@pytest.mark.parametrize("autocommit", [False, True])
def test_a_table_that_no_row_refers_to_is_dropped(connect, rows, autocommit):
    fill(connect(foreign_keys=False)).executescript(f"DELETE FROM review; {rows}")
    connection = connect(autocommit=autocommit)
    connection.execute("DROP TABLE product")
    assert connection.in_transaction != autocommit
    connection.execute("PRAGMA foreign_keys = OFF")  # which works after DDL
    assert connection.execute("PRAGMA foreign_keys").fetchall() == [(0,)]


def test_a_refused_drop_keeps_no_lock(connection):
    with pytest.raises(IntegrityError):
        fill(connection).execute("DROP TABLE product")
    assert not connection.in_transaction


@pytest.mark.parametrize("action", ["CASCADE", "RESTRICT"])
def test_a_tree_is_dropped_but_not_pruned_by_replace(connection, action):
    connection.executescript(f"""
        CREATE TABLE node (id INTEGER PRIMARY KEY, up REFERENCES node ON DELETE {action});
        INSERT INTO node VALUES (1, NULL), (2, 1), (3, 2);
    """)
    connection.execute("REPLACE INTO node VALUES (3, 1)")
    with pytest.raises(IntegrityError):
        connection.execute("REPLACE INTO node VALUES (1, NULL)")
    connection.execute("DROP TABLE node")
    assert connection.execute("PRAGMA foreign_keys").fetchall() == [(1,)]


def test_keys_of_several_columns_and_names_with_quotes(connection):
    connection.executescript('''
        CREATE TABLE "it's ""é""" (a, b COLLATE NOCASE, PRIMARY KEY (b, a));
        CREATE TABLE old (x, y, FOREIGN KEY (x, y) REFERENCES 'it''s "é"' ON DELETE CASCADE);
        INSERT INTO [it's "é"] VALUES (1, 'a'), (2, 'a');
        INSERT INTO old VALUES ('A', 1);
    ''')
    connection.execute("""REPLACE INTO [it's "é"] VALUES (2, 'a')""")
    for sql in """REPLACE INTO [it's "é"] VALUES (1, 'a')""", """DROP TABLE [it's "é"]""":
        with pytest.raises(IntegrityError, match="rows of old refer"):
            connection.execute(sql)


def test_a_name_means_the_table_that_sqlite_takes(connection):
    fill(connection).executescript("""
        ATTACH '' AS other; CREATE TABLE other.a (id INTEGER PRIMARY KEY);
        CREATE TABLE other.b (a REFERENCES a ON DELETE CASCADE);
        INSERT INTO a VALUES (1); INSERT INTO b VALUES (1);
        CREATE TEMP TABLE product (id INTEGER PRIMARY KEY, name);
    """)
    connection.execute(REPLACE)
    connection.execute("DROP TABLE product")
    for sql in REPLACE, "DROP TABLE product", "REPLACE INTO a VALUES (1)", "DROP TABLE other.a":
        with pytest.raises(IntegrityError, match="refer to it"):
            connection.execute(sql)


def test_a_key_that_is_added_later_counts(connect):
    connection = connect()
    connection.executescript("CREATE TABLE product (id INTEGER PRIMARY KEY, name)")
    child = "CREATE TABLE review (p REFERENCES product ON DELETE CASCADE)"
    for adder in connection, connect():
        connection.execute(REPLACE)
        connection.execute(REPLACE)
        if adder is not connection:
            connection.commit()
        adder.execute(child)
        adder.execute("INSERT INTO review VALUES (1)")
        if adder is not connection:
            adder.commit()
        with pytest.raises(IntegrityError):
            connection.execute(REPLACE)
        connection.rollback()


def test_a_child_that_a_savepoint_brings_back_counts(connection):
    fill(connection)
    for sql in "SAVEPOINT s", "DROP TABLE review", REPLACE, "ROLLBACK TO s", "RELEASE s":
        connection.execute(sql)
    with pytest.raises(IntegrityError):
        connection.execute("DROP TABLE product")


@pytest.mark.parametrize("sql", [REPLACE, "DROP TABLE product"])
@pytest.mark.parametrize("first", ["SELECT 1", "BEGIN"])
def test_a_child_that_is_committed_during_the_wait_counts(single, database, sql, first, requests):
    with (
        closing(dqlite_dbapi.connect(single.addresses, database)) as writer,
        closing(dqlite_dbapi.connect(single.addresses, database, autocommit=True)) as loader,
        ThreadPoolExecutor(1) as thread,
    ):
        fill(writer).executescript("DELETE FROM review")
        writer.execute("INSERT INTO review VALUES (1)")
        loader.execute(first)
        result = thread.submit(loader.execute, sql)
        while not (result.done() or b"BEGIN immediate" in requests[-1]):
            with suppress(TimeoutError):
                result.exception(0.01)
        writer.commit()
        assert isinstance(result.exception(), IntegrityError)
        assert reviews(writer) == [(1,)]


def test_the_check_keeps_keys_deferred(connection):
    fill(connection).execute("PRAGMA defer_foreign_keys = ON")
    connection.execute("REPLACE INTO review VALUES (7)")
    connection.execute("INSERT INTO product VALUES (7, '')")
    connection.commit()


def test_an_adapter_that_fails_leaves_no_trigger(connect):
    class Broken:
        def __conform__(self, _):
            raise ZeroDivisionError

    connection = fill(connect(autocommit=True))
    with pytest.raises(ZeroDivisionError):
        connection.execute("REPLACE INTO product VALUES (2, ?)", (Broken(),))
    assert not connection.in_transaction
    connection.execute("DELETE FROM product")


@pytest.mark.parametrize("by_pragma", [False, True])
def test_a_program_that_switches_keys_on_keeps_the_meaning_of_replace(connect, by_pragma):
    connection = fill(connect(foreign_keys=None if by_pragma else True))
    if by_pragma:
        connection.execute("PRAGMA foreign_keys = ON")
    with pytest.raises(IntegrityError):
        connection.execute("DROP TABLE product")
    connection.execute(REPLACE)
    assert reviews(connection) == []


@pytest.mark.parametrize("sql", [REPLACE, "DROP TABLE product"])
def test_the_sqlite_scheme_is_like_a_file(driver_connect, single, database, sql):
    url = f"sqlite+dqlite://{single.addresses[0]}/{database}?foreign_keys=true"
    with closing(driver_connect(url)) as connection:
        fill(connection).execute(sql)
        assert reviews(connection) == []


def test_requests_are_added_only_for_what_may_remove_rows(connection, requests):
    fill(connection).executescript("CREATE TABLE cache (k PRIMARY KEY, replaced_by)")

    def count(*statements):
        requests.clear()
        for sql in statements:
            connection.execute(sql)
        sent = len(requests)
        connection.commit()
        return sent

    assert count("INSERT INTO cache VALUES (replace('a', 'a', 'b'), 1)") == 1
    assert count("UPDATE product SET name = 'REPLACE INTO'") == 1
    assert count("REPLACE INTO cache VALUES (1, 1)") == 4
    assert count("REPLACE INTO cache VALUES (1, 1)") == 1
    assert count(*["REPLACE INTO cache VALUES (1, 1)"] * 20) == 20


def test_replace_leaves_a_transaction_concurrent(connect):
    first, second = (connect(begin="concurrent", busy_timeout=2) for _ in range(2))
    fill(first).executescript("CREATE TABLE cache (k INTEGER PRIMARY KEY)")
    for key in 1, 2:
        first.execute("REPLACE INTO cache VALUES (?)", (key,))
        second.execute("REPLACE INTO cache VALUES (?)", (key + 10,))
    first.commit()
    second.commit()


def test_a_checked_replace_leaves_later_transactions_concurrent(connect):
    first, second = (connect(begin="concurrent", busy_timeout=2) for _ in range(2))
    fill(first).execute("REPLACE INTO product VALUES (2, 'new')")
    first.commit()
    first.execute("INSERT INTO product VALUES (3, '')")
    second.execute("INSERT INTO product VALUES (4, '')")
    second.commit()
    first.commit()


def run_behind(writer, requests, call):
    """Run `call` in a thread, and commit `writer` when it has stopped sending; return its error."""
    with ThreadPoolExecutor(1) as thread:
        result = thread.submit(call)
        seen = -1
        while not result.done() and seen != len(requests):
            seen = len(requests)
            with suppress(TimeoutError):
                result.exception(0.1)
        writer.commit()
        return result.exception()


@pytest.fixture
def pair(single, database):
    """Open a blocking writer, and a second connection that another thread may use."""
    with ExitStack() as stack:

        def open_two(**options):
            return [
                stack.enter_context(closing(dqlite_dbapi.connect(single.addresses, database, **kw)))
                for kw in ({}, options)
            ]

        yield open_two


@pytest.mark.parametrize(
    "last",
    ["REPLACE INTO product SELECT 2, 'new'", "REPLACE INTO cache SELECT 1", "DROP TABLE cache"],
)
@pytest.mark.parametrize(
    "steps",
    [
        ["BEGIN", "SELECT 1"],
        ["BEGIN", "PRAGMA defer_foreign_keys = ON"],
        ["BEGIN /*concurrent*/ DEFERRED"],
        ["CREATE TEMP TABLE stage (k)", "COMMIT", "BEGIN"],
    ],
    ids=" ".join,
)
def test_an_innocent_statement_waits_for_another_writer(pair, requests, steps, last):
    writer, job = pair()
    fill(writer).executescript("CREATE TABLE cache (k INTEGER PRIMARY KEY)")
    for sql in steps:
        job.execute(sql)
    writer.execute("INSERT INTO product VALUES (9, '')")
    assert run_behind(writer, requests, lambda: job.execute(last)) is None
    job.commit()


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("options", [{}, {"autocommit": True}, {"begin": "concurrent"}], ids=str)
def test_a_key_that_is_added_during_the_wait_counts(pair, requests, way, options):
    writer, job = pair(**options)
    writer.executescript("""
        CREATE TABLE product (id INTEGER PRIMARY KEY, name); CREATE TABLE review (old);
    """)
    WAYS[way](job, REPLACE)
    job.commit()
    writer.execute("ALTER TABLE review ADD product REFERENCES product ON DELETE CASCADE")
    writer.execute("INSERT INTO review VALUES (0, 1)")

    error = run_behind(writer, requests, lambda: WAYS[way](job, REPLACE))
    assert isinstance(error, IntegrityError)
    job.commit()
    assert reviews(writer) == [(0, 1)]


def test_an_adapter_runs_once_if_the_schema_has_changed(connect):
    class Once:
        def __init__(self):
            self.values = ["first"]

        def __conform__(self, _):
            return self.values.pop()

    connection = connect(autocommit=True)
    connection.execute("CREATE TABLE cache (k PRIMARY KEY)")
    for number in range(2):
        connection.execute("REPLACE INTO cache VALUES (?)", (Once(),))
        connect(autocommit=True).execute(f"CREATE TABLE t{number} (a)")
    assert connection.execute_batch([("REPLACE INTO cache VALUES (?)", (Once(),))]) == [(1, 3)]


@pytest.mark.parametrize("autocommit", [False, True])
def test_a_known_table_gives_the_usual_results_and_errors(connect, autocommit):
    connection = connect(autocommit=autocommit)
    connection.executescript("CREATE TABLE cache (k INTEGER PRIMARY KEY CHECK (k < 9), v)")
    sql = "REPLACE INTO cache VALUES (?, ?)"
    for key in 1, 2, 1:
        cursor = connection.execute(sql, (key, None))
        assert (cursor.rowcount, cursor.lastrowid) == (1, key)
        connection.commit()
    connection.execute("REPLACE INTO cache VALUES (3, changes())")
    connection.commit()
    assert connection.execute("SELECT v FROM cache WHERE k = 3").fetchall() == [(1,)]
    assert connection.total_changes == 4

    with pytest.raises(dqlite_dbapi.DataError, match="parameter 2 "):
        connection.execute(sql, (1, 2**70))
    with pytest.raises(IntegrityError, match="CHECK") as raised:
        connection.execute_batch([(sql, (1, 1)), (sql, (9, 1))])
    assert raised.value.hint == "statement 2 of the batch"
    with pytest.raises(IntegrityError, match="CHECK"):
        connection.execute(sql, (9, 1))


@pytest.mark.parametrize(
    ("sql", "values"),
    [
        ("REPLACE INTO product (nope) VALUES (1)", ()),
        ("REPLACE INTO product VALUES (2, ?)", (2**70,)),
    ],
)
def test_a_replace_that_cannot_run_keeps_no_lock(connect, sql, values):
    connection = fill(connect())
    with pytest.raises(dqlite_dbapi.DatabaseError):
        connection.execute(sql, values)
    connect(autocommit=True, busy_timeout=0).execute("DELETE FROM review")


@pytest.mark.parametrize("is_script", [False, True])
def test_rows_before_a_broken_deferred_key_are_committed(connect, is_script):
    connection = fill(connect(autocommit=True))
    connection.execute(
        "ALTER TABLE product ADD up REFERENCES product DEFERRABLE INITIALLY DEFERRED"
    )
    before = connection.total_changes
    sql, rows = "REPLACE INTO product VALUES (%s, '', %s)", [(3, 1), (4, 1), (5, 99), (6, 1)]
    script = partial(connection.executescript, ";".join(sql % row for row in rows))
    many = partial(connection.executemany, sql % ("?", "?"), rows)
    with pytest.raises(IntegrityError, match="FOREIGN KEY constraint failed"):
        (script if is_script else many)()
    assert connection.execute("SELECT id FROM product WHERE id > 2").fetchall() == [(3,), (4,)]
    assert connection.total_changes == before + 2


@pytest.mark.slow
@pytest.mark.parametrize("autocommit", [False, True])
@pytest.mark.parametrize("sql", ["REPLACE INTO product VALUES (2, 'new')", "DROP TABLE review"])
def test_each_added_request_is_retried_in_a_new_session(connect, monkeypatch, sql, autocommit):
    connection = fill(connect(autocommit=autocommit))
    connection.execute("ANALYZE")  # after which it knows nothing of the schema
    connection.commit()
    begin = Session._begin
    seen = set()

    def fail_once(session, message):
        if message not in seen and not any(word in message for word in (b"COMMIT", b"ROLLBACK")):
            seen.add(message)
            raise dqlite_dbapi.NotLeader("the member is not the leader")
        begin(session, message)

    with monkeypatch.context() as patch:
        patch.setattr(Session, "_begin", fail_once)
        connection.execute(sql)
    connection.commit()
    assert len(seen) >= 4


@pytest.mark.slow
def test_a_replace_is_refused_exactly_if_it_changes_children_in_sqlite(connection):
    schema = """
        CREATE TABLE p (id INTEGER PRIMARY KEY, u UNIQUE ON CONFLICT REPLACE);
        CREATE TABLE c (id REFERENCES p ON DELETE CASCADE, u REFERENCES p (u) ON DELETE SET NULL);
    """
    steps = [
        *("REPLACE INTO p VALUES (?, ?)", "INSERT INTO p VALUES (?, ?)"),
        *("UPDATE OR REPLACE p SET id = ? WHERE id = ?", "UPDATE p SET u = ? WHERE id = ?"),
        *("INSERT INTO c VALUES (?, ?)", "DELETE FROM p WHERE id = ? AND u > ?"),
    ]
    chance = random.Random(0)
    connection.executescript(schema)
    with closing(sqlite3.connect(":memory:")) as file:
        file.executescript(f"PRAGMA foreign_keys = ON; {schema}")
        for sql in chance.choices(steps, k=400):
            values = chance.randrange(6), chance.randrange(6)
            before = file.execute("SELECT * FROM c").fetchall()
            for each in file, connection:
                with suppress(sqlite3.IntegrityError):
                    each.execute(sql, values)

            is_asked_for = sql.startswith(("INSERT INTO c", "DELETE"))
            if not is_asked_for and file.execute("SELECT * FROM c").fetchall() != before:
                file.rollback()
            file.commit()
            for query in "SELECT * FROM p", "SELECT * FROM c":
                assert connection.execute(query).fetchall() == file.execute(query).fetchall()
