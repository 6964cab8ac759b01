"""The cache on systems whose memory pages are larger than those of a database.

`SYSTEM_PAGE=65536 make hazards` runs all tests of this folder with such pages.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from dqlite_node import LocalCluster
from tests.support.large_pages import preload_for_pages
from tests.support.raw import RawClient
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

MIB = 1 << 20
ROWS = 10_000  #: of a page each
FILL = (
    "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?)"
    " INSERT INTO t SELECT i, 0, printf('%.3500c', 'x') FROM n"
)


@pytest.fixture(scope="module", params=[16 << 10, 64 << 10])
def member(request, tmp_path_factory):
    preload = preload_for_pages(request.param, tmp_path_factory.mktemp("pages"))
    with LocalCluster(1, launcher=("env", f"LD_PRELOAD={preload}"), cache_size=256 * MIB) as one:
        yield one.members[0]


@pytest.fixture
def raw(member, database):
    with RawClient(member.address, database, timeout=60) as client:
        client.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, n, body)")
        yield client


def resident(member):
    """Bytes of the process's own memory."""
    status = Path(f"/proc/{member.pid}/status").read_text()
    return int(re.findall(r"RssAnon:\s*(\d+)", status)[0]) << 10


def test_freeing_cache_frames_does_not_corrupt_others_in_the_same_os_page(raw):
    raw.execute(FILL, ROWS)
    for _ in range(2):
        raw.execute("UPDATE t SET n = n + 1 WHERE id % 2 = 0")
        assert raw.query("PRAGMA integrity_check(1)") == [("ok",)]
    assert raw.query("SELECT sum(n), sum(length(body)) FROM t") == [(ROWS, 3500 * ROWS)]


def test_freed_cache_memory_is_returned_to_the_os(member, raw):
    raw.execute("BEGIN")
    raw.execute(FILL, 2 * ROWS)
    peak = resident(member)
    raw.execute("ROLLBACK")
    wait_until(lambda: resident(member) < peak - 40 * MIB)
