"""The leader loses its office in a COMMIT with which its log reaches 4 MB, on real members."""

from __future__ import annotations

from contextlib import closing

import pytest

from dqlite_dbapi import CommitUnknown, connect, run_transaction
from tests.faults.replicas import replicas_agree

pytestmark = pytest.mark.slow

FILL = "INSERT INTO {} SELECT value, randomblob(1000) FROM json_each(?)"
NUMBERS = (str(list(range(6000))),)


def fill(addresses, database, writer):
    """6 MB in the database's file, and 6 MB in its log, which a reader keeps from being emptied."""
    for table in "tu":
        writer.execute(f"CREATE TABLE {table} (id INTEGER PRIMARY KEY, b)")
    writer.execute(FILL.format("t"), NUMBERS)
    writer.commit()
    with closing(connect(addresses, database, autocommit=True)) as reader:
        reader.execute("BEGIN")
        reader.execute("SELECT count(*) FROM t").fetchall()
        writer.execute(FILL.format("u"), NUMBERS)
        writer.commit()


@pytest.mark.parametrize("rows", [21, 6000], ids=["small", "large"])
def test_old_leader_discards_a_commit_that_the_cluster_lost(patient_cluster, database, rows):
    cluster = patient_cluster
    cluster.heal(60)
    with closing(connect(cluster.addresses, database, failover="raise")) as writer:
        fill(cluster.addresses, database, writer)
        leader = cluster.leader_index()
        others = [number for number in range(3) if number != leader]
        writer.execute("UPDATE t SET b = zeroblob(1000) WHERE id <= ?", (rows,))
        for number in others:
            cluster.kill(number)
        with pytest.raises(CommitUnknown):
            writer.commit()
    cluster.pause(leader)
    for number in others:
        cluster.members[number].start()
    rest = [cluster.addresses[number] for number in others]
    with closing(connect(rest, database, connect_timeout=60)) as writer:
        changed = "SELECT count(*) FROM t WHERE b = zeroblob(1000)"
        assert writer.execute(changed).fetchone() == (0,)
        run_transaction(writer, lambda t: t.execute("INSERT INTO t (b) VALUES (2)"))
    cluster.resume(leader)
    assert replicas_agree(cluster.addresses, database)
