"""Takes a cluster through each kind of request, a checkpoint, a join and an archive."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from dqlite_dbapi import Client, Error
from dqlite_dbapi.passwords import MEMBER_USER
from dqlite_dbapi.tls import login_context
from dqlite_dbapi.wire.constants import ROWS_PART, LockOperation, Request, Response
from dqlite_dbapi.wire.frames import Frame
from dqlite_node import Node
from dqlite_node.archive.objects import decode_segment
from dqlite_node.restore.archive_reader import Archive
from tests.support.everything import SCHEMA, VALUES
from tests.support.leaders import PATIENT
from tests.support.parking import BEGIN
from tests.support.raft import words
from tests.support.raw import FOREVER, RawClient, Refused
from tests.support.receipts import APPLIED, Enrolled
from tests.support.tunnels import TLSPeer
from tests.support.waiting import wait_until

DATABASE = "app"
TIMEOUT = 300  #: seconds for any step; members may run under valgrind
REUSED = b"\xd3"  #: fills the buffers of a connection between its requests
SAMPLES = (*VALUES, *(unit * size for unit in ("t", b"b") for size in range(1, 10)))
SELECT = "SELECT *, CAST(x'410042' AS TEXT), zeroblob(3) FROM sample"
INSERT = "INSERT INTO sample VALUES (?1, ?1, ?1)"
FILL = "INSERT INTO large SELECT printf('%.*c', 3001 + key, 'x') FROM json_each(?)"
STATEMENTS = (
    "INSERT INTO words SELECT v, v FROM sample",
    "INSERT INTO older SELECT v FROM sample",
    "INSERT INTO boxes VALUES (5, 1.25, 2.5)",
    "INSERT INTO keyed (v) SELECT same(v) FROM sample RETURNING *",
    "SELECT group_concat(v), jsonb_array(1, 'a'), randomblob(3), 'a' REGEXP 'a' FROM sample",
    *("PRAGMA secure_delete = off", "PRAGMA temp.cache_size = 2"),
    "CREATE TEMP TABLE spilled AS SELECT * FROM large ORDER BY 1",
    *("SAVEPOINT s", "DELETE FROM large", "ROLLBACK TO s", "RELEASE s"),
    *("DELETE FROM large WHERE rowid % 3 = 0", "UPDATE large SET v = v || v WHERE rowid % 5 = 0"),
    *("ANALYZE", "VACUUM", "PRAGMA integrity_check", f"/*types*/{SELECT}", f"EXPLAIN {SELECT}"),
    "SELECT v, x'01' FROM large",  # in several parts
)
FAILING = (
    *(f"SELECT {'c' * size}" for size in range(1, 9)),
    "SELECT v, iif(rowid > 9, json('{'), 0) FROM sample",  # after some rows
    "INSERT INTO keyed VALUES (1, 1)",
    "ATTACH 'file' AS other",
)


class Trial:
    """Two members. `requests` and `responses` are those of its raw connections."""

    def __init__(
        self, folder: Path, addresses: Sequence[str], launcher: Sequence[str], secret: str | None
    ) -> None:
        self.requests: set[int] = set()
        self.responses: list[tuple[int, bytes]] = []
        self.secret = secret
        self.archive = folder / "archive"
        self.archive.mkdir()

        options = {
            **PATIENT,
            **dict.fromkeys(("stop_timeout", "connect_timeout"), TIMEOUT),
            **dict.fromkeys(("kept_log", "cache_size"), 1 << 20),
            "launcher": ["env", "DQLITE_PART_PAGES=16", *launcher],
            "functions": ["same/1=copy:copy"],
            "archive": self.archive,
            "archive_interval": 0.1,
            "secret": secret,
            "restart": 0,
        }
        self.first, self.second = (
            Node(address, folder / f"member-{number}", number, **options)
            for number, address in enumerate(addresses, 1)
        )

    def run(self) -> None:
        """Start the members, do all the work, and stop them."""
        with ExitStack() as stack:
            for member in (self.first, self.second):
                stack.callback(member.close, handover=False)
                member.start()
            client = Client(self.first.address, timeout=TIMEOUT, secret=self.secret)
            stack.enter_context(client).leader()
            raw, other = (stack.enter_context(_Connection(self, self.first)) for _ in range(2))

            raw.execute(f"{SCHEMA} CREATE TABLE sample (v, d DATE, b BOOLEAN)")
            raw.execute("CREATE TABLE large (v)")
            self._checkpoint(raw)

            raw.ask(Request.ADD, self.second.id, self.second.address)
            _eventually(lambda: raw.ask(Request.ASSIGN, self.second.id, 0) or True)

            _statements(raw)
            _other_requests(raw, other)
            assert not client.verify(TIMEOUT).has_differences
            client.health()

            last = client.inspect().entries
            raw.execute(INSERT, "last")
            _eventually(lambda: self._archived() > last)

            raw.ask(Request.TRANSFER, self.second.id)
            _eventually(lambda: client.leader() == self.second.address)
            with _Connection(self, self.second) as leader:
                _eventually(lambda: leader.ask(Request.REMOVE, self.first.id) or True)
            assert (self.first.crash, self.second.crash) == (None, None)

    def _checkpoint(self, raw: RawClient) -> None:
        """Write until the log has lost its beginning, so that a new member has to copy files."""
        raw.execute(FILL, str([0] * 300))  # more than the cache

        def is_cut() -> bool:
            raw.execute("DELETE FROM large")
            raw.execute(FILL, str([0] * 100))
            return any(self.first.data_dir.glob("history/*.before")) and not any(
                self.first.data_dir.glob(f"{1:016}-*")
            )

        _eventually(is_cut)

    def _archived(self) -> int:
        archive = Archive(str(self.archive))
        name = max(archive.store.names("000001/log/"), default=None)
        return decode_segment(name, archive.get(name)).last if name else 0


class _Connection(RawClient):
    """Records its messages, and fills the member's buffers with `REUSED` before its requests."""

    def __init__(self, trial: Trial, member: Node) -> None:
        self._trial = trial
        peer: Any = member.address
        if trial.secret:
            peer = TLSPeer(member.address, login_context())
            peer.log_in(MEMBER_USER, trial.secret)
            trial.requests.add(Request.LOGIN)
        super().__init__(peer, DATABASE, TIMEOUT, patience=20_000)

    def fill_buffers(self) -> None:
        super().send(Request.QUERY_SQL, 0, "SELECT ?1" + ", ?1" * 15, (REUSED * 8192,))
        while super().receive().body.endswith(words(ROWS_PART)):
            pass

    def send(self, kind: Request, *values: Any, schema: int = 0) -> None:
        if kind != Request.OPEN:
            self.fill_buffers()
        self._trial.requests.add(kind)
        super().send(kind, *values, schema=schema)

    def receive(self) -> Frame:
        frame = super().receive()
        self._trial.responses.append((frame.kind, bytes(frame.body)))
        return frame


def _eventually(condition: Callable[[], object]) -> None:
    def holds() -> bool:
        with suppress(Error, Refused):  # as during another change of the members
            return bool(condition())
        return False

    wait_until(holds, TIMEOUT, pause=0.2)


def _statements(raw: _Connection) -> None:
    assert raw.execute_many(len(SAMPLES), INSERT, *SAMPLES).done == len(SAMPLES)
    for sql in STATEMENTS:
        raw.query(sql)

    for sql in (SELECT, *FAILING):
        for request in (
            (Request.EXEC_SQL, 0),
            (Request.EXEC_MANY, 1),
            (Request.QUERY_SQL, 0),
            (Request.LINEARIZABLE_QUERY, 0),
            (Request.READ, FOREVER, 0, DATABASE),
            (Request.LONG_READ, FOREVER, 0, DATABASE),
        ):
            raw.send(*request, sql, ())
            fails = raw.receive().kind == Response.FAILURE
            assert fails == (sql in FAILING) or request[0] == Request.READ  # it has a time limit

    for schema in (0, 1):
        statement = raw.ask(Request.PREPARE, 0, f"{INSERT} RETURNING *", schema=schema)[1]
        for kind in (Request.EXEC, Request.QUERY):
            raw.send(kind, 0, statement, (b"b",), schema=schema)
            raw.read()
        raw.ask(Request.FINALIZE, 0, statement)


def _other_requests(raw: _Connection, other: _Connection) -> None:
    for request in (
        *((kind, 0) for kind in (Request.LEADER, Request.CLIENT, Request.INTERRUPT)),
        *((kind, 0) for kind in (Request.DESCRIBE, Request.WEIGHT, Request.OUTCOME)),
        (Request.CLUSTER, 1),
        (Request.DUMP, DATABASE),
        (Request.WAIT, 0, 0),
        (Request.LOCK, LockOperation.ACQUIRE, 0, "name", "client"),
        (Request.LOCK, LockOperation.RELEASE, 0, "name", "client"),
    ):
        raw.send(*request)
        raw.read()

    other.execute(BEGIN)
    other.query("INSERT INTO counted VALUES (1, randomblob(3)) RETURNING *")
    with suppress(Refused):  # under valgrind, the transaction can cost too much for a replay
        raw.execute(INSERT, "causes a replay")
    other.execute("COMMIT")

    # A receipt takes the answer into the log.
    enrolled = Enrolled(other)
    for kind in (Request.EXEC_SQL, Request.QUERY_SQL):
        other.fill_buffers()
        enrolled.write(f"{INSERT} RETURNING *", b"b", kind=kind)
    raw.fill_buffers()
    assert enrolled.outcome(raw).status == APPLIED
