"""Kills the leader in the middle of an executemany: the result is that of a loop, or is told."""

from __future__ import annotations

import os
import random
import re
import threading
from collections import Counter
from contextlib import closing

import pytest

from dqlite_dbapi import CommitUnknown, Error, connect
from dqlite_node import LocalCluster

TRIALS = int(os.environ.get("DQLITE_MANY_TRIALS", "25"))
ROWS = 100_000
PREPARE = f"""
    DROP TABLE IF EXISTS t;
    CREATE TABLE t (id INTEGER PRIMARY KEY, n);
    WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < {ROWS})
    INSERT INTO t SELECT i, 0 FROM c
"""


def check(found: list[int], error: Error | None, *, autocommit: bool) -> None:
    """Compare how often each row was updated with what the driver has said."""
    if error is None:
        assert set(found) == {1}
    elif not autocommit:
        assert len(set(found)) == 1
        assert isinstance(error, CommitUnknown) or found[0] == 0
    elif isinstance(error, CommitUnknown):
        first, last = map(int, re.findall(r"rows (\d+) to (\d+)", str(error))[0])
        assert set(found[: first - 1]) <= {1}
        assert len(set(found[first - 1 : last])) == 1
        assert set(found[last:]) <= {0}
    else:
        assert found == sorted(found, reverse=True)
        assert set(found) <= {0, 1}


@pytest.mark.parametrize("autocommit", [False, True], ids=["transaction", "autocommit"])
@pytest.mark.parametrize("failover", ["outcome", "raise"])
def test_executemany_reports_its_true_outcome_when_the_leader_is_killed(
    autocommit: bool, failover: str
) -> None:
    options = {"autocommit": autocommit, "failover": failover}
    outcomes: Counter[str] = Counter()
    rows = [(1, key) for key in range(1, ROWS + 1)]
    with LocalCluster(3) as cluster:
        for _ in range(TRIALS):
            with closing(connect(cluster.addresses, "many", **options)) as connection:
                connection.executescript(PREPARE)
                leader = cluster.addresses.index(connection.server.address)
                kill = threading.Timer(random.uniform(0, 0.4), cluster.kill, [leader])
                kill.start()
                problem: Error | None = None
                try:
                    connection.executemany("UPDATE t SET n = n + ? WHERE id = ?", rows)
                    connection.commit()
                except Error as error:
                    problem = error
                kill.join()
                connection.rollback()
                found = [n for (n,) in connection.execute("SELECT n FROM t ORDER BY id")]
                outcomes[type(problem).__name__] += 1
                check(found, problem, autocommit=autocommit)
                if failover == "outcome" and problem is not None:  # only a transaction is lost
                    assert not autocommit, problem
                    assert problem.is_retryable
            cluster.heal()
    print(f"\n{TRIALS} trials: {dict(outcomes)}")
