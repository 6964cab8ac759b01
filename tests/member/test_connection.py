"""What a member sets for each connection, against libdqlite's faults with large transactions."""

from __future__ import annotations

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.sanitizer]

FILL = (
    "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c WHERE n < 3000) "
    "INSERT INTO t (a) SELECT randomblob(5000) FROM c"
)


def test_large_transaction_commits_intact_after_rollback_to_a_savepoint(raw):
    raw.query("PRAGMA cache_spill = ON")
    for sql in ("BEGIN", FILL, "SAVEPOINT s", FILL, "ROLLBACK TO s", "COMMIT"):
        raw.execute(sql)
    assert raw.query("SELECT count(*) FROM t") == [(3001,)]
    assert raw.query("PRAGMA integrity_check") == [("ok",)]
