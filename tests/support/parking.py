"""Raw clients for the tests of concurrent transactions (native/member/replay)."""

from __future__ import annotations

import json
from contextlib import ExitStack

import pytest

from dqlite_dbapi.wire.constants import Request
from tests.support.raw import RawClient, Refused
from tests.support.waiting import wait_until

BEGIN = "BEGIN /*concurrent*/ DEFERRED"
RETRIED = "/*retried*/"
BUSY = 5
CONFLICT = 517
ENDED = 265
ADD = "INSERT INTO t (v) VALUES (?)"
COUNT = "UPDATE counter SET n = n + 1"
_PATIENT = 60_000  # ms
_HASTY = 100  # ms


class Writers(ExitStack):
    """Clients of a database with the tables `t (id, v)` and `counter (n)`.

    `plain` has no concurrent transaction.
    """

    def __init__(self, address: str, database: str) -> None:
        super().__init__()
        self.address = address
        self.database = database
        self.plain = self.open()
        self.plain.execute(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, v UNIQUE); CREATE TABLE other (n);"
            "CREATE TABLE counter (n); INSERT INTO counter VALUES (0)"
        )

    def open(self, patience: int = _PATIENT) -> RawClient:
        """Return another client."""
        return self.enter_context(RawClient(self.address, self.database, 60, patience))

    def begin(self, patience: int = _PATIENT) -> RawClient:
        """Return another client, which has begun a concurrent transaction."""
        client = self.open(patience)
        client.execute(BEGIN)
        return client

    def park(self) -> None:
        """Commit a write that changes no answer, for which the holder has to give the lock up."""
        self.plain.execute("INSERT INTO other VALUES (0)")

    def assert_locked(self) -> None:
        """Fail unless the holder keeps the lock."""
        assert code_of(self.open(_HASTY), "INSERT INTO other VALUES (0)") == BUSY

    def send_to_wait(self, client: RawClient, sql: str, *params: object) -> None:
        """Send a statement, and return when it waits for another concurrent transaction."""
        before = self.counters()["waiting"]
        client.send(Request.QUERY_SQL, 0, sql, params)
        wait_until(lambda: self.counters()["waiting"] > before)

    def counters(self) -> dict[str, int]:
        """Return those of the member."""
        found: dict[str, int] = json.loads(self.ask_member("SELECT dqlite_concurrent()"))
        return found

    def ask_member(self, sql: str, *params: object) -> str:
        """Return the value of a function about the member."""
        with RawClient(self.address) as client:
            found: str = client.read_copy("", sql, *params)[0][0]
        return found


def rows_of(client: RawClient) -> list[tuple[object, ...]]:
    """Return the answer to `send_to_wait`."""
    found: list[tuple[object, ...]] = []
    client.read_part(found)
    return found


def code_of(client: RawClient, sql: str, *params: object) -> int:
    """Return the code with which a statement fails."""
    with pytest.raises(Refused) as caught:
        client.execute(sql, *params)
    return caught.value.code
