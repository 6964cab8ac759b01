"""Makes random calls, and compares errors, rows and `in_transaction` with a `sqlite3` file."""

import math
import random
import sqlite3
from contextlib import closing

import dqlite_dbapi
from dqlite_dbapi import aio
from tests.faults.transactions.both_drivers import done
from tests.faults.transactions.statements import (
    BEGINS,
    FAILS,
    INSERT,
    ROLLS_BACK,
    SCHEMA,
    SQL,
    ids,
    stored,
)

CALLS = 40
CONTROL = (
    *("BEGIN", "begin immediate transaction", "END", "/* c */ COMMIT;", "ROLLBACK TRANSACTION"),
    *("SAVEPOINT a", 'SAVEPOINT "A"', "SAVEPOINT b", "RELEASE a", "RELEASE SAVEPOINT [b]"),
    *("ROLLBACK TO a", "ROLLBACK TRANSACTION TO SAVEPOINT 'b'", "EXPLAIN COMMIT"),
    *(SQL["ddl"], "INSERT INTO child VALUES (9)", "DELETE FROM child"),
)
#: For each value of `autocommit`, the statements before which the driver begins a transaction.
BEGINS_BEFORE = {
    True: (),
    -1: ("INSERT", "DELETE"),
    False: ("INSERT", "DELETE", "SAVEPOINT", "CREATE"),
}
REFUSAL = "so the whole transaction was rolled back"


def _random_call(rng, limits):
    a, b, c = next(ids), next(ids), next(ids)
    one, two = (f"INSERT INTO t (id) VALUES ({each});" for each in (a, b))
    bad = rng.choice([SQL["duplicate"], SQL["or rollback"], "SELECT 1"])
    calls = [
        *[("execute", one)] * 4,
        *[("execute", rng.choice(CONTROL))] * 6,
        *[("execute", rng.choice([*FAILS.values(), *ROLLS_BACK.values(), SQL["long"]]))] * 3,
        ("commit",),
        ("rollback",),
        ("execute", f"{INSERT} RETURNING id", {"id": a}),
        ("execute", INSERT, {"id": object}),
        ("execute", "INSERT INTO t VALUES (?, length(?))", (a, bytes(rng.choice([1, 1_100_000])))),
        ("executemany", INSERT, [{"id": a}, {"id": b}, {"id": rng.choice([c, object])}]),
        ("executescript", rng.choice([f"{one}{bad};{two}", f"BEGIN;{one}{bad};{two}COMMIT"])),
        ("execute", SQL[rng.choice([*limits, "read", "read"])]),
    ]
    return rng.choice(calls)


async def _error_of(db, method, *arguments):
    try:
        cursor = await done(getattr(db, method)(*arguments))
        if cursor is not None and cursor.description:
            await done(cursor.fetchall())
    except sqlite3.Error as error:
        return error
    return None


class _Comparison:
    def __init__(self, member, db, lite, lite_watcher):
        self._member = member
        self._db = db
        self._lite = lite
        self._lite_watcher = lite_watcher
        self._has_lost_work = False  # to a limit, since the last commit() or rollback()

    async def call(self, method, *arguments):
        """Make a call on both sides, and assert that they agree."""
        db, lite = self._db, self._lite
        sql = arguments[0] if method in ("execute", "executemany") else ""
        error = await _error_of(db, method, *arguments)

        is_read = sql.startswith(("SELECT", "EXPLAIN")) and db.in_transaction
        if not lite.in_transaction and (is_read or sql.startswith(BEGINS_BEFORE[db.autocommit])):
            lite.execute("BEGIN")

        if sql in [SQL[name] for name in self._member.limits]:
            assert error is not None
            await self._follow_limit(sql)
        else:
            expected = await _error_of(lite, method, *arguments)
            # After a bad parameter, some versions of sqlite3 repeat the message before it.
            goes_back = sql in CONTROL and "no such savepoint" in str(expected)
            if goes_back and self._has_lost_work and "no such savepoint" not in str(error):
                assert REFUSAL in str(error) or (error is None and sql.startswith("ROLLBACK"))
                await self._roll_back()
            else:
                assert REFUSAL not in str(error)
                assert bool(error) == bool(expected) or "no transaction is active" in str(expected)

        self._has_lost_work &= bool(arguments)
        if not db.in_transaction and stored(lite) == stored(self._lite_watcher):
            lite.rollback()  # the driver ends a transaction that has written nothing
        assert db.in_transaction == lite.in_transaction
        assert stored(self._member.watcher) == stored(self._lite_watcher)

    async def _follow_limit(self, sql):
        """A file has no such limits. The transaction may end, if the driver says that it has."""
        if not self._db.in_transaction:
            self._has_lost_work = True
            self._lite.rollback()
        elif await _error_of(self._db, "execute", "PRAGMA cache_size"):
            assert sql == SQL["late memory"]
            await self._roll_back()

    async def _roll_back(self):
        assert self._db.in_transaction
        await done(self._db.rollback())
        self._lite.rollback()


async def compare_with_sqlite3(member, seed, path):
    """Make the calls of one seed, and print each; `path` is for a new file."""
    rng = random.Random(seed)
    options = {"autocommit": rng.choice([True, False, False, -1]), "begin": rng.choice(BEGINS)}
    driver = rng.choice([dqlite_dbapi, aio])
    print(driver.__name__, options)
    member.watcher.execute("DELETE FROM t")

    with (
        closing(sqlite3.connect(path, isolation_level=None)) as lite,
        closing(sqlite3.connect(path)) as lite_watcher,
    ):
        lite.create_function("root", 1, math.sqrt)
        lite.executescript("PRAGMA synchronous = 0; PRAGMA journal_mode = wal")
        lite.executescript(f"PRAGMA foreign_keys = 1; {SCHEMA}")

        db = await done(driver.connect(member.url, **options, **member.login))
        try:
            comparison = _Comparison(member, db, lite, lite_watcher)
            for _ in range(CALLS):
                call = _random_call(rng, member.limits)
                print(call[:2])
                await comparison.call(*call)
        finally:
            await done(db.close())
