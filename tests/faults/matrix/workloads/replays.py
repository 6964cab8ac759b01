"""Counts the statements that leaders replay during a run."""

from __future__ import annotations

from contextlib import suppress
from threading import Event, Thread

from dqlite_dbapi import Client, Error
from tests.faults.matrix.workloads.clients import Target

INTERVAL = 0.25  #: seconds; what a killed leader has replayed since the last poll is missed


class ReplayCounter:
    """Polls the leader, whose counter begins again with each start of its process."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self._last: dict[str, int] = {}
        self.statements = 0

    def start(self, stopped: Event) -> Thread:
        """Poll in a new thread, until `stopped` is set."""
        thread = Thread(target=self._run, args=(stopped,), daemon=True)
        thread.start()
        return thread

    def _run(self, stopped: Event) -> None:
        with Client(self._target.addresses, **self._target.patient) as client:
            while not stopped.wait(INTERVAL):
                with suppress(Error):
                    self._poll(client)

    def _poll(self, client: Client) -> None:
        health = client.health()
        if health.leader is None or health.concurrency is None:
            return
        count = health.concurrency.replayed_statements
        last = self._last.get(health.leader, 0)
        self.statements += count - last if count >= last else count
        self._last[health.leader] = count
