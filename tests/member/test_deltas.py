"""Followers get only the changed blocks of pages, and store the leader's entries all the same."""

from __future__ import annotations

import uuid
from contextlib import ExitStack, closing

import pytest

from dqlite_dbapi import Client, Role, connect
from dqlite_node import Node
from tests.support.ports import reserve_port
from tests.support.raft import APPEND_DELTA, APPEND_ENTRIES, LEAST_PROBE, words
from tests.support.recorder import Recorder

pytestmark = [pytest.mark.slow, pytest.mark.sanitizer]

MIB = 2**20
COMMITS = 30
PREAMBLE = words(APPEND_DELTA, 64)
HEARTBEAT, WHOLE_ENTRY = words(APPEND_ENTRIES, 48), words(APPEND_ENTRIES, 64)  #: their preambles
PAYLOAD = len(PREAMBLE) + 64  #: where the delta begins in its message


class Link(Recorder):
    """Flips a bit of the next delta, at the byte `damage`."""

    damage = None
    after_damage = None  #: which comes first after that: HEARTBEAT or WHOLE_ENTRY

    def alter(self, data):
        is_probe = int.from_bytes(data[24:32], "little") >= LEAST_PROBE
        if self.after_damage is None and data.startswith((HEARTBEAT, WHOLE_ENTRY)) and not is_probe:
            self.after_damage = data[: len(PREAMBLE)]
        if self.damage is None or PREAMBLE not in data:
            return data
        altered = bytearray(data)
        altered[data.index(PREAMBLE) + PAYLOAD + self.damage] ^= 0x40
        self.damage = self.after_damage = None
        return altered

    @property
    def size(self):
        return sum(map(len, self.streams))


class Pair:
    """Two voters, so that each commit waits for the follower. That keeps less of the log."""

    def __init__(self, stack, folder):
        enter = stack.enter_context
        first, second = (f"127.0.0.1:{enter(reserve_port()).getsockname()[1]}" for _ in range(2))
        self.link = enter(Link(second))
        options = {"network_latency_ms": 700}
        self.leader = Node(first, folder / "1", 1, **options)
        options |= {"bind_address": second, "kept_log": MIB}
        self.follower = Node(self.link.address, folder / "2", 2, **options)
        for member in (self.leader, self.follower):
            stack.callback(member.close, handover=False)
            member.start()
        self.client = enter(Client(first, timeout=60))
        self.client.add(2, self.follower.address)
        self.db = enter(closing(connect(first, autocommit=True, timeout=60)))
        self.db.execute("CREATE TABLE orders (id TEXT PRIMARY KEY, customer TEXT UNIQUE)")
        self.db.executemany("INSERT INTO orders VALUES (?, ?)", [order() for _ in range(500)])

    def write(self):
        for _ in range(COMMITS):
            self.db.execute("INSERT INTO orders VALUES (?, ?)", order())

    def counters(self, member):
        members = self.client.health(60).members
        return next(each.replication for each in members if each.address == member.address)

    def assert_equal_copies(self):
        found = self.client.verify()
        assert len(found.compared) == 2
        assert not found.differing


def order():
    return uuid.uuid4().hex, uuid.uuid4().hex


@pytest.fixture
def pair(tmp_path):
    with ExitStack() as stack:
        yield Pair(stack, tmp_path)


def test_a_commit_of_three_pages_sends_less_than_one(pair):
    size = pair.link.size
    before = pair.counters(pair.leader)
    pair.write()
    after = pair.counters(pair.leader)
    assert after.sent_deltas - before.sent_deltas >= COMMITS
    assert 3 * 64 * COMMITS < after.sent_bytes - before.sent_bytes < pair.link.size - size
    assert pair.link.size - size < 4096 * COMMITS
    assert pair.counters(pair.follower).rebuilds >= COMMITS
    pair.assert_equal_copies()


def test_messages_for_a_member_that_is_down_do_not_count_as_sent(pair):
    pair.client.assign(pair.follower.id, Role.STANDBY)
    pair.follower.close(handover=False)
    before = pair.counters(pair.leader)
    pair.write()
    assert pair.counters(pair.leader).sent_bytes == before.sent_bytes


def test_deltas_do_not_refer_to_entries_that_only_the_leader_has_in_memory(pair):
    pair.db.execute("CREATE TABLE filler (a)")
    for size in (MIB // 2,) * 6 + (MIB + 1,):  # the last entry is too large for a delta
        pair.db.execute("INSERT INTO filler VALUES (zeroblob(?))", [size])
    pair.write()
    counters = pair.counters(pair.follower)
    assert counters.rebuilds >= COMMITS
    assert counters.failed_rebuilds == 0
    pair.assert_equal_copies()


def test_an_entry_that_cannot_be_rebuilt_is_sent_whole_and_deltas_resume(pair):
    checksum, number_of_pages, head = 0, 11, 24
    following = []
    for failures, place in enumerate((checksum, number_of_pages, head), 1):
        before = pair.counters(pair.follower)
        pair.link.damage = place
        pair.write()
        after = pair.counters(pair.follower)
        assert after.failed_rebuilds == failures
        assert after.rebuilds - before.rebuilds > COMMITS // 2
        following.append(pair.link.after_damage)
    # The follower rejects the delta itself. Only by chance does a heartbeat cross that answer.
    assert WHOLE_ENTRY in following
    assert pair.db.execute("SELECT count(*) FROM orders").fetchall() == [(500 + 3 * COMMITS,)]
    pair.assert_equal_copies()
