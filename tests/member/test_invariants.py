"""A broken invariant ends the member before the commit reaches its log.

An extension breaks them: it finds the store behind the file of its connection.
"""

from __future__ import annotations

import pytest

from dqlite_dbapi.errors import ConnectionLost
from dqlite_node import LocalCluster
from tests.support.raw import RawClient, Refused
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

DAMAGE = """
#include "replication/replication.h"
#include "store/inside.h"
static void damage(sqlite3_context *context, int count, sqlite3_value **values)
{
    struct file *f;
    sqlite3_file_control(sqlite3_context_db_handle(context), "main", SQLITE_FCNTL_FILE_POINTER, &f);
    struct store *s = f->view.store;
    switch (sqlite3_value_int(values[0])) { %s }
}
"""
ADD = 'return sqlite3_create_function(db, "damage", 1, SQLITE_UTF8, 0, damage, 0, 0);'
BREAKS = {
    "store 3": "s->draft->size += 5",
    "store 4": "s->draft->older = NULL",
    "store 5": "s->last_counter += 8; s->newest->counter = s->last_counter + 1",
    "commits 2": "f->connection->commit->answer.owed = s->last_serial + 1",
}


@pytest.fixture(scope="module")
def member(build_extension):
    cases = " ".join(
        f"case {number}: {each}; break;" for number, each in enumerate(BREAKS.values())
    )
    with LocalCluster(1, extensions=[build_extension(ADD, DAMAGE % cases)]) as cluster:
        yield cluster.members[0]


def commit_damage(raw, invariant):
    number = list(BREAKS).index(invariant)
    raw.execute("INSERT INTO t VALUES (damage(?))", number)  # its answer has no commit to wait for
    raw.execute("COMMIT")


@pytest.mark.crashes
@pytest.mark.parametrize("invariant", BREAKS)
def test_broken_invariant_crashes_the_member_before_the_commit_is_stored(
    member, database, invariant
):
    with RawClient(member.address, database) as raw:
        raw.execute("CREATE TABLE t AS SELECT 'kept' AS a")
        raw.execute("BEGIN")
        with pytest.raises((ConnectionLost, ConnectionError, Refused)):
            commit_damage(raw, invariant)
    wait_until(lambda: member.crash is not None)
    assert f"invariant is broken in database {database}: {invariant}," in str(member.crash)
    member.start()
    with RawClient(member.address, database) as raw:
        assert raw.query("SELECT a FROM t") == [("kept",)]
