"""What a follower that is behind needs of its link."""

from __future__ import annotations

from contextlib import closing

from dqlite_dbapi import Client, Role, connect
from tests.costs.sites import Pair
from tests.support.leaders import wait_until_level

PAGES = 100


def catch_up(site, commits):
    """Each commit changes one block in each of 100 pages, which is 9 kB for a level follower.

    150 commits are 60 MB of the log, so the leader sends them from its memory and from its disk.
    """
    pair = Pair(site.stack, site.folder)
    addresses = [pair.leader.address, pair.follower.address]
    with Client(addresses, timeout=60) as client:
        client.assign(pair.follower.id, Role.STANDBY)

    with closing(connect(pair.leader.address, autocommit=True, timeout=60)) as db:
        db.execute("CREATE TABLE item (n, body)")
        db.executemany("INSERT INTO item VALUES (1000, randomblob(3000))", [()] * PAGES)
        wait_until_level(addresses)
        before = pair.link.sent_bytes
        pair.follower.pause()
        try:
            for _ in range(commits):
                db.execute("UPDATE item SET n = n + 1")
        finally:
            pair.follower.resume()
    wait_until_level(addresses)
    site.counts = {"catch_up_bytes": pair.link.sent_bytes - before}
