"""A member with a database of 30 MB and an archive, which `benchmarks.age` lets grow old."""

from __future__ import annotations

import os
import random
import re
import sqlite3
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import dqlite_dbapi
from benchmarks import archive_requests
from benchmarks.worlds import member_clocks
from dqlite_dbapi.network.sync_io import SyncIO
from dqlite_dbapi.options import parse, split_address
from dqlite_dbapi.protocol import member_queries
from dqlite_dbapi.protocol.effects import Flow, Open
from dqlite_dbapi.protocol.session import Session
from dqlite_node import LocalCluster
from dqlite_node.cli.time_format import NEWEST
from dqlite_node.data.directory.contents import read_identity
from dqlite_node.restore.archive_reader import Archive
from dqlite_node.restore.restore import restore_file
from tests.releases.builds import Release
from tests.support.launchers import of_release, running_first, with_constants
from tests.support.waiting import wait_until

MB = 10**6
CACHE_SIZE = 32 * MB
RATE = 2  #: commits a second, where they come at an ordinary pace
PATIENCE = 900.0  #: seconds
#: With these, the writer gives each transaction a segment, and hardly pauses.
HASTE = {
    "archive.writer.MAX_LARGE": 0,
    "archive.writer.MARGIN": 0,
    "archive.checksums.INTERVAL": 0.02,
    "archive.checksums.INTERVALS": 0,
    "archive.checksums.PER_DATABASE": 0,
}
_AHEAD = 250  #: commits after which a hasty client waits for the archive
_LAG_POLL = 0.05  #: seconds
_ROWS_IN_MB = 4600
_TABLES = """
    CREATE TABLE IF NOT EXISTS customer (id INTEGER PRIMARY KEY, visits, profile);
    CREATE TABLE IF NOT EXISTS visit (id INTEGER PRIMARY KEY AUTOINCREMENT, at UNIQUE, customer);
"""
_CUSTOMERS = """
    WITH n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?)
    INSERT INTO customer SELECT NULL, 0, hex(randomblob(100)) FROM n
"""
_UPDATES = """
    CREATE TRIGGER IF NOT EXISTS counted AFTER INSERT ON visit
    BEGIN UPDATE customer SET visits = visits + 1 WHERE id = new.customer; END
"""


class Cost(NamedTuple):
    """Seconds of processor time, and the requests that a bucket would get."""

    seconds: float
    requests: int

    def __str__(self) -> str:
        return f"{self.seconds:.1f} s, {self.requests:,}"


class Site:
    """The files of the member and of its archive. Each run goes on where the last has ended."""

    def __init__(self, folder: Path, megabytes: int, *, updates: bool) -> None:
        """`updates`: each commit also changes a random old row, beside adding one."""
        self.folder = folder
        self.archive = folder / "archive"
        self.megabytes = megabytes
        self.updates = updates
        self._record = folder / "requests"
        self.archive.mkdir(parents=True, exist_ok=True)
        self._record.write_text("")

    @contextmanager
    def running(self, *, hasty: bool = False, release: Release | None = None) -> Iterator[Run]:
        """Run the member, with this code or that of an earlier `release`."""
        launcher = with_constants(HASTE) if hasty else ()
        if release:
            launcher = (*of_release(release), *launcher)
        else:
            constants = launcher[-1] if launcher else ""
            launcher = running_first(archive_requests.recording_code(self._record) + constants)

        identity = read_identity(self.folder / "member1")
        ports = [split_address(identity.address)[1]] if identity else None
        options: dict[str, Any] = {"archive": self.archive, "cache_size": CACHE_SIZE}
        with (
            LocalCluster(1, directory=self.folder, ports=ports, launcher=launcher, **options) as it,
            closing(Run(self, it)) as run,
        ):
            yield run

    def requests(self) -> Counter[str]:
        """Return the requests since the last call, by thread."""
        return archive_requests.take(self._record)

    def unmerged(self) -> int:
        """Return the number of segments that are not merged."""
        return sum(len(os.listdir(each)) for each in self.archive.glob("*/log"))

    def size(self) -> tuple[int, int]:
        """Return the archive's number of files, and the bytes of disk that they take."""
        files = [each for each in self.archive.rglob("*") if each.is_file()]
        return len(files), sum(each.stat().st_blocks * 512 for each in files)

    def restore(self, at: float, visits: int) -> Cost:
        """Restore the database as it was at the time `at`.

        Raises AssertionError unless it has exactly the first so many visits.
        """
        path = self.folder / "restored.db"
        cost = self._cost(lambda: restore_file(str(self.archive), "app", path, at))
        with closing(sqlite3.connect(path)) as db:
            found = db.execute("SELECT count(*), max(id) FROM visit").fetchone()
        path.unlink()

        if found != (visits, visits):
            raise AssertionError(f"at {at}, count and last id of {visits} visits are {found}")
        return cost

    def check(self) -> Cost:
        """Do what `history --check` does. Raises ArchiveError if the archive is damaged."""
        return self._cost(lambda: Archive(str(self.archive)).check())

    def _cost(self, action: Callable[[], object]) -> Cost:
        self.requests()
        began = time.process_time()
        with archive_requests.recording(self._record):
            action()
        return Cost(time.process_time() - began, self.requests().total())


class Run:
    """The running member, and its one client."""

    def __init__(self, site: Site, cluster: LocalCluster) -> None:
        (address,) = cluster.addresses
        self._site = site
        self._cluster = cluster
        self._db = dqlite_dbapi.connect(address, "app", autocommit=True, timeout=PATIENCE)
        # `Client.health` would cost the member more than the commits between two calls.
        self._io = SyncIO(parse(address))
        self._session = Session(address, time.monotonic, PATIENCE)
        self._io.run(self._open_session())

    def _open_session(self) -> Flow[None]:
        yield Open(self._session.address, PATIENCE)
        yield from self._session.open(None)

    def close(self) -> None:
        """Close the connections."""
        self._io.close()
        self._db.close()

    def grow_to(self, visits: int) -> None:
        """Commit as fast as the archive follows, until the database has so many visits."""
        self._db.executescript(_TABLES)
        for _ in range(self._site.megabytes - self._count("customer") // _ROWS_IN_MB):
            self._db.execute(_CUSTOMERS, (_ROWS_IN_MB,))
        if self._site.updates:
            self._db.execute(_UPDATES)

        for number in range(self._count("visit"), visits):
            self.commit()
            if number % _AHEAD == 0:
                self.await_archive()
        self.await_archive()

    def commit(self) -> None:
        """Add a visit, with a time just before its commit."""
        customer = random.randint(1, self._site.megabytes * _ROWS_IN_MB)
        self._db.execute("INSERT INTO visit VALUES (NULL, ?, ?)", (time.time(), customer))

    def pace(self, is_done: Callable[[], bool]) -> list[float]:
        """Commit at `RATE` until `is_done`; return the archive's greatest lag after each commit."""
        lags: list[float] = []
        began = time.monotonic()
        while not lags or not is_done():
            self.commit()
            lags.append(self._lag() or 0.0)
            while time.monotonic() < began + len(lags) / RATE:
                time.sleep(_LAG_POLL)
                lags[-1] = max(lags[-1], self._lag() or 0.0)
        return lags

    def await_archive(self) -> None:
        """Wait until the archive has all commits."""
        wait_until(lambda: self._lag() == 0, PATIENCE, 0.003)

    def moments(self, count: int) -> list[tuple[float, int]]:
        """Return evenly spaced times, the last of them `now`, each with its number of visits."""
        total = self._count("visit")
        query = "SELECT at, id - 1 FROM visit WHERE id = ?"
        numbers = (total * part // count for part in range(1, count))
        earlier = [row for each in numbers for row in self._db.execute(query, (each,))]
        return [*earlier, (NEWEST, total)]

    def seconds(self) -> float:
        """Return the member's processor time."""
        return time.clock_gettime(*member_clocks(self._cluster))

    def peak_memory(self) -> int:
        """Return the most resident bytes that the member has had."""
        status = Path(f"/proc/{self._cluster.members[0].pid}/status").read_text()
        return int(re.findall(r"VmHWM:\s*(\d+)", status)[0]) * 1024

    def _lag(self) -> float | None:
        """Return the seconds for which the archive has been incomplete, or None while it starts."""
        return self._io.run(member_queries.archive_age(self._session))

    def _count(self, table: str) -> int:
        ((count,),) = self._db.execute(f"SELECT count(*) FROM {table}")
        return int(count)
