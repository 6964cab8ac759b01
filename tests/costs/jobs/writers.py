"""Jobs in which several clients commit at the same time."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

from tests.costs.jobs.scripts import TABLE, add_items
from tests.support.raw import RawClient
from tests.support.waiting import wait_until


def _commit_together(site, clients, rows):
    """Let each client commit while the follower is paused, as if the link to it were slow."""
    site.prepare(TABLE)
    connections = [site.connect(autocommit=True) for _ in range(clients)]
    for each in connections:
        each.execute("DELETE FROM item")  # the first write costs an enrolment
    leader, follower = site.pair.leader, site.pair.follower

    def count_rows():
        """Only a writer sees the rows of commits that are not confirmed yet."""
        with RawClient(leader.address, site.database, patience=60_000) as observer:
            observer.execute("BEGIN IMMEDIATE")
            return observer.execute(add_items(1)).last_insert_id - 1

    calls = []
    with site.measured(), ThreadPoolExecutor(clients) as threads:
        follower.pause()
        try:
            for each in connections:
                calls.append(threads.submit(each.execute, add_items(rows)))
                wait_until(lambda: count_rows() == rows * len(calls))
        finally:
            follower.resume()
        for call in calls:
            call.result()


def small_commits(site, clients):
    """One row each. Those that wait for the first one share an entry."""
    _commit_together(site, clients, 1)


def bulk_commits(site, clients):
    """100 rows each. Each has its own entry, so that it can be undone alone."""
    _commit_together(site, clients, 100)
