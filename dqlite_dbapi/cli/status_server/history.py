"""The last health checks and changes of a cluster, as `serve-status` shows them."""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple

from dqlite_dbapi import Change, Client, Error, Health, Inspection
from dqlite_dbapi.cli.status import describe_change, state_of
from dqlite_dbapi.protocol.health import changes

_LOG_ENTRIES = 50
_RATE_SECONDS = 10.0
_MIN_SAMPLES = 2
_FAST_INTERVAL = 0.2  # seconds between checks while there is no leader


class Sample(NamedTuple):
    """One check: `at` in seconds since the epoch; round trips in ms, of members that responded.

    `entries`: how long the log is; 0 if no member reported it.
    """

    at: float
    state: int
    leader: str | None
    round_trips: dict[str, float]
    entries: int = 0


class LogEntry(NamedTuple):
    """A change between two checks, in words."""

    at: float
    text: str


class HistoryView(NamedTuple):
    """A copy of the history; `health` is None before the first check.

    `inspections`: the members' reports in the last check, by address. `databases`: their sizes.
    """

    health: Health | None
    samples: tuple[Sample, ...]
    log: tuple[LogEntry, ...]
    leader_changes: int
    inspections: dict[str, Inspection]
    databases: dict[str, int]

    @property
    def transactions_per_second(self) -> float | None:
        """The rate over the checks of the last ten seconds, or None if it is not known."""
        known = [
            each
            for each in self.samples
            if each.entries and each.at > self.samples[-1].at - _RATE_SECONDS
        ]
        if len(known) < _MIN_SAMPLES:
            return None
        return max(known[-1].entries - known[0].entries, 0) / (known[-1].at - known[0].at)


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
        entries = max((each.entries for each in inspections.values()), default=0)
        now = self._clock()
        trips = {each.address: each.round_trip for each in health.members}
        known = {address: trip for address, trip in trips.items() if trip is not None}

        with self._lock:
            events = [] if self._health is None else changes(self._health, health)
            self._log += [LogEntry(now, describe_change(change)) for change in events]
            self._samples.append(Sample(now, state_of(health), health.leader, known, entries))
            result = self._result(health, events, now)
            self._health = health
            self._inspections = inspections
            self._databases = databases
        return result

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
        """Ask each member about itself, and the one with the longest log for its databases."""
        inspections = {}
        databases: dict[str, int] = {}
        for member in health.members:
            if member.reachable:
                with suppress(Error):  # another program hosts it, or it was lost just now
                    inspections[member.address] = self._client.inspect(member.address)

        if inspections:
            newest = max(inspections, key=lambda address: inspections[address].entries)
            with suppress(Error):
                databases = self._client.databases(newest)
        return inspections, databases

    def stop(self) -> None:
        """Stop after the current check."""
        self._stopped.set()
        if self.is_alive():
            self.join(self._timeout + 2.0)
