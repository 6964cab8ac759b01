"""Secured members behind proxies that see each connection."""

from __future__ import annotations

import logging
import secrets
import struct
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing

import pytest

from dqlite_dbapi import Client, Interrupted, MemberCrashed, Role, connect
from dqlite_dbapi.passwords import OPEN
from dqlite_node import Node
from tests.member.test_crashes import ADD, FUNCTIONS
from tests.node.gate.test_tunnels import ENDLESS
from tests.support.logins import OLD, replace_secrets
from tests.support.ports import reserve_port
from tests.support.recorder import Recorder
from tests.support.tunnels import METHODS
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
MARK = "confidential"


class Watched:
    """Members with a secret, whose addresses are those of recorders."""

    def __init__(self, stack, folder):
        self._stack, self._folder = stack, folder
        self.file, self.recorders = replace_secrets(folder / "secret", OLD), []

    def start(self, **options):
        own = f"127.0.0.1:{self._stack.enter_context(reserve_port()).getsockname()[1]}"
        self.recorders.append(recorder := self._stack.enter_context(Recorder(own)))
        number = len(self.recorders)
        options |= {"bind_address": own, "secret_file": self.file}
        node = Node(recorder.address, self._folder / str(number), number, **options)
        self._stack.callback(node.close, handover=False)
        node.start()
        return node

    def operator_and_user(self):
        address, enter = self.recorders[0].address, self._stack.enter_context
        client = enter(Client(address, secret_file=self.file, timeout=60))
        login = {"user": MARK, "password": client.add_user(MARK)}
        return client, enter(closing(connect(address, MARK, autocommit=True, timeout=60, **login)))

    def accept(self, accepts):
        for recorder in self.recorders:
            recorder.accepts = accepts


@pytest.fixture
def watched(tmp_path):
    with ExitStack() as stack:
        yield Watched(stack, tmp_path)


def is_all_tls(stream):
    at = 0
    while at + 5 <= len(stream):
        kind, major, _, size = struct.unpack_from(">BBBH", stream, at)
        if kind not in range(20, 24) or major != 3:
            return False
        at += 5 + size
    return True


@pytest.mark.crashes
@pytest.mark.parametrize("method", METHODS)
def test_no_plain_text_is_sent(watched, build_extension, method):
    options = {"launcher": METHODS[method], "extensions": [str(build_extension(ADD, FUNCTIONS))]}
    leader, value = watched.start(**options), MARK * 100_000
    client, db = watched.operator_and_user()
    db.execute("CREATE TABLE t (a)")
    assert db.execute("INSERT INTO t VALUES (?) RETURNING a", [value]).fetchall() == [(value,)]
    joining = watched.start(**options)
    client.add(joining.id, joining.address, Role.STANDBY)  # so there is no election
    joining.wait_caught_up(60)
    for member in (leader, joining):
        assert MARK.encode() in client.dump(MARK, member.address)[0][1]
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(db.execute, f"{ENDLESS} AS {MARK}")
        while wait([running], 0.2).not_done:
            for statement in client.inspect(leader.address).statements:
                if MARK in statement.sql:
                    client.cancel(statement.session)
        assert isinstance(running.exception(), Interrupted)
    with pytest.raises(MemberCrashed, match="while it ran this statement"):
        db.execute("SELECT crash(1)")
    wait_until(lambda: leader.crash, 60)

    streams = [bytes(each) for recorder in watched.recorders for each in recorder.streams]
    assert sum(map(len, streams)) > 5 * len(value)  # in, out, to the standby, and two dumps
    assert all(map(is_all_tls, streams))
    for word in (MARK, "SQLite format", "crash", "127.0.0.1:", OLD):
        assert not any(word.encode() in each for each in streams)


def test_members_encrypt_replication_once_a_secret_is_listed_before_open(watched, caplog):
    caplog.set_level(logging.INFO, "dqlite_node")
    replace_secrets(watched.file, OPEN, OLD)
    leader, standby = watched.start(), watched.start()
    client, db = watched.operator_and_user()
    client.add(standby.id, standby.address, Role.STANDBY)

    def is_replicated_in_plain(word):
        db.execute(f"CREATE TABLE {word} (a)")
        standby.wait_caught_up(60)
        return any(word.encode() in each for one in watched.recorders for each in one.streams)

    assert is_replicated_in_plain("earlier_table")
    replace_secrets(watched.file, OLD, OPEN)
    wait_until(lambda: f"member {leader.address} now uses the new secret" in caplog.text, 60)
    assert not is_replicated_in_plain("later_table")


@pytest.mark.timeout(600)
@pytest.mark.parametrize("rotations", [1, pytest.param(20, marks=pytest.mark.release)])
def test_a_writer_does_not_notice_rotations_of_the_secret(watched, caplog, rotations):
    """No new connection can be made during the last step, so Raft's have to outlast it."""
    caplog.set_level(logging.INFO, "dqlite_node")
    members = [watched.start(network_latency_ms=700) for _ in range(3)]
    client, db = watched.operator_and_user()
    for member in members[1:]:
        client.add(member.id, member.address)
    db.execute("CREATE TABLE t (a)")
    db.acquire_lock("job")
    old, written = OLD, []

    def write():
        written.append((db.execute("INSERT INTO t VALUES (1)").lastrowid,))

    def step(lines, logged):
        """Change the file, and write until the log has all of these texts."""
        caplog.clear()
        replace_secrets(watched.file, *lines)
        for member in members:
            member.reload_tls()
        wait_until(lambda: write() or all(each in caplog.text for each in logged), 60)
        time.sleep(0.05)  # a member logs a reload before it ends connections
        write()

    leader, *followers = addresses = [member.address for member in members]
    reloads = [f"member {each} has reloaded its secret" for each in addresses]
    renewals = [
        f"member {one} now uses the new secret with {other}"
        for follower in followers
        for one, other in ((leader, follower), (follower, leader))
    ]
    for _ in range(rotations):
        new = secrets.token_hex(32)
        step([old, new], reloads)
        step([new, old], renewals)
        watched.accept(False)
        step([new], reloads)
        watched.accept(True)
        old = new
    assert db.execute("SELECT rowid FROM t").fetchall() == written
