"""The last health checks and changes of a cluster, as `serve-status` shows them."""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple

from dqlite_dbapi import Change, Client, Error, Health, Inspection, Load, LoadFigures
from dqlite_dbapi.cli.status import describe_change, state_of
from dqlite_dbapi.protocol.health import changes

_LOG_ENTRIES = 50
LOAD_SECONDS = 600.0  #: for which the load is kept
_LOAD_STEP = 2.0  # seconds between its samples, at least
_FAST_INTERVAL = 0.2  # seconds between checks while there is no leader


class Sample(NamedTuple):
    """One check: `at` in seconds since the epoch; round trips in ms, of members that responded."""

    at: float
    state: int
    leader: str | None
    round_trips: dict[str, float]


class LoadSample(NamedTuple):
    """The leader's rates in all databases, and in the one with the busiest lock; or None."""

    at: float
    total: LoadFigures | None
    busiest: LoadFigures | None


class LogEntry(NamedTuple):
    """A change between two checks, in words."""

    at: float
    text: str


class HistoryView(NamedTuple):
    """A copy of the history; `health` is None before the first check.

    `inspections`: the members' reports in the last check, by address. `databases`: their sizes.
    `loads`: those of the last ten minutes.
    """

    health: Health | None
    samples: tuple[Sample, ...]
    log: tuple[LogEntry, ...]
    leader_changes: int
    inspections: dict[str, Inspection]
    databases: dict[str, int]
    loads: tuple[LoadSample, ...] = ()


class CheckResult(NamedTuple):
    """The result of one check. `outage`: seconds without a leader, if a leader is back now."""

    health: Health
    is_new_leader: bool
    outage: float | None


class History:
    """The last checks and changes, oldest first; safe for use by several threads."""

    def __init__(self, size: int, clock: Callable[[], float] = time.time) -> None:
        """`size`: checks to keep; `clock` returns seconds since the epoch."""
        self._lock = threading.Lock()
        self._clock = clock
        self._samples: deque[Sample] = deque(maxlen=size)
        self._loads: deque[LoadSample] = deque()
        self._log: deque[LogEntry] = deque(maxlen=_LOG_ENTRIES)
        self._health: Health | None = None
        self._inspections: dict[str, Inspection] = {}
        self._databases: dict[str, int] = {}
        self._last_leader: str | None = None
        self._last_led = 0.0
        self._leader_changes = 0

    def add(
        self, health: Health, inspections: dict[str, Inspection], databases: dict[str, int]
    ) -> CheckResult:
        """Add a check."""
        now = self._clock()
        trips = {each.address: each.round_trip for each in health.members}
        known = {address: trip for address, trip in trips.items() if trip is not None}

        with self._lock:
            events = [] if self._health is None else changes(self._health, health)
            self._log += [LogEntry(now, describe_change(change)) for change in events]
            self._samples.append(Sample(now, state_of(health), health.leader, known))
            self._add_load(health.load, now)
            result = self._result(health, events, now)
            self._health = health
            self._inspections = inspections
            self._databases = databases
        return result

    def _add_load(self, load: Load | None, now: float) -> None:
        # Only the newest sample may be closer than a step to the one before it.
        if len(self._loads) > 1 and self._loads[-1].at - self._loads[-2].at < _LOAD_STEP:
            self._loads.pop()
        total = load.rates if load else None
        busiest = load.databases[0].rates if load and load.databases else total
        self._loads.append(LoadSample(now, total, busiest))
        while self._loads[0].at < now - LOAD_SECONDS:
            self._loads.popleft()

    def _result(self, health: Health, events: Sequence[Change], now: float) -> CheckResult:
        if health.leader is None:
            return CheckResult(health, is_new_leader=False, outage=None)

        is_new = self._last_leader not in (None, health.leader)
        was_lost = self._last_leader is not None and any(
            change.kind == "leader_changed" and not change.before for change in events
        )
        outage = now - self._last_led if was_lost or is_new else None

        if is_new:
            self._leader_changes += 1
        self._last_leader = health.leader
        self._last_led = now
        return CheckResult(health, is_new, outage)

    def view(self) -> HistoryView:
        """Return a copy."""
        with self._lock:
            return HistoryView(
                self._health,
                tuple(self._samples),
                tuple(self._log),
                self._leader_changes,
                self._inspections,
                self._databases,
                tuple(self._loads),
            )

    @property
    def age(self) -> float:
        """Seconds since the last check; infinite before the first."""
        with self._lock:
            newest = self._samples[-1].at if self._samples else float("-inf")
        return self._clock() - newest


class HealthPoller(threading.Thread):
    """A thread that checks a cluster regularly, and more often while there is no leader."""

    def __init__(
        self,
        client: Client,
        on_check: Callable[[Health, dict[str, Inspection], dict[str, int]], object],
        *,
        interval: float,
        timeout: float,
        database: str | None,
    ) -> None:
        """Call `on_check` after each check, every `interval` seconds.

        `timeout` and `database` are passed to `Client.health`.
        """
        super().__init__(name="dqlite-status", daemon=True)
        self._client = client
        self._on_check = on_check
        self._interval = interval
        self._timeout = timeout
        self._database = database
        self._stopped = threading.Event()

    def run(self) -> None:
        """Check until `stop` is called."""
        pause = 0.0
        while not self._stopped.wait(pause):
            health = self._client.health(self._timeout, database=self._database)
            self._on_check(health, *self._inspect(health))
            pause = self._interval if health.leader else min(self._interval, _FAST_INTERVAL)

    def _inspect(self, health: Health) -> tuple[dict[str, Inspection], dict[str, int]]:
        """Ask each member about itself, and take the databases from the leader's load.

        Without that, the member with the longest log lists them all.
        """
        inspections = {}
        databases: dict[str, int] = {}
        for member in health.members:
            if member.reachable:
                with suppress(Error):  # another program hosts it, or it was lost just now
                    inspections[member.address] = self._client.inspect(member.address)

        if health.load is not None:
            databases = dict(sorted((each.name, each.size) for each in health.load.databases))
        elif inspections:
            newest = max(inspections, key=lambda address: inspections[address].entries)
            with suppress(Error):
                databases = self._client.databases(newest)
        return inspections, databases

    def stop(self) -> None:
        """Stop after the current check."""
        self._stopped.set()
        if self.is_alive():
            self.join(self._timeout + 2.0)
