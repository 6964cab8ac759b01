"""A follower keeps its promise not to vote. The test plays its leader, and a candidate."""

from __future__ import annotations

import itertools
import socket
import time
from contextlib import ExitStack, contextmanager

import pytest

from dqlite_dbapi import Client
from dqlite_dbapi.options import split_address
from dqlite_node import LocalCluster, Node
from tests.support import raft
from tests.support.leaders import STEADY, wait_for_tokens
from tests.support.raft import LEAST_PROBE
from tests.support.raw import RawClient
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

TERM = 1000
USUAL_MS = 1500  #: the election timeout of STEADY
MAX_MS = 5000


class Peer:
    """Stands for the other voter of `member`, which has ended."""

    def __init__(self, member, other, stack):
        self.member, self._other = member, other
        self._numbers = itertools.count(LEAST_PROBE + 1)
        self._listener = stack.enter_context(socket.create_server(split_address(other.address)))
        self._listener.settimeout(60)

    @contextmanager
    def connected(self):
        with raft.connect_as(self._other.id, self._listener, self.member.address) as self._out:
            self._send_probe(TERM)  # the member connects for its answer
            with raft.accept_leader(self._listener) as self._in:
                yield

    def _send_probe(self, previous_term, term=TERM):
        number = next(self._numbers)
        header = raft.words(term, number, previous_term, 0, 0, 0)
        self._out.sendall(raft.message(raft.APPEND_ENTRIES, header))
        return number

    def probe(self, *, long=False, term=TERM):
        """Return the ms of a usual promise and of this one; None without a promise."""
        number = self._send_probe(LEAST_PROBE if long else term, term)
        while True:
            _, rejected, last, _ = raft.read_words(self._in, raft.APPEND_ENTRIES_RESULT)
            if rejected == number:
                return divmod(last - LEAST_PROBE, 2**16) if last >= LEAST_PROBE else None

    def get_vote(self):
        """Ask a member that has just started for its vote, once, and wait until it is granted."""
        header = raft.words(2 * TERM, self._other.id, 2**40, TERM, 0)
        with raft.connect_as(self._other.id, self._listener, self.member.address) as out:
            out.sendall(raft.message(raft.REQUEST_VOTE, header))
            with raft.accept_leader(self._listener) as answers:
                while not raft.read_words(answers, raft.REQUEST_VOTE_RESULT)[1]:
                    pass


@pytest.fixture
def peer():
    with LocalCluster(2, **STEADY) as cluster, ExitStack() as stack:
        wait_for_tokens(cluster.addresses)
        cluster.kill(1)
        stack.callback(cluster.members[0].close, handover=False)
        # A leader may also dial its side link, which carries no answers; `Peer` accepts one link.
        with Client(cluster.addresses[0]) as client:
            wait_until(lambda: client.health().leader is None, 60)
        yield Peer(*cluster.members, stack)


def file_of(member):
    return member.data_dir / "member.promise"


@pytest.mark.release
def test_long_promise_is_given_only_when_asked_for_and_recorded(peer):
    with peer.connected():
        wait_until(lambda: peer.probe() == (USUAL_MS, USUAL_MS))
        assert file_of(peer.member).read_text() == f"{USUAL_MS}\n"
        assert peer.probe(long=True) == (USUAL_MS, USUAL_MS)
        wait_until(lambda: peer.probe(long=True) == (USUAL_MS, MAX_MS))
        assert file_of(peer.member).read_text() == f"{MAX_MS}\n"
        assert peer.probe() == (USUAL_MS, USUAL_MS)
        assert peer.probe(term=TERM - 1) is None


def test_promise_outlasts_a_restart_with_a_shorter_election_timeout(peer):
    with peer.connected():
        wait_until(lambda: peer.probe() == (USUAL_MS, USUAL_MS))
        asked_at = time.monotonic()
        peer.probe()
        peer.member.kill()

    old = peer.member
    with ExitStack() as stack:
        peer.member = Node(old.address, old.data_dir, old.id, restart=0)
        stack.callback(peer.member.close, handover=False)
        peer.member.start()
        peer.get_vote()
        assert time.monotonic() - asked_at >= USUAL_MS / 1000  # a slow machine only adds to it
        wait_until(lambda: not file_of(old).exists())


def test_member_without_peers_serves_although_its_file_is_damaged(database):
    with LocalCluster(1) as cluster:
        (member,) = cluster.members
        member.stop()
        file_of(member).write_text("damaged")
        member.start()
        with RawClient(member.address, database) as client:
            client.execute("CREATE TABLE t (a)")
            assert client.read_copy("", "SELECT 1", age=0)
