"""Three members as one side of a comparison."""

from __future__ import annotations

import json
import secrets
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import dqlite_dbapi
from benchmarks.contestants.harness import tables
from benchmarks.emulation import Emulation, free_ports
from benchmarks.processes import companion
from benchmarks.servers import Servers
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.log.segments import closed_segments
from dqlite_node.local_cluster import HOST

#: An election takes at least 15 times as long, so members can be frozen for 45 s.
NETWORK_LATENCY_MS = 3000
SEGMENT_SIZE = 8 << 20  #: bytes
MAX_WARM_UP = 6.0  #: seconds
TIMEOUT = 300.0  #: seconds to wait for checkpoints

#: Rewrites 128 kB of a table of 8 MB. Like pages of real rows, they compress to about a third.
#: After larger writes, members would not fill their next segments with zeros.
_FILLER = (
    "REPLACE INTO written VALUES (abs(random() % 64), hex(randomblob(40e3)) || hex(zeroblob(24e3)))"
)


def _log_bytes(directory: Path, after: int = 0) -> int:
    """Return the size of the closed segments that have entries after this one."""
    size = 0
    for segment in closed_segments(directory):
        if segment.last > after:
            with suppress(FileNotFoundError):  # it has just moved to the history
                size += segment.path.stat().st_size
    return size


class Members(Servers):
    """The members of this checkout, or of another one."""

    database = "bench"

    def __init__(
        self, emulation: Emulation, stack: ExitStack, python: Sequence[str], *, secured: bool
    ) -> None:
        """Start them with `python`, the command of a checkout's interpreter. `stack` stops them."""
        self.emulation = emulation
        self._directories = [disk / "data" for disk in emulation.disks]
        self._secret = {"secret": secrets.token_hex(32)} if secured else {}
        self._usual_backlog = 0
        self._start(python, stack)

        self.login = {}
        if secured:
            with dqlite_dbapi.Client([self.address], **self._secret) as client:
                password = client.add_user("bench", databases=[self.database])
            self.login["BENCH_LOGIN"] = f"bench:{password}@"

        with self._connect() as connection:
            for sql in tables(rows=1, blob=0):
                connection.execute(sql)

    def settle(self) -> None:
        """Wait until all closed segments are checkpointed, which members do in a pause."""
        # Followers learn of the last commit from the next one, long before the next heartbeat.
        with self._connect() as connection:
            connection.execute(_FILLER)
        self._wait_for_backlog(0)

    def warm_up(self, work: Callable[[], object] | None = None) -> None:
        """Reach the steady state, in which the log is checkpointed and compressed as it grows.

        New or rested members put that work off for dozens of megabytes. Freeze them right after.
        """
        self._fill_log()

        # The pages of the real work are more scattered, so let them replace the filler.
        if work is not None:
            end_of_filler = closed_segments(self._directories[0])[-1].last
            deadline = time.monotonic() + MAX_WARM_UP
            while self.last_checkpoint() < end_of_filler and time.monotonic() < deadline:
                work()

        self._usual_backlog = self._backlog()

    def catch_up(self) -> None:
        """Wait for checkpoints that have fallen behind by more than a segment."""
        self._wait_for_backlog(self._usual_backlog + SEGMENT_SIZE)

    def last_checkpoint(self) -> int:
        """Return the last entry that the leader has checkpointed."""
        return Base(self._directories[0]).checkpoint.index

    def _start(self, python: Sequence[str], stack: ExitStack) -> None:
        ports = free_ports(stack)
        addresses = [f"{HOST}:{port}" for port in self.emulation.links_to(ports)]
        nodes = [
            {
                "address": addresses[number],
                "bind_address": f"{HOST}:{ports[number]}",
                "data_dir": str(directory),
                "node_id": number + 1,
                "restart": 0,
                "network_latency_ms": NETWORK_LATENCY_MS,
                **self._secret,
            }
            for number, directory in enumerate(self._directories)
        ]

        host = stack.enter_context(companion(*python, "-m", "benchmarks.host"))
        print(json.dumps(nodes), file=host.stdin, flush=True)
        reply = host.stdout.readline()
        if not reply:
            raise OSError("the members did not start")
        self.pids = json.loads(reply)
        self.address = addresses[0]

    def _connect(self) -> closing[dqlite_dbapi.Connection]:
        return closing(
            dqlite_dbapi.connect([self.address], self.database, autocommit=True, **self._secret)
        )

    def _fill_log(self) -> None:
        """Write until the log has the length that members retain, and a checkpoint has run."""
        leader = self._directories[0]
        retained = 2 * Base(leader).kept_log
        before = self.last_checkpoint()
        deadline = time.monotonic() + TIMEOUT

        with self._connect() as connection:
            while self.last_checkpoint() == before or _log_bytes(leader) < retained:
                if time.monotonic() > deadline:
                    raise TimeoutError(f"the leader made no checkpoint in {TIMEOUT:.0f} s")
                connection.execute(_FILLER)

    def _backlog(self) -> int:
        """Return the bytes of log that await a checkpoint on the slowest member."""
        return max(_log_bytes(each, Base(each).checkpoint.index) for each in self._directories)

    def _wait_for_backlog(self, size: int) -> None:
        deadline = time.monotonic() + TIMEOUT
        while self._backlog() > size:
            if time.monotonic() > deadline:
                raise TimeoutError(f"the checkpoints did not catch up in {TIMEOUT:.0f} s")
            time.sleep(0.05)
