"""A database grows beyond 5 GiB, where sizes of 32 bits begin again. This needs 6 GB of memory."""

from __future__ import annotations

import os
from contextlib import closing

import pytest

from dqlite_dbapi import connect
from dqlite_dbapi.wire.log import PAGE
from dqlite_node import LocalCluster
from dqlite_node.data.base.database_file import DatabaseFile
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.log.segments import closed_segments

VALUES = [os.urandom(1_000_000) for _ in range(30)]


def enlarge(directory, pages):
    """Add unused pages to the database of a stopped member. They take no room on the disk."""
    base = Base(directory)
    base.follow(closed_segments(directory)[-1].last, lag=0)
    path = base.folder / "0"
    first = bytearray(path.read_bytes()[:PAGE])
    first[28:32] = pages.to_bytes(4, "big")
    with DatabaseFile(path) as file:
        file.write(1, bytes(first))
        file.resize(pages)


@pytest.mark.timeout(600)
def test_rows_around_the_5_gib_offset_survive_a_restart():
    with LocalCluster(1, kept_history=0) as cluster:
        (member,) = cluster.members
        with closing(connect(cluster.addresses, "app", autocommit=True)) as connection:
            connection.execute("CREATE TABLE t (b)")
        member.stop()
        enlarge(member.data_dir, ((5 << 30) - 10_000_000) // PAGE)
        for values in (VALUES, []):  # the second time from the files
            member.start()
            with closing(connect(cluster.addresses, "app", autocommit=True)) as connection:
                for value in values:
                    connection.execute("INSERT INTO t VALUES (?)", [value])
                assert connection.execute("PRAGMA page_count").fetchone()[0] * PAGE > 5 << 30
                found = [value for (value,) in connection.execute("SELECT b FROM t")]
                assert list(map(hash, found)) == list(map(hash, VALUES))
            member.stop()
