"""The leader answers at once while it has a lease, and tells of no data once it has a successor.

A busy machine may depose a leader at any moment. So a test of what must not happen accepts an
error, and one of what has to happen makes further attempts.
"""

from __future__ import annotations

import sqlite3
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing, suppress
from functools import partial

import pytest

from dqlite_dbapi import Client, Error, connect
from dqlite_dbapi.snapshot import dump
from dqlite_dbapi.wire.constants import Request
from dqlite_dbapi.wire.requests import encode_wait
from dqlite_dbapi.wire.responses import decode_table_version
from tests.support.leaders import PATIENT, STEADY, wait_until_level
from tests.support.raw import RawClient, Refused
from tests.support.relayed import MAIN, SIDE, Link, Relayed
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

CHANCE = 0.3  #: seconds that a member gets to give an answer which it must not give
READ = "SELECT v FROM t"
CONSTRAINT = 19
TO_FIRST, FROM_FIRST = ((2, 1), (3, 1)), ((1, 2), (1, 3))


@pytest.fixture(scope="module")
def relayed(tmp_path_factory):
    """The first member still takes itself for the leader when the others have elected one."""
    with Relayed(tmp_path_factory.mktemp("lease"), PATIENT, STEADY, STEADY) as cluster:
        yield cluster


@pytest.fixture
def three(relayed, database):
    relayed.mend()
    run(relayed.addresses, database, "CREATE TABLE t (v UNIQUE); INSERT INTO t VALUES ('old')")
    relayed.settle()
    return relayed


def run(addresses, database, sql):
    with closing(connect(addresses, database, autocommit=True, connect_timeout=60)) as connection:
        connection.executescript(sql)


def has_lease(client):
    with suppress(Refused):
        return client.read_copy("", "SELECT 1", age=0)
    return False


def eventually(cluster, database, attempt):
    """Call `attempt` with a client of the first member, until it returns something true."""

    def succeeds():
        cluster.settle()
        with suppress(Refused, Error), RawClient(cluster.addresses[0], database) as client:
            return attempt(client)
        return False

    wait_until(succeeds, 120)


# --- a leader with a successor --------------------------------------------------------------------


def wait_for_change(client, after, ms):
    client.socket.sendall(encode_wait(after, ms, ["t"]))
    return decode_table_version(client.read().body).version


def run_prepared(client, statement):
    client.send(Request.QUERY, 0, statement.id, ())
    found = []
    client.read_part(found)
    return found


def is_duplicate(client):
    try:
        client.execute("INSERT INTO t VALUES ('old')")
    except Refused as error:
        return error.code % 256 == CONSTRAINT
    return False


def dumped(address, database, path):
    dump(f"dqlite://{address}/{database}", path, timeout=60)
    with closing(sqlite3.connect(path)) as copy:
        return copy.execute(READ).fetchall()


def is_empty(connection, sql):
    try:
        cursor = connection.execute(sql)
        return not (cursor.fetchall() if cursor.description else cursor.rowcount)
    finally:
        connection.rollback()


def knows_age_as_leader(client):
    """A leader's own age is known only by its lease."""
    return client.read_copy("", "SELECT 1", age=2**62) and client.ask(Request.LEADER, 0).id == 1


def prepare_questions(address, database, stack, path):
    """Return functions by name, each of which says whether it has got an outdated answer."""

    def raw(question):
        return partial(question, stack.enter_context(RawClient(address, database)))

    def in_transaction(begin, sql):
        connection = stack.enter_context(closing(connect(address, database, begin=begin)))
        is_empty(connection, sql)
        return partial(is_empty, connection, sql)

    old, change = [("old",)], "UPDATE t SET v = v WHERE v = 'new'"
    prepared, script, waiter, poller, holder = (
        stack.enter_context(RawClient(address, database)) for _ in range(5)
    )
    statement = prepared.ask(Request.PREPARE, 0, READ)
    script.execute("BEGIN")
    script.query(READ)
    version = wait_for_change(waiter, 0, 0)
    holder.ask(Request.LOCK, 1, 0, "job", "")
    operator = stack.enter_context(Client([address], timeout=60))
    operator.databases()
    return {
        "query": raw(lambda client: client.query(READ) == old),
        "prepared query": lambda: run_prepared(prepared, statement) == old,
        "schema": raw(lambda client: client.ask(Request.PREPARE, 0, "SELECT * FROM dropped")),
        "write without effect": raw(lambda client: not client.execute(change).rows_affected),
        "constraint": raw(is_duplicate),
        "batch": raw(lambda client: client.execute_many(0, "DELETE FROM dropped").done),
        "second snapshot": lambda: script.execute("ROLLBACK; SELECT * FROM dropped WHERE 0"),
        "immediate": in_transaction("immediate", f"{READ} WHERE v = 'new'"),
        "concurrent": in_transaction("concurrent", change),
        "wait": lambda: wait_for_change(waiter, version, 50) == version,
        "wait without a time": lambda: wait_for_change(poller, version, 0) == version,
        "release of a lock": lambda: holder.ask(Request.LOCK, 0, 0, "job", "").rows_affected,
        "list of databases": lambda: f"{database}-new" not in operator.databases(),
        "age": raw(knows_age_as_leader),
        "dump": lambda: dumped(address, database, path) == old,
    }


def is_outdated(question):
    with suppress(Refused, Error):
        return bool(question())
    return False


@pytest.mark.parametrize(
    "fault",
    [
        "partition",
        pytest.param("freeze", marks=pytest.mark.release),
        pytest.param("unheard transfer", marks=pytest.mark.sanitizer),
    ],
)
def test_replaced_leader_gives_no_outdated_answer(three, database, tmp_path, fault):
    old = three.members[1]
    run(three.addresses, database, "CREATE TABLE dropped (a)")
    with ExitStack() as stack, ThreadPoolExecutor(20) as pool:
        questions = {}

        def prepare(client):
            questions.update(prepare_questions(old.address, database, stack, tmp_path / "dump"))
            wait_until_level(three.addresses)
            return has_lease(client)

        eventually(three, database, prepare)
        three.hold(*TO_FIRST)
        if fault == "unheard transfer":
            stack.enter_context(RawClient(old.address)).send(Request.TRANSFER, 2)
        else:
            three.hold(*FROM_FIRST)
        if fault == "freeze":
            old.pause()
        wait_until(lambda: three.leader_of(2) > 1, 60)
        run(three.addresses[1:], database, "UPDATE t SET v = 'new'; DROP TABLE dropped")
        run(three.addresses[1:], f"{database}-new", "CREATE TABLE t (a)")

        if fault == "freeze":
            old.resume()
        answers = {name: pool.submit(is_outdated, each) for name, each in questions.items()}
        wait(answers.values(), CHANCE)
        three.mend()
        assert [name for name, answer in answers.items() if answer.result()] == []


# --- a leader without one -------------------------------------------------------------------------


def test_reads_with_a_lease_need_no_other_member(three, database):
    def reads_alone(client):
        wait_until(lambda: has_lease(client) or three.leader_of(1) != 1)
        three.hold(*TO_FIRST)
        return all(client.query(READ) == [("old",)] for _ in range(20))

    eventually(three, database, reads_alone)


def test_writes_within_a_snapshot_need_no_lease(three, database):
    def writes_alone(client):
        with RawClient(three.addresses[0], database) as other:
            client.execute("BEGIN IMMEDIATE")
            three.hold(*TO_FIRST)
            wait_until(lambda: not has_lease(other))
        client.execute("INSERT INTO t VALUES (1)")
        return client.execute_many(2, "INSERT INTO t VALUES (?)", 2, 3).done

    eventually(three, database, writes_alone)


def test_lease_is_renewed_while_the_links_for_entries_are_full(three, database):
    sides = [Link(*pair, SIDE) for pair in FROM_FIRST]

    def reads_through_renewals(client):
        # Each voter is probed, although the lease needs only one.
        before = three.carried.copy()
        wait_until(lambda: client.query(READ) and all(three.carried[s] > before[s] for s in sides))
        three.hold(*FROM_FIRST, kinds=(MAIN,))
        enough = three.carried[sides[0]] + 4  # those take longer than a promise
        wait_until(lambda: client.query(READ) and three.carried[sides[0]] >= enough)
        return has_lease(client)

    eventually(three, database, reads_through_renewals)


@pytest.mark.release
def test_lease_returns_without_a_write_after_a_failed_transfer(three, database):
    def gets_lease_again(client):
        three.hold((1, 2))
        with RawClient(three.addresses[0]) as operator, suppress(Refused):
            operator.ask(Request.TRANSFER, 2)
        wait_until(lambda: has_lease(client) or three.leader_of(1) != 1)
        return has_lease(client)

    eventually(three, database, gets_lease_again)


def test_distant_voter_gives_long_promises_when_the_quorum_needs_it(three, database):
    """Its round trip is longer than the 1.2 s for which the leader trusts a usual promise."""

    record = three.members[3].data_dir / "member.promise"

    def gets_lease_from_afar(client):
        wait_until(record.exists)
        three.delays[Link(3, 1, MAIN)] = 1.3
        three.hold((1, 2))
        wait_until(lambda: client.query(READ) and record.read_text() == "5000\n")
        wait_until(lambda: client.query(READ) and has_lease(client))
        return True

    eventually(three, database, gets_lease_from_afar)
