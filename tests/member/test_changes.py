"""The versions of tables, and WAIT requests, on raw connections."""

from __future__ import annotations

import random
from collections import Counter
from contextlib import suppress

import pytest

from dqlite_dbapi import ConnectionLost
from dqlite_dbapi.wire.constants import Request
from dqlite_dbapi.wire.requests import encode_wait, frame
from dqlite_dbapi.wire.responses import decode_table_version
from tests.support.parking import ADD, BEGIN, COUNT
from tests.support.raw import FOREVER, Refused

SCHEMA = """
    CREATE TABLE parent (id INTEGER PRIMARY KEY, v UNIQUE);
    CREATE TABLE child (id INTEGER PRIMARY KEY,
        v REFERENCES parent ON DELETE CASCADE ON UPDATE CASCADE);
    CREATE TABLE grandchild (id INTEGER PRIMARY KEY, v REFERENCES child ON DELETE SET NULL);
    CREATE TABLE keyed (id PRIMARY KEY ON CONFLICT REPLACE, v UNIQUE ON CONFLICT IGNORE)
        WITHOUT ROWID;
    CREATE TABLE Audit (id, v);
    CREATE VIRTUAL TABLE words USING fts5(id, v);
    CREATE VIRTUAL TABLE boxes USING rtree(id, low, v);
    CREATE VIEW front AS SELECT * FROM keyed;
    CREATE TRIGGER behind INSTEAD OF INSERT ON front
        BEGIN INSERT INTO keyed VALUES (new.id, new.v); END
"""
TABLES = ("parent", "child", "grandchild", "keyed", "audit", "words", "boxes")
WRITES = (
    "INSERT OR {conflict} INTO {table} (id, v) VALUES (?1, ?2), (?2, ?2)",
    "INSERT INTO {table} (id, v) VALUES (?1, ?2)",
    "INSERT INTO {table} (id, v) VALUES (?1, ?2) ON CONFLICT DO UPDATE SET v = ?2 RETURNING id",
    "REPLACE INTO {table} (id, v) VALUES (?1, ?2)",
    "INSERT INTO front VALUES (?1, ?2)",
    "UPDATE OR {conflict} {table} SET id = ?2 WHERE id >= ?1",
    "DELETE FROM {table} WHERE id = ?1 OR v = ?2",
)
OTHERS = (
    *("BEGIN", BEGIN, "SAVEPOINT a", "ROLLBACK TO a", "RELEASE a", "ROLLBACK", *["COMMIT"] * 6),
    "DELETE FROM {table}",
    "INSERT INTO {table} SELECT * FROM keyed",
    "PRAGMA foreign_keys = {flag}",
    "PRAGMA recursive_triggers = {flag}",
    "DROP TRIGGER on_{table}",
    "CREATE {temp} TRIGGER on_{table} {event} ON {table} BEGIN"
    " INSERT INTO {other} (id, v) VALUES ({flag} + 2, 1);"
    " SELECT RAISE(IGNORE) WHERE {flag}; END",
)


def send_wait(client, after, *tables):
    client.socket.sendall(encode_wait(after, FOREVER, tables))


def answer(client):
    return decode_table_version(client.read().body).version


def version(client, *tables):
    send_wait(client, 0, *tables)
    return answer(client)


def run_random_statement(client, chance):
    sql = chance.choice(WRITES if chance.random() < 0.7 else OTHERS).format(
        table=chance.choice(TABLES),
        other=chance.choice(TABLES),
        conflict=chance.choice(("FAIL", "IGNORE", "REPLACE")),
        event=chance.choice(("BEFORE INSERT", "AFTER INSERT", "AFTER UPDATE", "BEFORE DELETE")),
        temp=chance.choice(("", "", "", "TEMP")),
        flag=chance.randrange(2),
    )
    values = [chance.randrange(6) for _ in range(4 * ("?" in sql))]
    with suppress(Refused):
        if values and chance.random() < 0.2:
            client.execute_many(2, sql, *values)
        else:
            (client.query if "RETURNING" in sql else client.execute)(sql, *values[:2])
    return sql


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.release) for seed in range(2, 40))]
)
def test_table_version_changes_whenever_its_rows_change(writers, seed):
    chance, observer, counts = random.Random(seed), writers.plain, Counter()
    observer.execute(SCHEMA)
    clients = [writers.open(patience=5) for _ in range(2)]

    def look():
        return {t: (observer.query(f"SELECT * FROM {t}"), version(observer, t)) for t in TABLES}

    now = look()
    for step in range(600):
        if chance.random() < 0.2:
            clients.reverse()
        sql = run_random_statement(clients[0], chance)
        before, now = now, look()
        for table in TABLES:
            has_changed, has_woken = (now[table][i] != before[table][i] for i in range(2))
            assert has_woken or not has_changed, (step, sql, table)
            counts.update(changed=has_changed, woken=has_woken)
    assert 20 < counts["changed"] <= counts["woken"] < 1000


@pytest.mark.parametrize(
    "sql",
    [
        COUNT,
        "BEGIN; INSERT INTO t (v) VALUES (1)",
        f"BEGIN; INSERT INTO t (v) VALUES (1); ROLLBACK; {COUNT}",
        f"BEGIN; UPDATE t SET v = 1; {COUNT}; COMMIT",
    ],
)
def test_table_version_stays_the_same_if_no_change_to_the_table_is_committed(writers, sql):
    before = version(writers.plain, "t")
    writers.open().execute(sql)
    assert version(writers.plain, "t") == before


def test_kept_statement_bumps_the_version_of_a_table_that_a_new_trigger_writes(writers):
    client = writers.open()
    client.execute(COUNT)
    writers.plain.execute(
        "CREATE TRIGGER r AFTER UPDATE ON counter BEGIN INSERT INTO t (v) VALUES (new.n); END"
    )
    for _ in range(2):
        before = version(writers.plain, "t")
        client.execute(COUNT)
        assert version(writers.plain, "t") != before


@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
def test_parked_transaction_bumps_table_versions_only_when_it_commits(writers, end):
    before, client = version(writers.plain, "t"), writers.begin()
    client.execute(ADD, 1)
    writers.plain.execute(f"BEGIN; INSERT INTO other VALUES (0); {end}")
    client.execute(COUNT)
    assert version(writers.plain, "t") == before
    client.execute("COMMIT")
    assert version(writers.plain, "t") != before


def test_wait_request_wakes_only_for_changes_to_its_own_tables(writers):
    waiters = {tables: writers.open() for tables in [(), ("t",), ("T", "other"), ("counter",)]}
    before, gone = version(writers.plain), writers.open()
    for tables, client in (((), gone), *waiters.items()):
        send_wait(client, before, *tables)
    gone.close()
    writers.plain.execute(ADD, 1)
    last = waiters.pop(("counter",))
    assert {answer(client) for client in waiters.values()} == {version(writers.plain)} != {before}
    writers.plain.execute(COUNT)
    assert answer(last) == version(writers.plain)


@pytest.mark.parametrize(("body", "schema"), [(8, 0), (24, 0), (16, 1)])
def test_a_malformed_request_closes_the_connection(raw, body, schema):
    raw.socket.sendall(frame(Request.WAIT, b"x" * body, schema))
    with pytest.raises(ConnectionLost):
        raw.read()
