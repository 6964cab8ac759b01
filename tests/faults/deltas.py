"""Counts the deltas of a trial, to show that its faults have met that code."""

from __future__ import annotations

from dqlite_dbapi import Health, Replication

_AT_START = Replication(0, 0, 0, 0)


class DeltaCount:
    """Sums of the followers' counters. They are lower bounds, since a restart resets a counter."""

    def __init__(self) -> None:
        self.rebuilt = 0
        self.failed = 0
        self._last: dict[str, Replication] = {}

    def add(self, health: Health) -> None:
        """Add what the members have counted since the last call."""
        for member in health.members:
            if (now := member.replication) is None:
                continue
            last = self._last.get(member.address, _AT_START)
            if any(new < old for new, old in zip(now, last, strict=True)):
                last = _AT_START
            self.rebuilt += now.rebuilds - last.rebuilds
            self.failed += now.failed_rebuilds - last.failed_rebuilds
            self._last[member.address] = now

    def __str__(self) -> str:
        return f"deltas {self.rebuilt}, failed rebuilds {self.failed}"
