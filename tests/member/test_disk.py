"""A member that waits less for its disk still has everything after a crash."""

from __future__ import annotations

import os
from contextlib import closing

import pytest

from dqlite_dbapi import connect
from dqlite_node import Node
from dqlite_node.local_cluster import reserve_port

pytestmark = pytest.mark.slow

CHECK = "SELECT count(*), sum(length(pad)), max(substr(hex(pad), 1, 40)) FROM t"


def test_many_segments_survive_a_crash(tmp_path):
    with reserve_port() as reservation:
        address = f"127.0.0.1:{reservation.getsockname()[1]}"
        member = Node(address, tmp_path)
        with member, closing(connect([member.address], autocommit=True)) as db:
            db.execute("CREATE TABLE t (pad BLOB)")
            for _ in range(40):  # 40 MB: five segments of the log
                db.execute("INSERT INTO t VALUES (?)", (os.urandom(1_000_000),))
            expected = db.execute(CHECK).fetchone()
            member.kill()
            member.start()
            assert db.execute(CHECK).fetchone() == expected
