"""DUMP is answered piece by piece, and a member's files are read outside of the event loop."""

from __future__ import annotations

import json
import os
import socket
import sqlite3
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from dqlite_dbapi import Client, connect
from dqlite_dbapi.wire.constants import Request
from dqlite_dbapi.wire.log import PAGE
from dqlite_node import LocalCluster
from dqlite_node.data.base.database_file import DatabaseFile
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.log.segments import closed_segments
from tests.support.raw import RawClient, Refused
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

ROWS, ROW = 48, 1_000_000
SUM = "SELECT count(*), sum(length(b)) FROM t"


@pytest.fixture(scope="module")
def member():
    """Its database is many times as large as its cache, and as the buffers of a socket."""
    options = {"cache_size": 1 << 20, "kept_log": 1 << 20, "pool_threads": 1}
    with LocalCluster(1, kept_history=0, **options) as cluster:
        (found,) = cluster.members
        with RawClient(found.address, "app") as client:
            client.execute("CREATE TABLE t (a INTEGER PRIMARY KEY, b)")
            for _ in range(ROWS):
                client.execute("INSERT INTO t (b) VALUES (randomblob(?))", ROW)
        base = Base(found.data_dir)
        wait_until(lambda: base.checkpoint.index == closed_segments(found.data_dir)[-1].last, 30)
        yield found
        assert found.crash is None


def begin_dump(member, stack):
    """Return a client for which the first bytes of a DUMP are waiting."""
    client = stack.enter_context(RawClient(member.address, "app"))
    client.send(Request.DUMP, "app")
    assert client.socket.recv(1, socket.MSG_PEEK)
    return client


def finish_dump(client, tmp_path, sql):
    (name, content), log = client_files(client)
    assert (name, log) == ("app", ("app-wal", b""))
    (tmp_path / "copy.db").write_bytes(content)
    with closing(sqlite3.connect(tmp_path / "copy.db")) as copy:
        assert copy.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return copy.execute(sql).fetchall()


def client_files(client):
    with client.socket.makefile("rb") as stream:
        body, at, files = stream.read(int.from_bytes(stream.read(8)[:4], "little") * 8), 8, []
    for _ in range(int.from_bytes(body[:8], "little")):
        end = body.index(b"\0", at)
        name, at = body[at:end].decode(), end // 8 * 8 + 16
        size = int.from_bytes(body[at - 8 : at], "little")
        files.append((name, body[at : at + size]))
        at += size
    assert at == len(body)
    return files


def memory(member):
    lines = Path(f"/proc/{member.pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) << 10 for line in lines if line.startswith("RssAnon"))


def cache(member):
    with RawClient(member.address, "app") as client:
        return json.loads(client.read_copy("", "SELECT dqlite_cache()")[0][0])


def test_pages_from_the_disk_are_not_read_in_the_event_loop(member, tmp_path):
    for path in member.data_dir.glob("base/[0-9]*"):
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    before = cache(member)
    with ExitStack() as stack:
        client = begin_dump(member, stack)
        assert finish_dump(client, tmp_path, SUM) == [(ROWS, ROWS * ROW)]
        assert client.query("SELECT 1") == [(1,)]  # the connection goes on
    after = cache(member)
    assert after["misses"] > before["misses"]
    assert after["loop_waits"] == before["loop_waits"]


def test_clients_that_do_not_read_take_little_memory_and_no_thread(member):
    before = memory(member)
    with ExitStack() as stack:
        for _ in range(5):
            begin_dump(member, stack)
        with closing(connect(member.address, "app")) as connection:
            assert connection.execute(SUM).fetchall() == [(ROWS, ROWS * ROW)]
        assert memory(member) - before < ROWS * ROW // 2


def test_dump_is_a_snapshot_unaffected_by_later_writes(member, tmp_path):
    sql = "SELECT hex(substr(b, -8)) FROM t"
    with ExitStack() as stack, RawClient(member.address, "app") as writer:
        rows = writer.query(sql)
        client = begin_dump(member, stack)
        for number in range(ROWS - 4, ROWS + 1):
            writer.execute("UPDATE t SET b = randomblob(?) WHERE a = ?", ROW, number)
        base = Base(member.data_dir)
        wait_until(lambda: base.checkpoint.index == closed_segments(member.data_dir)[-1].last, 30)
        assert finish_dump(client, tmp_path, sql) == rows


def test_the_member_stops_while_a_client_does_not_read(member):
    with ExitStack() as stack:
        begin_dump(member, stack)
        member.stop()  # NodeStopError if it has to be killed
    member.start()
    with Client(member.address) as client:
        assert client.leader() == member.address


def test_dump_of_an_unknown_database_fails_and_the_connection_stays_usable(member):
    with RawClient(member.address, "app") as client:
        with pytest.raises(Refused) as refusal:
            client.ask(Request.DUMP, "other")
        assert (refusal.value.code, client.query("SELECT 1")) == (1002, [(1,)])


def test_file_reads_are_served_while_statements_occupy_all_threads(member):
    endless = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT max(i) FROM n"
    with RawClient(member.address, "app") as busy, Client(member.address) as client:
        busy.send(Request.QUERY_SQL, 0, endless, ())
        wait_until(lambda: client.inspect(member.address).statements, 30)
        name, parts = "base/0", []
        assert name in client.files(member.address)
        client.read_file(member.address, name, 5000, 5001, parts.append)
    assert (member.data_dir / name).read_bytes()[5000:].startswith(parts[0])


def test_member_recovers_with_its_own_files_after_a_transient_read_error(interposer, caplog):
    """The member ends, and comes back with its own files."""
    options = {"cache_size": 1 << 20, "kept_log": 1 << 20, "launcher": interposer.launcher}
    with LocalCluster(1, **options) as cluster:
        (member,) = cluster.members
        with RawClient(member.address, "app") as client:
            client.execute("CREATE TABLE t (b)")
            for _ in range(4):
                client.execute("INSERT INTO t VALUES (randomblob(?))", ROW)
        member.stop()
        member.start()
        cluster.wait_leader()
        path = member.data_dir / "base" / "0"
        with interposer("bad sectors", path), RawClient(member.address, "app") as client:
            client.send(Request.DUMP, "app")
            wait_until(lambda: "Input/output error" in member.trouble, 30)
        member.wait_ready(60)
        with closing(connect(member.address, "app")) as connection:
            assert connection.execute(SUM).fetchall() == [(4, 4 * ROW)]
        assert not path.with_name("doubted").exists()


def test_largest_allowed_dump_is_32_gib():
    """The files have holes, which take no room on the disk, and whose checksums are zero, too."""
    most = ((2**32 - 1) * 8 - 40) // PAGE
    with LocalCluster(1, kept_history=0) as cluster:
        (member,) = cluster.members
        for name in ("fit", "big"):
            with RawClient(member.address, name) as client:
                client.execute("CREATE TABLE t (b)")
        for _ in range(2):  # the second start leaves everything in the files
            member.stop()
            member.start()
        member.stop()
        base = Base(member.data_dir)
        for name, pages in (("fit", most), ("big", most + 1)):
            path = base.folder / str(base.checkpoint.file_numbers[name])
            first = path.read_bytes()[:PAGE]
            with DatabaseFile(path) as file:
                file.write(1, first[:28] + pages.to_bytes(4, "big") + first[32:])
                file.resize(pages)
        member.start()
        with RawClient(member.address) as client:
            with pytest.raises(Refused, match="32 GiB"):
                client.ask(Request.DUMP, "big")
            client.send(Request.DUMP, "fit")
            with client.socket.makefile("rb") as stream:
                head = stream.read(32)
        assert int.from_bytes(head[:4], "little") * 8 == most * PAGE + 40
        assert int.from_bytes(head[24:], "little") == most * PAGE
