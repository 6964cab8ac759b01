"""EXEC_MANY requests to a real member, which has to do what sqlite3 does in a loop; receipts."""

from __future__ import annotations

import atexit
import sqlite3
import struct
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from tempfile import TemporaryDirectory

from dqlite_dbapi.errors import ConnectionLost
from dqlite_dbapi.wire.constants import Request
from dqlite_dbapi.wire.responses import Progress
from dqlite_node import LocalCluster
from tests.support.raw import RawClient
from tests.support.receipts import APPLIED, NOT_APPLIED, UNKNOWN, Enrolled, Outcome

_HEADER = struct.Struct("<IBBH")
#: For rows of values, and how many each row has.
_STATEMENTS = (
    ("INSERT INTO t VALUES (?, ?)", 2),
    ("INSERT OR IGNORE INTO t VALUES (?, ?)", 2),
    ("REPLACE INTO t VALUES (?, ?)", 2),
    ("INSERT INTO t VALUES (?, ?) ON CONFLICT (id) DO UPDATE SET a = a || excluded.a", 2),
    ("UPDATE t SET a = ? WHERE id = ?", 2),
    ("UPDATE OR FAIL t SET id = id + 1 WHERE id > ?", 1),
    ("DELETE FROM t WHERE id = ?", 1),
    ("INSERT INTO t SELECT id + ?, a FROM t LIMIT 2", 1),
)
_NUMBERED = (Request.EXEC_SQL, Request.QUERY_SQL, Request.EXEC_MANY)
_STEPS = (
    "BEGIN",
    "BEGIN /*concurrent*/ DEFERRED",
    "COMMIT",
    "ROLLBACK",
    "INSERT INTO t (a) VALUES (random()) RETURNING *",
    "INSERT OR FAIL INTO t (a) VALUES (random()), (NULL)",
    "UPDATE t SET a = random()",
)
_TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, a NOT NULL)"
_ROWS = "INSERT INTO t VALUES (1, 'a'), (2, 'b'), (5, 'c')"


class Member:
    """A member, and a database in memory with the same rows."""

    def __init__(self) -> None:
        self._folder = TemporaryDirectory()
        self._cluster = LocalCluster(1, directory=self._folder.name)
        self._cluster.start()
        atexit.register(self._cluster.members[0].close, handover=False)
        self._address = self._cluster.addresses[0]
        self._client = RawClient(self._address, "fuzz")
        self._local = sqlite3.connect(":memory:", isolation_level=None)
        for execute in (self._client.execute, self._local.execute):
            execute(_TABLE)

    def judge(self, data: bytes) -> None:
        """Send what `data` says: a body as it is, or rows or statements."""
        if data[0] >= 224:
            self._send_body(data[1:], schema=data[0] % 2)
            return
        for execute in (self._client.execute, self._local.execute):
            execute("DELETE FROM t")
            execute(_ROWS)
            execute("BEGIN" if data[0] % 2 else "SELECT 1")
        if data[0] >= 192:
            self._run_script(data[1:])
        else:
            self._run_rows(*_STATEMENTS[data[0] // 2 % len(_STATEMENTS)], data[1:])
        found = self._client.query("SELECT * FROM t")
        assert found == self._local.execute("SELECT * FROM t").fetchall()
        for execute in (self._client.execute, self._local.execute):
            execute("ROLLBACK" if data[0] % 2 else "SELECT 1")

    def judge_outcome(self, data: bytes) -> None:
        """Send the numbered requests that `data` says, and ask before the last one is answered."""
        self._client.execute(f"DELETE FROM t; {_ROWS}")
        with RawClient(self._address, "fuzz") as raw:
            client = Enrolled(raw)
            for step in data[1:12]:
                client.serial += step * 100
                client.send(_STEPS[step % len(_STEPS)], kind=_NUMBERED[step % len(_NUMBERED)])
                raw.receive()
                if step >= 224:
                    client.renew()
            before = self._client.query("SELECT * FROM t")
            client.send(_STEPS[data[0] % len(_STEPS)], kind=_NUMBERED[data[0] % len(_NUMBERED)])
            found = client.outcome(self._client)
            self._client.execute("BEGIN IMMEDIATE; COMMIT")  # after any write that still waits
            has_changed = self._client.query("SELECT * FROM t") != before
            assert found.status == (APPLIED if has_changed else NOT_APPLIED)
            with suppress(ConnectionLost, ConnectionError):
                answer = raw.receive()
                assert not has_changed or found == (APPLIED, answer.kind, answer.body)
            client.enrolment = data[:56].ljust(56, b"\1")
            assert client.ask(self._client) == Outcome(UNKNOWN)

    def _send_body(self, content: bytes, schema: int) -> None:
        """Send any body. The member may close the connection."""
        body = content + bytes(-len(content) % 8)
        message = _HEADER.pack(len(body) // 8, Request.EXEC_MANY, schema, 0) + body
        client = RawClient(self._address, "other")
        try:
            client.socket.sendall(message)
            client.receive()
        except ConnectionLost:
            pass
        finally:
            client.close()
        assert self._client.query("SELECT 1") == [(1,)]

    def _run_rows(self, sql: str, width: int, content: bytes) -> None:
        values = [None if each == 0 else each % 12 for each in content]
        count = len(values) // width
        if count:
            given = values[: count * width]
            rows = [given[at : at + width] for at in range(0, len(given), width)]
            found = self._client.execute_many(count, sql, *given)
            self._compare(found, [partial(self._local.execute, sql, row) for row in rows])

    def _run_script(self, content: bytes) -> None:
        kinds = "DELETE FROM t WHERE id > {}", "INSERT INTO t VALUES ({}, 'x')"
        texts = [kinds[each % 3 > 0].format(each % 12) for each in content]
        if texts:
            found = self._client.execute_many(0, ";".join(texts))
            self._compare(found, [partial(self._local.execute, text) for text in texts])

    def _compare(self, found: Progress, steps: list[Callable[[], sqlite3.Cursor]]) -> None:
        """Run `steps` up to one that fails; outside of a transaction, nothing is kept then."""
        is_own = not self._local.in_transaction
        if is_own:
            self._local.execute("BEGIN")
        changed = done = 0
        try:
            for step in steps:
                changed += step().rowcount
                done += 1
        except sqlite3.Error as error:
            expected = error
            if is_own:
                self._local.execute("ROLLBACK")
                changed = 0
        else:
            expected = None
            if is_own:
                self._local.execute("COMMIT")
        assert (found.done, found.changed) == (done, changed), found
        assert (found.failure and found.failure.message) == (expected and str(expected)), found
        if expected:
            assert found.failure.code == expected.sqlite_errorcode, found
