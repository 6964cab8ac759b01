"""Members that start, join or come back in the middle of a large COMMIT stay within their memory.

DQLITE_LARGE_MB sets the size of the transaction. It needs ten times as much disk.
"""

from __future__ import annotations

import filecmp
import logging
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

import pytest

from dqlite_dbapi import Client, connect
from dqlite_dbapi.snapshot import dump
from dqlite_node import LocalCluster, Node
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.log.segments import closed_segments
from dqlite_node.local_cluster import reserve_port
from dqlite_node.process.memory_budget import MAX_OVERHEAD
from tests.faults.replicas import replicas_agree
from tests.support.waiting import wait_until

MIB = 1 << 20
SIZE = int(os.environ.get("DQLITE_LARGE_MB", "400")) * MIB
OPTIONS = {"cache_size": 16 * MIB, "network_latency_ms": 100}
KEPT = 2 * min(max(SIZE // 8, 32 * MIB), 256 * MIB)  #: twice the default of `kept_log`
PATIENCE = 240 + SIZE / MIB / 4
FILL = (
    "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?)"
    " INSERT INTO t SELECT randomblob(100000) FROM n"
)


def log_size(member):
    size = 0
    for segment in closed_segments(member.data_dir):
        with suppress(FileNotFoundError):
            size += segment.path.stat().st_size
    return size


def peak_memory(member):
    lines = Path(f"/proc/{member.pid}/status").read_text().splitlines()
    return next(int(each.split()[1]) << 10 for each in lines if each.startswith("VmHWM"))


def fill(addresses):
    with closing(connect(addresses, "app", autocommit=True, timeout=PATIENCE)) as connection:
        connection.execute("CREATE TABLE t (b)")
        connection.execute(FILL, [SIZE // 100_000])


def file_of(member):
    base = Base(member.data_dir)
    return base.folder / str(base.checkpoint.file_numbers.get("app"))


def has_followed(member):
    mark, path = Base(member.data_dir).checkpoint, file_of(member)
    return mark.index == mark.begun and path.exists() and path.stat().st_size > SIZE


@pytest.mark.timeout(3 * PATIENCE)
def test_members_restart_and_join_in_bounded_memory_during_a_large_commit(tmp_path, caplog):
    """One is killed, loses its note of what is committed, and misses more than is in memory."""
    caplog.set_level(logging.INFO, "dqlite_node")
    with (
        LocalCluster(3, **OPTIONS) as cluster,
        Client(cluster.addresses) as client,
        reserve_port() as reserved,
        ThreadPoolExecutor(1) as pool,
    ):
        leader, place = client.leader(), (cluster.leader_index() + 1) % 3
        killed, first = cluster.members[place], cluster.members[cluster.leader_index()]
        address = f"127.0.0.1:{reserved.getsockname()[1]}"
        filling = pool.submit(fill, cluster.addresses)
        wait_until(lambda: log_size(killed) > SIZE * 0.45, PATIENCE)
        cluster.kill(place)
        (killed.data_dir / "base/committed").unlink()
        wait_until(lambda: log_size(first) > SIZE * 0.6, PATIENCE)
        with closing(Node(address, tmp_path / "4", cluster=cluster.addresses, **OPTIONS)) as new:
            new.start()
            begun = time.monotonic()
            cluster.restart(place)
            print(f"\nstart with {log_size(killed) // MIB} MiB: {time.monotonic() - begun:.1f} s")
            print(f"the COMMIT was {'over' if filling.done() else 'under way'} then")
            filling.result()
            ended, members = time.monotonic(), [*cluster.members, new]
            new.wait_ready(PATIENCE)
            dump(cluster.addresses, tmp_path / "backup", "app")
            wait_until(lambda: all(map(has_followed, members)), PATIENCE)
            wait_until(lambda: max(map(log_size, members)) < KEPT + 16 * MIB, PATIENCE)
            print(f"from the COMMIT until all logs are cut: {time.monotonic() - ended:.1f} s")
            peaks = {each.address: peak_memory(each) // MIB for each in members}
            print(f"peaks in MiB: {peaks}; leader {leader}, killed {killed.address}")
            assert all(filecmp.cmp(file_of(first), file_of(it), shallow=False) for it in members)
            assert (tmp_path / "backup").stat().st_size == file_of(first).stat().st_size
            assert max(peaks.values()) * MIB < OPTIONS["cache_size"] + MAX_OVERHEAD
        assert client.leader() == leader
    assert f"member {killed.address} has copied" not in caplog.text


@pytest.mark.parametrize("rows", [10, 120], ids=["ordinary", "in parts"])
def test_a_member_joins_beside_a_writer_that_never_pauses(rows, tmp_path, caplog):
    """It copies once, although the leader keeps less of its log than one transaction has."""
    caplog.set_level(logging.INFO, "dqlite_node")
    options, stop = {"kept_log": MIB, "kept_history": 0}, threading.Event()

    def write(addresses):
        with closing(connect(addresses, "app", autocommit=True)) as connection:
            connection.execute("CREATE TABLE t (b)")
            connection.execute(FILL, [rows])
            while not stop.is_set():
                connection.execute("UPDATE t SET b = randomblob(100000)")

    with (
        LocalCluster(1, **options) as cluster,
        reserve_port() as reserved,
        ThreadPoolExecutor(1) as pool,
    ):
        address = f"127.0.0.1:{reserved.getsockname()[1]}"
        writing = pool.submit(write, cluster.addresses)
        with closing(Node(address, tmp_path / "2", cluster=cluster.addresses, **options)) as new:
            try:
                wait_until(
                    lambda: "app" in Base(cluster.members[0].data_dir).checkpoint.file_numbers, 60
                )
                new.start()
                new.wait_ready(90)
            finally:
                stop.set()
                writing.result()
            assert replicas_agree([*cluster.addresses, address], "app")
    assert caplog.text.count("has copied") == 1
