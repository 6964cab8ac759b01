"""The driver waits for a request while it makes progress, and no longer."""

from __future__ import annotations

import json
import struct
import threading
from contextlib import closing
from itertools import count, repeat

import pytest

from dqlite_dbapi import (
    Client,
    CommitUnknown,
    ConnectionPool,
    Interrupted,
    LargeCommit,
    Options,
    Timeout,
)
from dqlite_dbapi.core.stall_detection import RequestProgress
from tests.support.fakeserver import FakeServer
from tests.support.flows import ScriptedCluster, message, server, text

pytestmark = pytest.mark.slow

LIMIT = 0.3  # seconds
OURS, OTHER = 7, 8  # sessions
DONE = message(6, struct.pack("<QQ", 1, 1))
ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT max(i) FROM n"


class Leader(FakeServer):
    """Answers a commit when it has been asked for all `lists` of large commits."""

    def __init__(self, lists, context=None):
        super().__init__(self._talk, context)
        self.polls = 0
        self._lists = iter(lists)
        self._committer = None
        self._is_committing = threading.Event()

    def _talk(self, peer):
        greeting = peer.recv(65536)
        if b"dqlite_session" not in greeting:
            peer.sendall(server(self.address))
            self._tell(peer)
            return
        peer.sendall(ScriptedCluster({"m:1": "m:1"}).answers("m:1", greeting))
        while request := peer.recv(65536):
            if b"COMMIT" in request or b"alone" in request:
                self._committer = peer
                self._is_committing.set()
            else:
                peer.sendall(DONE)

    def _tell(self, peer):
        if b"dqlite_commits" in peer.recv(65536):
            self.polls += 1
            listed = next(self._lists, None)
            if listed is None and self._is_committing.wait(30):
                self._committer.sendall(DONE)
            row = b"\3".ljust(8, b"\0") + text(json.dumps(listed or []))
            peer.sendall(message(7, struct.pack("<Q", 1) + text("a") + row + b"\xff" * 8))


@pytest.fixture(autouse=True)
def patient_looks(monkeypatch):
    """A stall of the machine must not end a look at the progress."""
    for name in ("_MIN_POLL_TIME", "_MAX_POLL_TIME"):
        monkeypatch.setattr(f"dqlite_dbapi.core.stall_detection.{name}", 30)


def commit_within_the_limit(db):
    """Only the commit has the short limit, since the statement before it must succeed."""
    db.execute("DELETE FROM t")
    db.timeout = LIMIT
    db.commit()


def sending(steps):
    return ([[OURS, "a", step, 10**9]] for step in steps)


@pytest.mark.parametrize("autocommit", [False, True])
def test_commit_outlasts_the_timeout_while_it_makes_progress(driver_connect, autocommit):
    heard, options = [], {"autocommit": True, "timeout": LIMIT} if autocommit else {}
    with (
        Leader(sending(range(2))) as leader,
        closing(driver_connect(leader.address, "a", **options)) as db,
    ):
        db.executor.on_progress = heard.append
        if autocommit:
            db.execute("DELETE FROM alone")
        else:
            commit_within_the_limit(db)
        db.timeout = 30
        assert heard == [LargeCommit(OURS, "a", step, 10**9) for step in range(2)]
        assert db.execute("DELETE FROM t").rowcount == 1


def test_commit_outlasts_the_timeout_while_queued_behind_another(driver_connect):
    lists = ([[OTHER, "b", step, 9], [OURS, "a", 0, 9]] for step in range(2))
    with Leader(lists) as leader, closing(driver_connect(leader.address, "a")) as db:
        commit_within_the_limit(db)
        assert leader.polls == 3


@pytest.mark.parametrize(
    ("lists", "polls"),
    [
        pytest.param(lambda: sending(repeat(5)), 2, id="has stopped"),
        pytest.param(lambda: ([[OTHER, "b", n, 99]] for n in count()), 1, id="is not listed"),
    ],
)
def test_a_commit_without_progress_is_given_up(driver_connect, transport, lists, polls):
    with (
        Leader(lists(), transport.context) as leader,
        closing(driver_connect(leader.address, "a", **transport.options)) as db,
    ):
        with pytest.raises(CommitUnknown, match=f"no answer within {LIMIT} s"):
            commit_within_the_limit(db)
        assert leader.polls <= polls


def test_transaction_timeout_ends_a_commit_despite_progress(driver_connect):
    with (
        Leader(sending(count())) as leader,
        closing(driver_connect(leader.address, "a", transaction_timeout=2)) as db,
        pytest.raises(CommitUnknown),
    ):
        commit_within_the_limit(db)


@pytest.fixture
def short_default(monkeypatch):
    """Shorten the default of `timeout`."""
    construct = Options.__init__
    seconds = 0.4321

    def shortened(self, **options):
        construct(self, **options)
        vars(self)["timeout"] = options.get("timeout", seconds)

    monkeypatch.setattr(Options, "__init__", shortened)
    return seconds


def test_ddl_may_outlast_the_default_timeout(connect, single, short_default, monkeypatch):
    poll, polls = RequestProgress.poll, count(1)

    def poll_and_cancel(progress, *arguments):
        left = yield from poll(progress, *arguments)
        if next(polls) == 2:
            with Client(single.addresses) as client:
                client.cancel(connection.executor.session.number)
        return left

    monkeypatch.setattr(RequestProgress, "poll", poll_and_cancel)
    connection = connect()
    with pytest.raises(Interrupted):
        connection.execute(f"CREATE TABLE t AS {ENDLESS}")


def test_default_timeout_ends_dml_and_an_explicit_one_ends_ddl(short_default, connect, table):
    with pytest.raises(Timeout):
        connect().execute(f"INSERT INTO t (value) {ENDLESS}")
    with pytest.raises(Timeout):  # as much as the default, but chosen
        connect(timeout=short_default).execute(f"CREATE TEMP TABLE u AS {ENDLESS}")


def test_a_pool_forgets_the_timeout_that_a_borrower_has_set(single, database):
    with ConnectionPool(single.addresses, database, min_size=1, max_size=1) as pool:
        for seconds in (30, 5, 30):
            with pool.connection() as connection:
                assert not connection.executor.is_timeout_set
                connection.timeout = seconds
                assert connection.executor.is_timeout_set
