"""What clients make a member keep in memory. Each job has its own member, which has 256 MiB."""

from __future__ import annotations

from tests.support.small_member import STORE, VALUE, Crowd, finish, small_cluster


def _crowd(site):
    enter = site.stack.enter_context
    return enter(Crowd(enter(small_cluster()), site.database))


def uploads_that_wait_for_the_write_lock(site, clients):
    crowd = _crowd(site)
    crowd.db.execute("BEGIN IMMEDIATE")
    uploads = crowd.fill(clients)
    site.counts = {"buffer_bytes": crowd.messages()["bytes"]}
    crowd.db.execute("COMMIT")
    finish(uploads)


def connections_after_a_large_value(site, clients):
    """Each has sent and received one. All share the spare buffers."""
    crowd = _crowd(site)
    for _ in range(clients):
        assert crowd.connect().execute("SELECT ?", [VALUE]).fetchall() == [(VALUE,)]
    crowd.wait_for(bytes=0)
    site.counts = {"buffer_bytes": crowd.messages()["spare_bytes"]}


def scan_with_a_large_cache_size(site, megabytes):
    """The program asks for a cache of so many MB."""
    db = _crowd(site).db
    db.execute(STORE, [VALUE])
    db.execute(f"PRAGMA cache_size = -{megabytes * 1000}")
    assert db.execute("SELECT length(hex(a)) FROM t").fetchall() == [(2 * len(VALUE),)]
    site.counts = {"cache_bytes": -1024 * db.execute("PRAGMA cache_size").fetchone()[0]}
