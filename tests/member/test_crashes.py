"""A statement that crashes one member is not sent to the next."""

from __future__ import annotations

import signal
from contextlib import closing

import pytest

import dqlite_dbapi
from dqlite_dbapi.errors import MEMBER_CRASHED
from dqlite_node import LocalCluster
from tests.support.raw import RawClient, Refused
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

FUNCTIONS = """
#include <stdlib.h>
static int descend(volatile char *above)
{
    volatile char here[256] = { *above };
    return descend(here) + here[1];
}
static void crash(sqlite3_context *context, int count, sqlite3_value **values)
{
    char top = 0;
    sqlite3_value_int(values[0]) ? abort() : sqlite3_result_int(context, descend(&top));
}
"""
ADD = 'return sqlite3_create_function(db, "crash", 1, SQLITE_UTF8, 0, crash, 0, 0);'


def read(db):
    db.execute("SELECT crash(0)")


def read_copy(db):
    db.execute("SELECT crash(1)", consistency="stale")


def write_once(db):
    dqlite_dbapi.run_transaction(db, lambda db: db.execute("INSERT INTO t VALUES (crash(1))"))


def write_alone(db):
    db.autocommit = True
    db.execute("INSERT INTO t VALUES (crash(1))")


@pytest.fixture(scope="module")
def extensions(build_extension):
    return [str(build_extension(ADD, FUNCTIONS))]


@pytest.mark.release
@pytest.mark.crashes
@pytest.mark.parametrize(
    ("uses", "has_tls"),
    [([read, read_copy, write_once, write_alone], False), ([read], True)],
    ids=["plain", "tls"],
)
def test_only_one_member_ends_when_a_statement_causes_a_crash(
    extensions, certificates, database, uses, has_tls
):
    tls = certificates.member() if has_tls else None
    options = {"connect_timeout": 60, **(tls.client_options if tls else {})}
    with LocalCluster(3, extensions=extensions, tls=tls, network_latency_ms=100) as cluster:
        with closing(dqlite_dbapi.connect(cluster.addresses, database, **options)) as db:
            dqlite_dbapi.run_transaction(db, lambda db: db.execute("CREATE TABLE t AS SELECT 1 a"))
        for use in uses:
            cluster.heal(60)
            with closing(dqlite_dbapi.connect(cluster.addresses, database, **options)) as db:
                with pytest.raises(dqlite_dbapi.MemberCrashed, match="while it ran this statement"):
                    use(db)
                assert db.execute("SELECT a FROM t").fetchall() == [(1,)]
            wait_until(lambda: any(member.crash for member in cluster.members))
            fault = signal.SIGSEGV if use is read else signal.SIGABRT
            assert [member.crash.signal for member in cluster.members if member.crash] == [fault]


@pytest.mark.crashes
def test_crash_in_the_event_loop_is_reported_to_the_client(extensions, database):
    """A short read of a copy runs there, unless it needs a page from the disk."""
    with (
        LocalCluster(1, extensions=extensions) as cluster,
        RawClient(cluster.addresses[0], database) as client,
    ):
        client.execute("CREATE TABLE t (a)")
        assert client.read_copy(database, "SELECT a FROM t") == []
        with pytest.raises(Refused) as caught:
            client.read_copy(database, "SELECT crash(1)")
        assert caught.value.code == MEMBER_CRASHED
        wait_until(lambda: cluster.members[0].crash)
