"""Transactions that SQLite writes out before their end, beside plain SQLite and with a standby.

A rollback does not restore pages that were free, and SQLite leaves some new pages unwritten. The
files of both members must be equal all the same.
"""

from __future__ import annotations

import pytest

from tests.fuzz.store import game

pytestmark = [pytest.mark.slow, pytest.mark.sanitizer]

FILL = (
    "INSERT INTO t (k, b)"
    " WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 600)"
    " SELECT i, replace(hex(zeroblob(1500)), '00', char({0}, 48 + i % 64, 48 + i / 64, {0})) FROM n"
)
FIRST, SECOND = FILL.format(65), FILL.format(66)  # 3.6 MB each; SQLite keeps 2 MB
SMALL = "INSERT INTO t VALUES (100000, 0, 'small')"
SCRIPTS = {
    "rollback over free pages": [FIRST, "DELETE FROM t", "BEGIN", SECOND, "ROLLBACK", SMALL],
    "savepoint over free pages": [
        *(FIRST, "DELETE FROM t", "BEGIN", SMALL),
        *("SAVEPOINT s", SECOND, "ROLLBACK TO s", "COMMIT"),
    ],
    "only a savepoint": ["BEGIN", "SAVEPOINT s", FIRST, "ROLLBACK TO s", "COMMIT", SMALL],
    "a statement fails late": [
        *(FIRST, "BEGIN", SMALL),
        *("UPDATE t SET b = lower(b), k = nullif(k, 590)", "COMMIT"),
    ],
    "new pages are free at once": ["BEGIN", FIRST, "DELETE FROM t", "COMMIT", SMALL],
    "shrink and grow again": [
        *(FIRST, "DELETE FROM t WHERE a > 9", "VACUUM"),
        *("BEGIN", SECOND, "DELETE FROM t WHERE a > 20", "COMMIT"),
    ],
    "temporary files": [
        *(FIRST, "BEGIN", "CREATE TEMP TABLE u AS SELECT * FROM t ORDER BY b DESC"),
        *("SAVEPOINT s", "DELETE FROM u", "ROLLBACK TO s", "DELETE FROM t"),
        *("INSERT INTO t (k, b) SELECT k, b FROM u ORDER BY rowid", "COMMIT"),
    ],
}


@pytest.fixture(scope="module")
def playing():
    """Each script has a database; at the end their copies and files are compared."""
    with game(seed=0, databases=list(SCRIPTS)) as begun:
        yield begun


@pytest.mark.parametrize("name", SCRIPTS)
def test_transactions_that_spill_pages_give_the_same_data_as_plain_sqlite(playing, name):
    writer, other = playing.writers[name]
    for sql in SCRIPTS[name]:
        writer.run(sql)
        other.run("SELECT count(*), total(length(b)) FROM t")
    writer.look()
    other.run("PRAGMA integrity_check")
