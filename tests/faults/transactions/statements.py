"""The database of the checker, and statements that fail in each way."""

import itertools

MEMBER_OPTIONS = {
    "statement_memory": 16 << 20,
    "max_transaction_size": 4 << 20,
    "functions": ["root/1=math:sqrt"],
}
SCHEMA = """
CREATE TABLE t (id, pad);
CREATE TABLE noise (a);
CREATE TABLE u (id INTEGER PRIMARY KEY);
INSERT INTO u VALUES (1);
CREATE TABLE child (u REFERENCES u DEFERRABLE INITIALLY DEFERRED);
CREATE TRIGGER no BEFORE INSERT ON u WHEN new.id < 0 BEGIN SELECT RAISE(ROLLBACK, 'no'); END;
CREATE TABLE n (i INTEGER PRIMARY KEY);
WITH RECURSIVE c (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 1500)
INSERT INTO n SELECT i FROM c;
"""
BEGINS = ("deferred", "deferred", "immediate", "exclusive", "concurrent")
INSERT = "INSERT INTO t (id) VALUES (:id)"

_ENDLESS = "(SELECT count(*) FROM n a, n b, n c WHERE a.i + b.i + c.i > n.i)"
_HUGE = "length(randomblob(30000000 + i))"
_LATE = "SELECT i, zeroblob(200), CASE WHEN i = 1400 THEN {} END FROM n"

SUCCEEDS = {
    "read": "SELECT count(*) FROM t",
    "long": "SELECT i, zeroblob(200) FROM n",
    "ddl": "CREATE TABLE IF NOT EXISTS t (id)",
}
FAILS = {
    "duplicate": "INSERT INTO u VALUES (1)",
    "no table": "INSERT INTO missing VALUES (1)",
    "function": "INSERT INTO noise VALUES (root(-1))",
    "late function": _LATE.format("root(-i)"),
}
ROLLS_BACK = {
    "or rollback": "INSERT OR ROLLBACK INTO u VALUES (1)",
    "raise": "INSERT INTO u VALUES (-1) RETURNING id",
}
SIZE_LIMITS = {
    "too large": "INSERT INTO noise SELECT zeroblob(9000) FROM n",
    "memory": f"SELECT {_HUGE} FROM n",
    "late memory": _LATE.format(_HUGE),
}
#: These need a short `statement_timeout`, which on a busy machine also ends other statements.
TIME_LIMITS = {
    "slow write": f"INSERT INTO noise SELECT {_ENDLESS} FROM n",
    "late slow": _LATE.format(_ENDLESS),
}
SQL = {**SUCCEEDS, **FAILS, **ROLLS_BACK, **SIZE_LIMITS, **TIME_LIMITS}

ids = itertools.count(1)


def stored(connection):
    """Return the ids that a blocking connection sees."""
    return sorted(row[0] for row in connection.execute("SELECT id FROM t").fetchall())
