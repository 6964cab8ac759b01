"""Eight writers with `begin=concurrent` run seeded transactions, and do not retry."""

from __future__ import annotations

import random
import re
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext

import pytest

from dqlite_dbapi import BusySnapshot, Connection, connect

pytestmark = pytest.mark.slow

WRITERS, TRANSACTIONS, SHAPES, SHAPES_IN_CI = 8, 6, 200, 4
SCHEMA = """
    CREATE TABLE line (id INTEGER PRIMARY KEY, user, n); CREATE INDEX by_user ON line (user);
    CREATE TABLE event (id INTEGER PRIMARY KEY AUTOINCREMENT, user, at DEFAULT (julianday()));
    CREATE TABLE sale (id INTEGER PRIMARY KEY, user); CREATE TABLE audit (user);
    CREATE TABLE tag (name TEXT PRIMARY KEY, n);
    CREATE TABLE stock (id INTEGER PRIMARY KEY, n, at);
    INSERT INTO stock (id, n) SELECT value, 0 FROM json_each('[0, 1, 2, 3, 4, 5, 6, 7, 98, 99]');
    CREATE TRIGGER sold AFTER INSERT ON sale BEGIN
        INSERT INTO audit VALUES (new.user); UPDATE stock SET n = n - 1 WHERE id = 98;
    END
"""
ADD, MANY = "INSERT INTO line (user) VALUES (:u)", "INSERT INTO line (user, n) VALUES (:u, 0)"
STATEMENTS = (
    *[ADD] * 3,
    MANY,
    "INSERT INTO line (user) VALUES (:u), (:u) RETURNING id",
    "INSERT INTO event (user) VALUES (:u)",
    "INSERT INTO event (user) VALUES (:u) RETURNING id, at",
    "INSERT INTO event (user) SELECT :u",
    "INSERT INTO sale (user) VALUES (:u)",
    "INSERT INTO tag VALUES (hex(randomblob(16)), :u)",
    "INSERT INTO tag VALUES ('all', 1) ON CONFLICT DO UPDATE SET n = n + 1",
    "SELECT count(*) FROM line WHERE user = :u",
    "SELECT id FROM line WHERE user = :u",
    "SELECT max(at) FROM event WHERE user = :u",
    "SELECT count(*) FROM audit WHERE user = :u",
    "SELECT n FROM stock WHERE id = :u",
    "UPDATE line SET n = 1 WHERE user = :u",
    "UPDATE stock SET n = n + 1 WHERE id = :u",
    "UPDATE stock SET at = julianday() WHERE id = :u RETURNING at",
    "UPDATE stock SET n = n + 1 WHERE id = 99",
    "UPDATE stock SET n = n + 1 WHERE id = 99 RETURNING n",
    "DELETE FROM event WHERE user = :u",
)


def shuffled(shape: list[str], chance: random.Random) -> list[str]:
    """Shared rows keep their order: otherwise writers deadlock in any database with row locks."""
    is_shared = re.compile("INTO sale|'all'|id = 99").search
    shared = filter(is_shared, shape)
    return [next(shared) if is_shared(sql) else sql for sql in chance.sample(shape, len(shape))]


def run(db: Connection, statements: list[str], user: int, pauses: random.Random) -> None:
    for sql in statements:
        if sql == MANY:
            db.executemany(sql, [{"u": user}] * 3)
        else:
            db.execute(sql, {"u": user})
        time.sleep(pauses.choice((0, 0.001, 0.004)))


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(n, marks=pytest.mark.release if n >= SHAPES_IN_CI else ())
        for n in range(SHAPES)
    ],
)
def test_each_writer_of_random_transactions_conflicts_at_most_once(single, database, seed):
    url = f"dqlite://{single.addresses[0]}/{database}?begin=concurrent&busy_timeout=60"
    chance = random.Random(seed)
    shape = chance.choices(STATEMENTS, k=chance.randint(2, 8))
    orders = [shuffled(shape, chance) for _ in range(chance.choice((1, 1, 2, WRITERS)))]
    has_begin = chance.random() < 0.3

    def failures(user: int) -> list[str]:
        errors, pauses = [], random.Random(seed * WRITERS + user)
        with closing(connect(url)) as db:
            for _ in range(TRANSACTIONS):
                try:
                    with db, db.transaction() if has_begin else nullcontext():
                        run(db, orders[user % len(orders)], user, pauses)
                except BusySnapshot as error:
                    errors.append(str(error))
        return errors

    with closing(connect(url)) as db, ThreadPoolExecutor(WRITERS) as threads:
        db.executescript(SCHEMA)
        found = list(threads.map(failures, range(WRITERS)))
        assert max(map(len, found)) <= 1, f"{found} in {orders}"
        rows = sum(shape.count(sql) * n for sql, n in zip(STATEMENTS[2:5], (1, 3, 2), strict=True))
        commits = WRITERS * TRANSACTIONS - sum(map(len, found))
        assert db.execute("SELECT count(*) FROM line").fetchall() == [(rows * commits,)]
