"""A leader may send entries that a member has applied, and has no longer in its log."""

from __future__ import annotations

import itertools
import struct
from contextlib import suppress
from functools import partial

import pytest

from dqlite_dbapi.errors import ConnectionLost
from dqlite_node import LocalCluster
from dqlite_node.data.log.segments import closed_segments, open_segments
from dqlite_node.local_cluster import reserve_port
from tests.support.raft import APPEND_ENTRIES, connect_as, message, words
from tests.support.raw import RawClient, Refused
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

BARRIER = 2  # a type of entry
TERM = 1000  # later than that of the member, which leads
COUNT = 3


def _first_entries(count: int, term: int = TERM) -> bytes:
    """The entries 1 to `count`, with nothing known to be committed."""
    entries = b"".join(struct.pack("<QB3xI", 1, BARRIER, 8) for _ in range(count))
    header = words(term, 0, 0, 0, count) + entries + words(0)
    return message(APPEND_ENTRIES, header) + bytes(8 * count)


_wait = partial(wait_until, pause=0.1)


def test_member_survives_resent_entries_that_it_has_already_compacted(database: str) -> None:
    with LocalCluster(1, kept_log=2**20) as cluster, reserve_port() as port:
        member = cluster.members[0]
        (address,) = cluster.addresses

        def has_cut_its_log() -> bool:
            segments = closed_segments(member.data_dir)
            return bool(segments) and segments[0].first > COUNT

        def takes_a_write() -> bool:
            with suppress(Refused, ConnectionLost), RawClient(address, database) as client:
                client.execute("CREATE TABLE IF NOT EXISTS t (a)")
                client.execute("INSERT INTO t VALUES (zeroblob(1000000))")
                return True
            return False

        _wait(lambda: takes_a_write() and has_cut_its_log())
        member.stop()
        member.start()
        _wait(takes_a_write)
        with connect_as(99, port, address) as leader:
            # It follows the other one, but only until its next election.
            terms = itertools.count(TERM, TERM)
            _wait(lambda: leader.sendall(_first_entries(COUNT, next(terms))) or not takes_a_write())
            _wait(takes_a_write)
        assert member.crash is None


@pytest.mark.crashes
def test_disk_failure_while_storing_a_new_term_stops_the_member_without_a_crash(
    database: str, caplog
) -> None:
    """The member ends in order, and does not free the entries twice."""
    with LocalCluster(1) as cluster, reserve_port() as port:
        (member,), (address,) = cluster.members, cluster.addresses
        with RawClient(address, database) as client:
            client.execute("CREATE TABLE t (a)")
        for name in ("metadata1", "metadata2"):
            (member.data_dir / name).unlink(missing_ok=True)
            (member.data_dir / name).mkdir()
        with connect_as(99, port, address) as leader:
            leader.sendall(_first_entries(1))
            _wait(lambda: "Raft has ended" in caplog.text or member.crash is not None)
        assert member.crash is None


def test_follower_commits_only_up_to_the_last_entry_of_the_leaders_message() -> None:
    """Beyond a shortened message, it may have entries that only a deposed leader had."""
    with LocalCluster(1, network_latency_ms=1000) as cluster, reserve_port() as port:
        (member,), (address,) = cluster.members, cluster.addresses

        def applied() -> int:
            with RawClient(address) as client:
                return client.read_copy("", "SELECT dqlite_index()")[0][0]

        last = applied()
        terms = [1] * last + [TERM] * COUNT
        entries = b"".join(struct.pack("<QB3xI", term, BARRIER, 8) for term in terms)
        header = words(TERM, 0, 0, 0, len(terms)) + entries + words(0)
        uncommitted = message(APPEND_ENTRIES, header) + b"received" * len(terms)
        header = words(TERM + 1, last + 1, TERM, last + COUNT, 0, 0)
        shortened = message(APPEND_ENTRIES, header)

        def has_stored() -> bool:
            return any(b"received" in each.read_bytes() for each in open_segments(member.data_dir))

        with connect_as(99, port, address) as leader:
            leader.sendall(uncommitted)
            _wait(has_stored)
            _wait(lambda: leader.sendall(shortened) or applied() > last)
            assert applied() == last + 1
        member.kill()  # it has no leader to hand over to
