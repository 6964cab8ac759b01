"""A member behind a slow link catches up beside writers, and its leader keeps its role."""

from __future__ import annotations

import logging
import os
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest

from dqlite_dbapi import Client, Error, connect
from dqlite_dbapi.wire.constants import Request
from tests.support.leaders import PATIENT, STEADY, wait_until_level
from tests.support.raw import RawClient, Refused
from tests.support.relayed import MAIN, SIDE, Link, Relayed
from tests.support.segments import last_written, term_of
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.sanitizer]

MB = 10**6
SLOW = Link(1, 3, MAIN)
#: Only the first member has a short election timeout, so it is the one that stands.
TIMEOUTS = (STEADY, PATIENT, PATIENT)
INSERT = "INSERT INTO t VALUES (1000, randomblob(?))"


@pytest.fixture(scope="module")
def relayed(tmp_path_factory):
    with Relayed(tmp_path_factory.mktemp("links"), *TIMEOUTS) as cluster:
        yield cluster


@pytest.fixture
def with_short_log(tmp_path):
    with Relayed(tmp_path, *({**each, "kept_log": 2 << 20} for each in TIMEOUTS)) as cluster:
        yield cluster


@pytest.fixture
def three(relayed, database):
    relayed.settle()
    with open_at(relayed, database) as db:
        db.execute("CREATE TABLE t (n, body)")
    return relayed


def open_at(cluster, database):
    return closing(connect(cluster.addresses, database, autocommit=True, timeout=60))


def term(cluster):
    return term_of(*cluster.members.values())


def applied(member):
    with Client(member.address, timeout=60) as client:
        return client.inspect(member.address).entries


def failed_rebuilds(cluster):
    return sum(each.replication.failed_rebuilds for each in cluster.client.health(60).members)


def assert_equal_copies(cluster):
    cluster.settle()
    wait_until(lambda: len(cluster.client.verify(20).compared) == len(cluster.members), 120)
    assert not cluster.client.verify(60).differing


def without_an_election(cluster, attempt):
    """Call `attempt` until the term stays the same meanwhile; a busy machine causes elections."""

    def succeeds():
        cluster.settle()
        before = term(cluster)
        with suppress(Refused, Error):
            attempt()
            return term(cluster) == before and cluster.leader_of(1) == 1
        return False

    wait_until(succeeds, 120)


def test_a_member_becomes_level_although_its_link_cannot_carry_the_whole_pages(three, database):
    """A commit has 400 kB of pages, and 9 kB of changes. The link passes 64 kB for each commit."""
    far = three.members[3]

    def catches_up():
        with open_at(three, database) as db:
            three.hold((1, 3), kinds=(MAIN,))
            for _ in range(50):  # more than the window
                db.execute("UPDATE t SET n = n + 1")
            three.rates[SLOW] = MB
            three.held.clear()

            def is_level():
                before, pieces = applied(three.members[1]), three.carried[SLOW]
                db.execute("UPDATE t SET n = n + 1")
                wait_until(lambda: three.carried[SLOW] > pieces)
                return applied(far) >= before

            wait_until(is_level, 60)

    with open_at(three, database) as db:
        db.executemany(INSERT, [[3000]] * 100)
    without_an_election(three, catches_up)
    assert failed_rebuilds(three) == 0
    assert_equal_copies(three)


def test_a_leader_keeps_its_role_and_reads_while_its_quorum_receives_one_entry(three, database):
    def commits():
        with open_at(three, database) as db, ThreadPoolExecutor(1) as pool:
            three.hold((1, 2))
            three.hold((1, 3), kinds=(MAIN,))
            try:
                commit = pool.submit(db.execute, INSERT, [2 * MB])
                # A probe goes each 0.9 s, and the leader checks its quorum each 1.5 s.
                enough = three.carried[Link(1, 3, SIDE)] + 5
                wait_until(lambda: three.carried[Link(1, 3, SIDE)] >= enough or not leads(), 60)
                with RawClient(three.addresses[0], database) as reader:
                    reader.send(Request.LINEARIZABLE_QUERY, 0, "SELECT count(*) FROM t", ())
                    reader.read_part([])
                    reader.query("SELECT count(*) FROM t")
            finally:
                three.mend()
            commit.result()

    def leads():
        return three.leader_of(1) == 1

    without_an_election(three, commits)


@pytest.mark.parametrize(
    ("kinds", "size"),
    [((MAIN, SIDE), 7 * MB), ((MAIN,), 50_000)],
    ids=["cut off", "only probes pass"],
)
def test_a_leader_steps_down_if_its_entry_does_not_arrive(three, database, kinds, size):
    """At the slowest rate that a leader allows for, 7 MB would take longer than the test waits."""

    def commit():
        with suppress(Refused, Error):
            client.execute("COMMIT")

    with RawClient(three.addresses[0], database) as client, ThreadPoolExecutor(1) as pool:
        with suppress(Refused):  # a busy machine has caused an election
            client.execute(f"BEGIN; INSERT INTO t VALUES (0, randomblob({size}))")
        three.hold((1, 2), (1, 3), kinds=kinds)
        try:
            pool.submit(commit)
            wait_until(lambda: three.leader_of(1) != 1, 60)
        finally:
            three.mend()


def test_a_leader_steps_down_if_its_entry_sticks_on_each_new_connection(three, database):
    """As on a path that loses large packets, whose connections end after `peer_timeout`."""
    links, probed = {Link(1, 2, MAIN), SLOW}, Link(1, 3, SIDE)
    first_term, last = term(three), last_written(three.members[1])

    def has_stepped_down():
        return three.leader_of(1) != 1 or term(three) > first_term

    def commit():
        with suppress(Refused, Error):
            client.execute("COMMIT")

    with RawClient(three.addresses[0], database) as client, ThreadPoolExecutor(1) as pool:
        with suppress(Refused):  # a busy machine has caused an election
            client.execute(f"BEGIN; INSERT INTO t VALUES (0, randomblob({7 * MB}))")
        three.narrow |= links
        try:
            pool.submit(commit)
            wait_until(lambda: last_written(three.members[1]) > last or has_stepped_down(), 60)
            enough = three.carried[probed] + 2
            wait_until(lambda: three.carried[probed] >= enough or has_stepped_down(), 60)
            three.disconnect(*links)
            wait_until(has_stepped_down, 60)
        finally:
            three.mend()


def test_a_leader_that_is_elected_again_has_the_log_that_a_member_lacks(
    with_short_log, database, caplog
):
    """The member lacks several times `kept_log`, beside the entries that are under way.

    Its link rests during the writes. Else it would keep up on a slow machine, and could be elected.
    """
    caplog.set_level(logging.INFO, "dqlite_node")
    three, answers = with_short_log, Link(3, 1, MAIN)

    def wait_for_pieces(link, count):
        enough = three.carried[link] + count
        wait_until(lambda: three.carried[link] >= enough, 60)

    def leaves_it_behind():
        three.rates[SLOW] = MB
        with open_at(three, database) as db:
            db.execute("CREATE TABLE IF NOT EXISTS t (body)")
            for _ in range(56):
                three.held.add(SLOW)
                for _ in range(5):
                    db.execute("REPLACE INTO t (rowid, body) VALUES (1, randomblob(100000))")
                three.held.remove(SLOW)
                wait_for_pieces(SLOW, 1)
                wait_for_pieces(answers, 1)  # no log is kept for a silent member
        wait_for_pieces(answers, 4)

    without_an_election(three, leaves_it_behind)
    caplog.clear()
    before = term(three)
    three.hold((1, 2), (1, 3), (2, 1), (2, 3))
    wait_until(lambda: three.leader_of(1) != 1, 60)
    three.held -= {Link(1, 3, MAIN), Link(1, 3, SIDE)}
    three.rates.clear()
    wait_until(lambda: term(three) > before and three.leader_of(1) == 1, 120)
    last = last_written(three.members[1])
    wait_until(lambda: last_written(three.members[3]) >= last, 120)
    assert "copying" not in caplog.text


@pytest.mark.release
def test_copies_stay_equal_through_restarts_and_transfers_during_a_catch_up(tmp_path, database):
    seed = int(os.environ.get("SEED") or 1)
    chance = random.Random(seed)
    options = {**STEADY, "kept_log": 8 << 20}

    def restart():
        member = cluster.members[chance.choice((1, 2, 3, 3, 3))]
        member.kill()
        member.start()

    def transfer():
        with suppress(Error):  # the target is behind, or leads already
            cluster.client.transfer(chance.choice((1, 2)))

    with Relayed(tmp_path, *[options] * 3) as cluster, open_at(cluster, database) as db:
        db.execute("CREATE TABLE t (n, body)")
        db.executemany(INSERT, [[900]] * 8000)
        cluster.rates |= {Link(leader, 3, MAIN): MB for leader in (1, 2)}
        for _ in range(12):
            for _ in range(chance.randrange(40)):
                first, step = chance.randrange(100), chance.choice((10, 40, 100, 8000))
                sql = "UPDATE t SET n = random() WHERE rowid % ? = ?"
                with suppress(Error):  # its outcome may be unknown
                    db.execute(sql, [step, first % step])
            chance.choice((restart, transfer))()
        cluster.mend()
        wait_until_level(cluster.addresses, 120)
        assert_equal_copies(cluster)
