"""The metrics that `serve-status` offers to Prometheus; docs/reference/metrics.md lists them."""

from __future__ import annotations

import time
from collections import Counter as Tally
from collections.abc import Iterator
from pathlib import Path

from prometheus_client import CollectorRegistry, Counter, Histogram
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from dqlite_dbapi import Health, Load, Role
from dqlite_dbapi.cli.status_server.recent_checks import CheckResult
from dqlite_dbapi.util.data_directory import member_folder

_ROLES = (*(role.name.lower() for role in Role), "unknown")
_ROUND_TRIPS = (0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0)
_ELECTIONS = (0.25, 0.5, 1.0, 2.0, 3.0, 5.0, 10.0, 30.0, 60.0)
#: Fields of `PageCache` that are bytes, and those that count.
_CACHE_SIZES = {
    "size": "Memory that the member may use for pages.",
    "used": "Memory that cached pages use.",
    "changed": "Changed pages in the cache that wait for a checkpoint.",
    "overflow": "Changed pages that wait on disk, since the cache is full.",
}
_CACHE_COUNTS = {
    "hits": "Pages read from the cache.",
    "misses": "Pages read from a file.",
    "loop_waits": "How often Raft's event loop has waited for a page.",
}
_REPLICATION_COUNTS = {
    "sent_bytes": "Log entries and heartbeats sent to followers.",
    "sent_deltas": "Entries of which a follower was sent only the changed blocks.",
    "rebuilds": "Entries rebuilt from a leader's deltas.",
    "failed_rebuilds": "Deltas that the leader had to send again as whole entries.",
}
#: For each field of `LoadFigures`: its counter, and what that counts.
_LOAD_COUNTS = {
    "commits": ("commits", "Transactions that have changed something"),
    "reads": ("read_statements", "Statements that have read"),
    "writes": ("write_statements", "Statements that have written"),
    "busy_errors": ("busy_errors", "Requests that have failed with Busy"),
    "lock_held": ("write_lock_held_seconds", "Time for which the write lock was held"),
    "lock_idle": ("write_lock_idle_seconds", "Time for which its holder ran no statement"),
    "lock_wait": ("write_lock_wait_seconds", "Time that writers have waited, added up"),
}


class HealthGauges(Collector):
    """Gauges for the last check, and for the data directory of a member on this machine."""

    def __init__(self, directory: Path | None) -> None:
        """`directory`: the member's data directory; None leaves its gauges out."""
        self._directory = directory
        self.health: Health | None = None
        self._stopped_at: float | None = None  # since when no member writes the archive (monotonic)

    def update(self, health: Health) -> None:
        """Record the result of a check."""
        if health.is_archive_stopped:
            self._stopped_at = self._stopped_at or time.monotonic()
        elif health.leader is not None:
            self._stopped_at = None
        self.health = health

    def collect(self) -> Iterator[Metric]:
        """Yield the current gauges; those of the cluster are missing before the first check."""
        if self.health is not None:
            yield from _members(self.health)
            yield _releases(self.health)
            yield from _settings(self.health)
            yield from self._archive(self.health)
            yield from _clients(self.health)
            yield from _caches(self.health)
            yield from _replication(self.health)
            yield from _commits(self.health)
            yield from _concurrency(self.health)
            yield from _load(self.health)
            yield from _sizes(self.health.load)
            quorum = "1 when the cluster has a leader and a quorum."
            serves = self.health.has_quorum and self.health.leader is not None
            yield GaugeMetricFamily("dqlite_quorum_ok", quorum, value=float(serves))
        if self._directory is not None:
            yield from _directory(member_folder(self._directory))

    def _archive(self, health: Health) -> Iterator[Metric]:
        """A leader without an archive reports no age, so it is measured here."""
        ages = [each.archive_age for each in health.members if each.archive_age is not None]
        if (stopped_at := self._stopped_at) is not None:
            ages.append(time.monotonic() - stopped_at)
        if ages:
            text = "How far the archive lags behind the cluster."
            yield GaugeMetricFamily("dqlite_archive_age_seconds", text, value=max(ages))


def _settings(health: Health) -> Iterator[Metric]:
    text = "1 when the members have different values for the setting."
    differs = GaugeMetricFamily("dqlite_setting_differs", text, labels=["setting"])
    differing = health.differing_settings
    for name in sorted({name for member in health.members for name in member.settings}):
        differs.add_metric([name], float(name in differing))
    yield differs

    if health.voters_wanted is not None:
        text = "Voters that the cluster lacks to reach its target number."
        missing = max(health.voters_wanted - health.voters, 0)
        yield GaugeMetricFamily("dqlite_voters_missing", text, value=missing)

    text = "Addresses at which a member of another cluster answers."
    yield GaugeMetricFamily("dqlite_foreign_nodes", text, value=len(health.strangers))


def _members(health: Health) -> Iterator[Metric]:
    up = GaugeMetricFamily("dqlite_node_up", "1 when the member is available.", labels=["node"])
    leads = GaugeMetricFamily(
        "dqlite_node_is_leader", "1 when the member is the leader.", labels=["node"]
    )
    text = "1 when the member reports a problem; the status page describes it."
    trouble = GaugeMetricFamily("dqlite_node_trouble", text, labels=["node"])
    for member in health.members:
        up.add_metric([member.address], float(member.takes_part))
        trouble.add_metric([member.address], float(bool(member.trouble)))
        leads.add_metric([member.address], float(member.is_leader))
    yield up
    yield trouble
    yield leads

    text = "Days until the member's certificate expires."
    certificates = GaugeMetricFamily("dqlite_certificate_days", text, labels=["node"])
    for member in health.members:
        if member.certificate_days is not None:
            certificates.add_metric([member.address], member.certificate_days)
    yield certificates

    roles = Tally(member.role_name for member in health.members)
    nodes = GaugeMetricFamily("dqlite_cluster_nodes", "Members by role.", labels=["role"])
    for role in _ROLES:
        nodes.add_metric([role], roles[role])
    yield nodes


def _releases(health: Health) -> Metric:
    text = "Always 1; the label has the member's version of dqlite-python."
    info = GaugeMetricFamily("dqlite_node_info", text, labels=["node", "release"])
    for member in health.members:
        if member.release_name is not None:
            info.add_metric([member.address, member.release_name], 1)
    return info


def _clients(health: Health) -> Iterator[Metric]:
    text = "How long a client has held the write lock of a database, from 0.1 s on."
    labels = ["database", "client", "statement"]
    locks = GaugeMetricFamily("dqlite_write_lock_seconds", text, labels=labels)
    for lock in health.write_locks:
        locks.add_metric([lock.database, lock.address, lock.sql], lock.seconds)
    yield locks

    if usage := health.usage:
        for name, text, value in (
            ("dqlite_connections", "Connections of clients to the leader.", usage.connections),
            ("dqlite_connections_max", "The leader's limit of connections.", usage.max_connections),
            ("dqlite_databases", "Databases of the cluster.", usage.databases),
            ("dqlite_databases_max", "The leader's limit of databases.", usage.max_databases),
        ):
            yield GaugeMetricFamily(name, text, value=value)


def _caches(health: Health) -> Iterator[Metric]:
    for family, unit, texts in (
        (GaugeMetricFamily, "_bytes", _CACHE_SIZES),
        (CounterMetricFamily, "", _CACHE_COUNTS),
    ):
        for name, text in texts.items():
            metric = family(f"dqlite_cache_{name}{unit}", text, labels=["node"])
            for member in health.members:
                if member.cache is not None:
                    metric.add_metric([member.address], getattr(member.cache, name))
            yield metric


def _replication(health: Health) -> Iterator[Metric]:
    text = "How far the member's copy lags behind the cluster, at most."
    ages = GaugeMetricFamily("dqlite_copy_age_seconds", text, labels=["node"])
    for member in health.members:
        if member.copy_age is not None:
            ages.add_metric([member.address], member.copy_age)
    yield ages

    for name, text in _REPLICATION_COUNTS.items():
        metric = CounterMetricFamily(f"dqlite_replication_{name}", text, labels=["node"])
        for member in health.members:
            if member.replication is not None:
                metric.add_metric([member.address], getattr(member.replication, name))
        yield metric


def _commits(health: Health) -> Iterator[Metric]:
    for name, text in (
        ("sent", "What the leader has sent of a large COMMIT."),
        ("size", "Size of a large COMMIT in progress."),
    ):
        metric = GaugeMetricFamily(f"dqlite_commit_{name}_bytes", text, labels=["database"])
        for commit in health.commits:
            metric.add_metric([commit.database], getattr(commit, name))
        yield metric


def _concurrency(health: Health) -> Iterator[Metric]:
    """Each leader counts for itself, so a label tells them apart."""
    if health.concurrency is None or health.leader is None:
        return
    for family, name, text in (
        (GaugeMetricFamily, "parked", "Concurrent transactions that have let other writers in."),
        (GaugeMetricFamily, "record_bytes", "Memory for the records of concurrent transactions."),
        (CounterMetricFamily, "replays", "Concurrent transactions that were run again."),
        (CounterMetricFamily, "replayed_statements", "Statements that were run again."),
        (CounterMetricFamily, "conflicts", "Replays in which a result was different."),
    ):
        metric = family(f"dqlite_concurrent_{name}", text, labels=["node"])
        metric.add_metric([health.leader], getattr(health.concurrency, name))
        yield metric


def _load(health: Health) -> Iterator[Metric]:
    """Followers report too, so a series neither ends nor begins at a change of leader."""
    loads = {each.address: each.load for each in health.members if each.load is not None}
    for field, (name, text) in _LOAD_COUNTS.items():
        total = CounterMetricFamily(f"dqlite_{name}", f"{text}, in all databases.", labels=["node"])
        named = CounterMetricFamily(
            f"dqlite_database_{name}", f"{text}, by database.", labels=["node", "database"]
        )
        for address, load in loads.items():
            total.add_metric([address], getattr(load.counters, field))
            for database in load.databases:
                named.add_metric([address, database.name], getattr(database.counters, field))
        yield total
        yield named


def _sizes(load: Load | None) -> Iterator[Metric]:
    if load is None:
        return
    yield GaugeMetricFamily("dqlite_size_bytes", "Size of all databases.", value=load.size)
    text = "Size of a database."
    sizes = GaugeMetricFamily("dqlite_database_size_bytes", text, labels=["database"])
    for database in load.databases:
        sizes.add_metric([database.name], database.size)
    yield sizes


def _directory(path: Path) -> Iterator[Metric]:
    sizes = []
    times = []
    checkpoint_time = 0.0
    for entry in path.rglob("*"):  # data of a removed member is in a folder
        try:
            info = entry.stat()
        except FileNotFoundError:
            continue
        sizes.append(info.st_size)
        times.append(info.st_mtime)
        if entry == path / "base" / "mark":
            checkpoint_time = info.st_mtime

    text = "Size of the member's directory."
    yield GaugeMetricFamily("dqlite_data_dir_bytes", text, value=sum(sizes))
    if times:
        text = "Time since the last checkpoint."
        age = time.time() - (checkpoint_time or min(times))
        yield GaugeMetricFamily("dqlite_snapshot_age_seconds", text, value=max(age, 0.0))


class Metrics:
    """A Prometheus registry that is updated after each check."""

    def __init__(self, directory: Path | None = None) -> None:
        """`directory`: data directory of a member on this machine, for its size and snapshots."""
        self.registry = CollectorRegistry()
        self._gauges = HealthGauges(directory)
        self.registry.register(self._gauges)

        self._changes = Counter(
            "dqlite_leader_changes", "New leaders seen.", registry=self.registry
        )
        self._elections = Histogram(
            "dqlite_election_seconds",
            "Seconds from the last check with the old leader to the first with the new one.",
            buckets=_ELECTIONS,
            registry=self.registry,
        )
        self._requests = Histogram(
            "dqlite_request_seconds",
            "Round trip of requests to members.",
            ["kind"],
            buckets=_ROUND_TRIPS,
            registry=self.registry,
        )
        self._errors = Counter(
            "dqlite_errors", "Problems that checks have found.", ["code"], registry=self.registry
        )

    def add(self, result: CheckResult) -> None:
        """Update the metrics from a check."""
        health = result.health
        self._gauges.update(health)

        for member in health.members:
            if member.round_trip is not None:
                self._requests.labels("health").observe(member.round_trip / 1000)
            if not member.reachable:
                self._errors.labels("unreachable").inc()

        for code, has_failed in (
            ("no_leader", health.leader is None),
            ("no_quorum", not health.has_quorum),
            ("unconfirmed", health.confirmed is False),
        ):
            if has_failed:
                self._errors.labels(code).inc()

        if result.is_new_leader:
            self._changes.inc()
        if result.outage is not None:
            self._elections.observe(result.outage)
