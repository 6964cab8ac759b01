"""A client that sends whatever it is told, as a program without this driver could."""

from __future__ import annotations

import json
import socket
from typing import Any

from dqlite_dbapi.errors import ConnectionLost
from dqlite_dbapi.options import split_address
from dqlite_dbapi.wire import responses, rows
from dqlite_dbapi.wire.constants import ROWS_PART, Request, Response
from dqlite_dbapi.wire.frames import Frame, FrameBuffer
from dqlite_dbapi.wire.requests import HANDSHAKE, encode

FOREVER = 2**64 - 1  #: ms


class Refused(Exception):
    """A FAILURE, with its `code` and `text`."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(code, text)
        self.code = code
        self.text = text


class RawClient:
    """One socket to one member. Reads raise `ConnectionLost` if the member closes it."""

    def __init__(
        self,
        address: str | socket.socket,
        database: str | None = None,
        timeout: float = 60,
        patience: int = 0,
    ) -> None:
        """`address` may be a connected socket. `patience`: ms to wait for another writer."""
        if isinstance(address, str):
            address = socket.create_connection(split_address(address), timeout)
        self.socket = address
        self._buffer = FrameBuffer()
        self.socket.sendall(HANDSHAKE)
        if database is not None:
            try:
                self.ask(Request.OPEN, database, patience, "")
            except BaseException:
                self.close()
                raise

    def send(self, kind: Request, *values: Any, schema: int = 0) -> None:
        """Send a request and leave its answer on the way."""
        self.socket.sendall(encode(kind, *values, schema=schema))

    def receive(self) -> Frame:
        """Receive one message, which may be a FAILURE."""
        while (frame := self._buffer.next_frame()) is None:
            if self._buffer.is_long:
                with self._buffer.get_buffer() as room:
                    count = self.socket.recv_into(room)
                self._buffer.filled(count)
            else:
                data = self.socket.recv(1 << 16)
                count = len(data)
                self._buffer.feed(data)
            if not count:
                raise ConnectionLost("the member closed the connection")
        return frame

    def read(self) -> Frame:
        """Receive one message; a FAILURE is raised as `Refused`."""
        frame = self.receive()
        if frame.kind == Response.FAILURE:
            raise Refused(*responses.decode_failure(frame.body))
        return frame

    def ask(self, kind: Request, *values: Any, schema: int = 0) -> Any:
        """Send a request and return its decoded answer."""
        self.send(kind, *values, schema=schema)
        return responses.decode(self.read())

    def execute(self, sql: str, *params: object) -> responses.Result:
        """Run a statement by EXEC_SQL."""
        found: responses.Result = self.ask(Request.EXEC_SQL, 0, sql, params)
        return found

    def execute_many(self, rows: int, sql: str, *values: object) -> responses.Progress:
        """Run a statement by EXEC_MANY, with the `values` of all rows; 0 rows: many statements."""
        self.send(Request.EXEC_MANY, rows, sql, values, schema=1)
        return responses.decode_progress(self.receive())

    def query(self, sql: str, *params: object) -> list[Any]:
        """Run a statement by QUERY_SQL and return all rows."""
        self.send(Request.QUERY_SQL, 0, sql, params)
        found: list[Any] = []
        while self.read_part(found):
            pass
        return found

    def read_copy(
        self,
        database: str,
        sql: str,
        *params: object,
        age: int = FOREVER,
        entries: int = 0,
        schema: int = 0,
        kind: Request = Request.READ,
    ) -> list[Any]:
        """Run a SELECT by READ or LONG_READ, on the copy that the member has; `age` in ms."""
        self.send(kind, age, entries, database, sql, params, schema=schema)
        found: list[Any] = []
        assert not self.read_part(found)
        return found

    def databases(self) -> list[str]:
        """Return the names of the member's databases, oldest first."""
        names: list[str] = []
        last = 0
        while part := json.loads(self.read_copy("", "SELECT dqlite_sizes(?)", last)[0][0]):
            names += [name for _, _, name in part]
            last = part[-1][0]
        return names

    def read_part(self, found: list[Any]) -> bool:
        """Append the rows of the next part to `found`; whether another one follows."""
        frame = self.read()
        names, offset = rows.decode_header(frame.body)
        rows.decode_rows(frame.body, offset, len(names), found, frame.blob, False)
        return frame.body.endswith(ROWS_PART.to_bytes(8, "little"))

    def close(self) -> None:
        """Close the socket."""
        self.socket.close()

    def __enter__(self) -> RawClient:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()
