"""The members of one situation, a client that writes, and what that client has been told."""

from __future__ import annotations

import logging
import random
import sys
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Any

from dqlite_dbapi import Client, Connection, Error, OperationalError, connect
from dqlite_node import Node, NodeError
from tests.faults import chains
from tests.faults.outages.recording import run
from tests.support.waiting import wait_until

DATABASES = ("one", "two")
PATIENCE = 60.0  #: seconds for anything that has to happen
#: With so short a log, the base follows it and it is cut all the time.
OPTIONS = {"kept_log": 1 << 20, "min_free": 0, "restart": 0, "start_timeout": PATIENCE}
#: `padding` fills the log while the databases stay small. Nothing in `aborted` is ever committed.
TABLES = ("rows", "padding", "aborted")

_numbers = count(1)  # of rows; no number is used twice in a process
_SILENT = logging.NullHandler()


def content(number: int) -> bytes:
    """Return what the row with this number has: from a few bytes to several pages."""
    chance = random.Random(number)
    return chance.randbytes(chance.choice([10, 3000, 20_000]))


def padding(number: int, size: int) -> bytes:
    """Return the padding that is written with the row of this number."""
    return bytes([number % 255 + 1]) * size


class Stage(logging.Handler):
    """Members, each on a disk of its own; it also collects their messages.

    `facts` are the numbers of acknowledged rows, and words for other things that a user was told,
    each with its position in the recording. `window` has the positions between which outages are
    tried, and `watched` the members whose file operations matter there.
    """

    def __init__(
        self, disks: Path, addresses: Sequence[str], log: Path, known: Iterable[object]
    ) -> None:
        """`disks` has the folders 0, 1 and so on. `log`: of the recorder. `known`: older facts."""
        super().__init__()
        self.disks = disks
        self.addresses = list(addresses)
        self.facts: dict[object, int] = dict.fromkeys(known, 0)
        self.window = range(0)
        self.watched: Sequence[int] = ()
        self.is_staggered = False  #: whether the other members come back before the watched ones
        self.members: dict[int, Node] = {}  #: those that were started, and not ended since
        self.started: dict[int, int] = {}  #: the position at which each one's first start ended
        self.messages: list[str] = []
        self._log = log

    def emit(self, record: logging.LogRecord) -> None:
        """Keep a message of a member."""
        self.messages.append(record.getMessage())

    def __enter__(self) -> Stage:
        logging.getLogger("dqlite_node").setLevel(logging.INFO)
        # The judge reads members that have just started, which is worth a warning to others.
        logging.getLogger("dqlite_dbapi.snapshot").addHandler(_SILENT)
        logging.getLogger("dqlite_node").addHandler(self)
        return self

    def __exit__(self, *_exception: object) -> None:
        self.kill(*self.members)
        logging.getLogger("dqlite_node").removeHandler(self)
        logging.getLogger("dqlite_dbapi.snapshot").removeHandler(_SILENT)

    # --- the recording ----------------------------------------------------------------------------

    @property
    def _position(self) -> int:
        return self._log.stat().st_size

    def note(self, fact: object) -> None:
        """Note what holds from now on, whatever happens."""
        self.facts.setdefault(fact, self._position)

    @property
    def acknowledged(self) -> list[int]:
        """The numbers of the rows whose COMMIT has succeeded."""
        return [fact for fact in self.facts if isinstance(fact, int)]

    @contextmanager
    def watch(self, *numbers: int) -> Iterator[None]:
        """Let outages happen during the `with` block, at the file operations on these disks."""
        start, self.watched = self._position, numbers
        yield
        self.window = range(start, self._position)

    # --- members ----------------------------------------------------------------------------------

    def directory(self, number: int) -> Path:
        """Return the data directory of a member."""
        return self.disks / str(number) / "member"

    def start(self, *numbers: int, **options: Any) -> None:
        """Start members at the same time, and wait until they serve; NodeError if one does not."""
        options = {"cluster": self.addresses if self.addresses[1:] else (), **OPTIONS, **options}
        for number in numbers:
            self.members[number] = Node(self.addresses[number], self.directory(number), **options)
        with ThreadPoolExecutor() as pool:
            list(pool.map(self._start, numbers))
        for number in numbers:
            self.members[number].wait_ready(PATIENCE)

    def _start(self, number: int) -> None:
        self.members[number].start()
        self.started.setdefault(number, self._position)

    def stop(self, *numbers: int) -> None:
        """Stop members in order."""
        for number in numbers:
            self.members.pop(number).close(handover=False)

    def kill(self, *numbers: int) -> None:
        """Kill members."""
        for member in [self.members.pop(number) for number in numbers]:
            with suppress(NodeError):  # it has ended already
                member.kill()
            member.close()

    @property
    def running(self) -> list[str]:
        """The addresses of `members`."""
        return [member.address for member in list(self.members.values())]

    def client(self) -> Client:
        """Return a client of the cluster."""
        return Client(self.running, timeout=PATIENCE)

    def leader(self) -> int:
        """Return the number of the leader."""
        with self.client() as client:
            return self.addresses.index(client.leader())

    def has_said(self, words: str) -> bool:
        """Whether a member has logged these words."""
        return any(words in each for each in self.messages)

    @staticmethod
    def command(*words: object) -> None:
        """Run `python -m dqlite_node`; RuntimeError if it fails."""
        run(sys.executable, "-m", "dqlite_node", *words)

    # --- rows -------------------------------------------------------------------------------------

    def connect(self, database: str) -> Connection[Any]:
        """Return a connection to the cluster."""
        return connect(self.running or self.addresses, database, timeout=PATIENCE)

    def write(self, size: int = 0, databases: Sequence[str] = DATABASES) -> None:
        """Commit a row to each database, together with `size` bytes of padding."""
        for database in databases:
            number, give_up = next(_numbers), time.monotonic() + PATIENCE
            while True:
                try:
                    self._insert(database, number, size)
                    break
                except Error:  # on a busy machine the leader may change at any time
                    if time.monotonic() > give_up:
                        raise
                    time.sleep(0.05)

    def extend_chain(self, kinds: Iterable[str], largest: int) -> None:
        """Make a commit of each kind in the first database, and note the places that are told."""
        with closing(connect(self.running, DATABASES[0], autocommit=True, timeout=PATIENCE)) as db:
            for kind in kinds:
                number = next(_numbers)
                link = chains.draw_link(random.Random(number), number, kind, largest)
                try:
                    place = chains.commit(db, link)
                except OperationalError as error:  # on a busy machine the leader may change
                    if not error.is_ambiguous:
                        self.note(("not applied", number))
                    continue
                self.note(number)
                if place is not None:
                    self.note(("place", number, place))

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Write in the background during the `with` block, also before any member is up."""
        has_ended = threading.Event()

        def write() -> None:
            while not has_ended.is_set():
                self.write()
                has_ended.wait(0.05)  # keeps the recording short

        with ThreadPoolExecutor(1) as pool:
            writer = pool.submit(write)
            try:
                yield
            finally:
                has_ended.set()
            writer.result()

    def settle(self) -> None:
        """Write, and wait until all running members have that."""
        self.write()
        with self.client() as client:
            last = client.inspect().entries

            def has_it(address: str) -> bool:
                with suppress(Error):  # it does not answer while it copies
                    return client.inspect(address).entries >= last
                return False

            wait_until(lambda: all(map(has_it, self.running)), PATIENCE)

    def _insert(self, database: str, number: int, size: int) -> None:
        with closing(self.connect(database)) as connection:
            connection.execute("BEGIN")
            for table in TABLES:
                connection.execute(f"CREATE TABLE IF NOT EXISTS {table} (n INTEGER PRIMARY KEY, b)")
            connection.execute("REPLACE INTO rows VALUES (?, ?)", [number, content(number)])
            if size:
                connection.execute("DELETE FROM padding")
                row = [number, padding(number, size)]
                connection.execute("INSERT INTO padding VALUES (?, ?)", row)
            connection.commit()
            self.note(number)
