"""A log of more than 32 MB, whose index has several parts, on a real member."""

from __future__ import annotations

from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from dqlite_dbapi import OperationalError, connect
from dqlite_node import LocalCluster
from tests.support.pools import wait_until

FILL = "INSERT INTO t SELECT randomblob(100000) FROM json_each(?)"


def test_others_connect_while_a_reader_keeps_the_log_long(single, database):
    with closing(connect(single.addresses, database, autocommit=True)) as reader:
        reader.execute("CREATE TABLE t (b)")
        reader.execute("BEGIN")
        reader.execute("SELECT count(*) FROM t").fetchall()
        with closing(connect(single.addresses, database, autocommit=True)) as writer:
            for _ in range(8):
                writer.execute(FILL, (str(list(range(50))),))
        with closing(connect(single.addresses, database, autocommit=True)) as other:
            found = other.execute("SELECT count(*), sum(length(b)) FROM t").fetchone()
            assert found == (400, 40_000_000)
            other.execute("DELETE FROM t")
    assert single.members[0].crash is None


def keep_the_log_long(member, database, stack):
    """Write 100 MB while a reader's transaction is open; return the writer."""
    reader, writer = (
        stack.enter_context(closing(connect(member.address, database, autocommit=True)))
        for _ in range(2)
    )
    reader.execute("CREATE TABLE t (b)")
    reader.execute("BEGIN")
    reader.execute("SELECT count(*) FROM t").fetchall()
    for _ in range(10):
        writer.execute("INSERT INTO t VALUES (zeroblob(10000000))")
    return writer


def add_reader(member, database, stack):
    connection = stack.enter_context(closing(connect(member.address, database)))
    assert connection.execute("SELECT count(*) FROM t").fetchone() == (10,)


def test_a_long_log_takes_few_mappings_for_each_connection(database):
    """The system grants a process 65,530."""
    with LocalCluster(1) as cluster, ExitStack() as stack:
        (member,) = cluster.members
        maps = Path(f"/proc/{member.pid}/maps")
        keep_the_log_long(member, database, stack)
        before = maps.read_text().count("/memfd:")
        for _ in range(100):
            add_reader(member, database, stack)
        assert maps.read_text().count("/memfd:") - before <= 100 * 3


def test_readers_are_refused_before_a_commit_lacks_mappings(database, tmp_path):
    (tmp_path / "limit").write_text("200")
    script = f'mount --bind {tmp_path}/limit /proc/sys/vm/max_map_count && exec "$@"'
    launcher = ("unshare", "--mount", "--map-root-user", "sh", "-c", script, "sh")
    with LocalCluster(1, launcher=launcher) as cluster, ExitStack() as stack:
        (member,) = cluster.members
        writer = keep_the_log_long(member, database, stack)
        with ExitStack() as readers:
            with pytest.raises(OperationalError, match=r"vm\.max_map_count"):
                [add_reader(member, database, readers) for _ in range(200)]
            wait_until(lambda: "vm.max_map_count" in member.trouble)
            writer.execute("UPDATE t SET b = zeroblob(20000000) WHERE rowid = 1")
        wait_until(lambda: not member.trouble)
        add_reader(member, database, stack)
