"""ENROL, numbered requests and OUTCOME on raw connections (protocol.md, 2.10)."""

from __future__ import annotations

import struct
import time
from typing import Any, NamedTuple

from dqlite_dbapi.wire.constants import Request
from dqlite_dbapi.wire.requests import encode, frame
from tests.support.raw import RawClient

UNKNOWN, PENDING, NOT_APPLIED, APPLIED, TOO_LARGE, PARTLY, TERMINATED = range(7)


class Outcome(NamedTuple):
    """A status, and the type and body of the answer that was kept."""

    status: int
    kind: int = 0
    body: bytes = b""


def numbered(request: bytes, serial: int) -> bytes:
    """Put a serial number into the header of a request."""
    return request[:6] + struct.pack("<H", 0x8000 | serial & 0x7FFF) + request[8:]


class Enrolled:
    """A connection that has enrolled. `serial`: that of its last numbered request."""

    def __init__(self, raw: RawClient) -> None:
        self.raw = raw
        self.serial = 0
        self.renew()

    def renew(self) -> None:
        """Get a new `enrolment`."""
        self.raw.send(Request.ENROL, 0)
        self.enrolment = bytes(self.raw.read().body)

    def send(self, sql: str, *params: Any, kind: Request = Request.EXEC_SQL, rows: int = 0) -> None:
        """Send the next numbered request; `rows` is for EXEC_MANY."""
        self.serial += 1
        self.raw.socket.sendall(numbered(encode(kind, rows, sql, params), self.serial))

    def write(self, sql: str, *params: Any, **options: Any) -> Outcome:
        """Send it, and return its answer as OUTCOME has to repeat it."""
        self.send(sql, *params, **options)
        answer = self.raw.read()
        return Outcome(APPLIED, answer.kind, bytes(answer.body))

    def ask(self, asker: RawClient, ahead: int = 0) -> Outcome:
        """Ask once about the last request, or about one that is so far `ahead` of it."""
        serial = struct.pack("<Q", self.serial + ahead)
        asker.socket.sendall(frame(Request.OUTCOME, serial + self.enrolment))
        body = bytes(asker.read().body)
        status, kind = struct.unpack_from("<2Q", body)
        return Outcome(status, kind, body[16:])

    def outcome(self, asker: RawClient, ahead: int = 0) -> Outcome:
        """Ask until the answer is final."""
        deadline = time.monotonic() + 30
        while (found := self.ask(asker, ahead)).status == PENDING:
            assert time.monotonic() < deadline, "the outcome stays pending"
            time.sleep(0.002)
        return found
