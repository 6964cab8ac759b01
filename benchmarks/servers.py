"""What a comparison needs of a side's three servers, whether dqlite's or PostgreSQL's."""

from __future__ import annotations

import os
import signal
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from benchmarks.emulation import Emulation
from benchmarks.processes import processor_time, with_descendants


class Servers(ABC):
    """Three servers, of which the first leads.

    They are frozen between their turns. So their background work neither slows down another side,
    nor gets done while the clock is stopped.
    """

    emulation: Emulation
    pids: list[int]
    address: str  #: of the leader, for clients
    database: str
    login: dict[str, str]  #: environment variables for clients

    @abstractmethod
    def settle(self) -> None:
        """Complete the background work that earlier writes have left."""

    @abstractmethod
    def warm_up(self, work: Callable[[], object] | None = None) -> None:
        """Prepare for measured writes. `work` runs those writes for a moment."""

    @abstractmethod
    def catch_up(self) -> None:
        """Complete the background work that has piled up since `warm_up`."""

    def last_checkpoint(self) -> int:
        """Return a number that grows with each checkpoint, or 0 if that is not observed."""
        return 0

    def counters(self) -> dict[str, float]:
        """Return the seconds of processor time so far, and the counters of the emulation."""
        return {"cpu": processor_time(self.pids), **self.emulation.counters()}

    def freeze(self) -> None:
        """Stop all processes until the next turn."""
        self._signal(signal.SIGSTOP)

    def release(self) -> None:
        """Let the servers run without delays, after their last turn."""
        self.emulation.speed_up()
        self._signal(signal.SIGCONT)

    @contextmanager
    def turn(self) -> Iterator[None]:
        """Let the servers run with the emulated delays, and freeze them afterwards."""
        self.emulation.slow_down()
        self._signal(signal.SIGCONT)
        try:
            yield
        finally:
            self.freeze()

    def _signal(self, number: int) -> None:
        for pid in with_descendants(self.pids):
            with suppress(ProcessLookupError):
                os.kill(pid, number)
