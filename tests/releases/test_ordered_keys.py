"""`ordered_keys=false` on a leader that has concurrent transactions, but not that option."""

from __future__ import annotations

from contextlib import closing

from dqlite_dbapi import connect
from dqlite_node import LocalCluster
from tests.releases.builds import BRANCHES, MERGED
from tests.releases.marks import each_release
from tests.support.launchers import of_release


@each_release(BRANCHES, before_format=MERGED)
def test_older_member_ignores_unordered_keys_and_the_driver_warns_once(release, python_of, own_log):
    python_of(release)  # builds it
    options = {"begin": "concurrent", "ordered_keys": False}
    with (
        LocalCluster(1, launcher=of_release(release)) as cluster,
        closing(connect(cluster.addresses, **options)) as one,
        closing(connect(cluster.addresses, **options)) as other,
    ):
        one.executescript("CREATE TABLE t (id INTEGER PRIMARY KEY)")
        one.execute("INSERT INTO t DEFAULT VALUES")
        other.execute("INSERT INTO t DEFAULT VALUES")
        other.commit()
        one.commit()
        assert one.execute("SELECT id FROM t").fetchall() == [(1,), (2,)]
    assert sum("ordered_keys=false has no effect" in text for text in own_log.messages) == 1
