"""What the fuzzers run: each target takes bytes, and whatever it raises is a finding."""

from __future__ import annotations

import itertools
import struct
from collections.abc import Callable, Iterator
from functools import cache

from dqlite_dbapi import _rows
from dqlite_dbapi.backup.dump import Fetch
from dqlite_dbapi.errors import ConnectionLost, Error, InterfaceError
from dqlite_dbapi.nodestore import MemoryNodeStore
from dqlite_dbapi.options import Options, check_database, parse, parse_address
from dqlite_dbapi.protocol import membership as admin
from dqlite_dbapi.protocol.effects import Flow, Into, Limit, Open, Race, RaceResult, SideFlow
from dqlite_dbapi.protocol.session import Session, SessionState
from dqlite_dbapi.wire import pyrows, rows
from dqlite_dbapi.wire.constants import Request
from dqlite_dbapi.wire.requests import encode
from tests.fuzz.fragments import sentence
from tests.fuzz.logins import spoil_login
from tests.fuzz.members import Member
from tests.fuzz.statements import Judge
from tests.fuzz.tunnels import SecuredMember

_DAMAGE = (ValueError, IndexError, struct.error)
_FLOWS = 8
_HEADER = struct.Struct("<IBBH")


def decode_rows(data: bytes) -> None:
    """The row decoders in C and in Python: the same rows or both an error."""
    if not data:
        return
    columns = data[0] % 40
    names = struct.pack("<Q", columns) + b"a".ljust(8, b"\0") * columns
    body = names + data[1:] + bytes(-(len(data) - 1) % 8)
    offset = rows.decode_header(body).offset
    outcomes: list[object] = []
    for decode in (_rows.decode, pyrows.decode):
        found: list[pyrows.Row] = []
        try:
            outcomes.append((decode(body, offset, columns, found), repr(found)))
        except _DAMAGE:
            outcomes.append("damaged")
    assert outcomes[0] == outcomes[1], outcomes
    _decode_answer(_HEADER.pack(len(body) // 8, 7, 0, 0) + body)
    _decode_answer(data[1:])


def _decode_answer(chunk: bytes) -> None:
    answers = [repr(decode(chunk)) for decode in (_rows.decode_answer, pyrows.decode_answer)]
    assert answers[0] == answers[1], answers


def read_session(data: bytes) -> None:
    """Every flow that reads answers: rows, a value, or one of the driver's errors."""
    if len(data) < 2:
        return
    flow_number, cut, stream = data[0], data[1] + 1, data[2:]
    ticks = itertools.count()
    session = Session("h:1", lambda: float(next(ticks)), 1000.0)
    if flow_number % _FLOWS > 1:
        session.to(SessionState.OPENING)
        session.to(SessionState.READY)
    flow = _flow(flow_number % _FLOWS, session)
    try:
        _feed(flow, (stream[at : at + cut] for at in range(0, len(stream), cut)))
    except Error:
        pass
    else:
        assert not session.is_unfinished


def _flow(number: int, session: Session) -> Flow[object]:
    request = encode(Request.EXEC_SQL, 0, "DELETE FROM t", ())
    flows: list[Callable[[], Flow[object]]] = [
        lambda: session.open("db"),
        lambda: session.open(None),
        lambda: _everything(session),
        lambda: session.run_many(request),
        lambda: admin.cluster(session),
        lambda: admin.describe(session),
        lambda: session.call(request),
        lambda: _fetch().at("h:1"),
    ]
    return flows[number]()


class _Nowhere:
    """Keeps nothing of a copy."""

    def begin(self, index: int) -> None:
        """See `copying.Sink`."""

    def write(self, piece: bytes) -> None:
        """See `copying.Sink`."""

    def patch(self, offset: int, piece: bytes) -> None:
        """See `copying.Sink`."""

    def resize(self, size: int) -> None:
        """See `copying.Sink`."""


def _fetch() -> Fetch:
    ticks = itertools.count()
    view, clock = MemoryNodeStore(("h:1",)), lambda: float(next(ticks))
    return Fetch(view, "db", _Nowhere(), 1e6, clock, lambda: 0.5, timeout=1.0)


def _everything(session: Session) -> Flow[int]:
    part = yield from session.query(encode(Request.QUERY_SQL, 0, "SELECT 1", ()))
    count = len(part.rows)
    while part.more:
        part = yield from session.next_chunk()
        count += len(part.rows)
    return count


def _feed(flow: Flow[object], chunks: Iterator[bytes]) -> object:
    """Drive `flow` with `chunks`, and with a closed connection behind them; return its result."""
    rest = b""
    try:
        effect = next(flow)
        while True:
            chunk = rest or next(chunks, b"")
            rest = b""
            if isinstance(effect, Open | Limit):
                rest = chunk
                effect = flow.send(None)
            elif isinstance(effect, SideFlow):
                try:
                    result = _feed(effect.flow, itertools.chain([chunk], chunks))
                except Error as error:
                    effect = flow.throw(error)
                else:
                    effect = flow.send(result)
            elif isinstance(effect, Race):
                effect = flow.send(_race(effect, itertools.chain([chunk], chunks)))
            elif not chunk:
                effect = flow.throw(ConnectionLost("closed"))
            elif isinstance(effect, Into):
                count = min(len(effect.buffer), len(chunk))
                effect.buffer[:count] = chunk[:count]
                rest = chunk[count:]
                effect = flow.send(count)
            else:
                effect = flow.send(chunk)
    except StopIteration as end:
        return end.value


def _race(race: Race, chunks: Iterator[bytes]) -> RaceResult:
    """Feed the flows one after the other, until one succeeds."""
    errors = []
    for flow in race.flows:
        try:
            return RaceResult(_feed(flow(), chunks), ())
        except Error as error:
            errors.append(error)
    return RaceResult(None, tuple(errors))


_secured = cache(SecuredMember)


def send_frames(data: bytes) -> None:
    """Any bytes to a secured member, after the handshake: see `tests.fuzz.tunnels`."""
    if len(data) >= 2:
        _secured().judge(data)


def parse_options(data: bytes) -> None:
    """URLs and addresses: options that can be parsed again to the same, or `InterfaceError`."""
    text = data.decode("utf-8", "replace")
    for target in (text, "dqlite://" + text, [text]):
        try:
            options = parse(target, tls_key_password="hush-hush")
        except InterfaceError as error:
            shown = str(error)
        else:
            shown = repr(options)
            _parse_again(options)
        assert "hush-hush" not in shown


def _parse_again(options: Options) -> None:
    assert parse(options) == options
    assert check_database(options.database) == options.database
    for address in options.addresses:
        assert parse_address(address) == address
        assert "," not in address or address.startswith("@"), address


_judge = cache(Judge)


def judge_statements(data: bytes) -> None:
    """The classifier against SQLite: see `tests.fuzz.statements`."""
    _judge().judge(sentence(data))


_member = cache(Member)


def run_many(data: bytes) -> None:
    """EXEC_MANY requests to a member: see `tests.fuzz.members`."""
    if data:
        _member().judge(data)


def ask_outcome(data: bytes) -> None:
    """Numbered requests to a member, and their outcome: see `tests.fuzz.members`."""
    if data:
        _member().judge_outcome(data)


TARGETS: dict[str, Callable[[bytes], None]] = {
    "rows": decode_rows,
    "session": read_session,
    "gate": send_frames,
    "receipts": ask_outcome,
    "login": spoil_login,
    "options": parse_options,
    "statements": judge_statements,
    "many": run_many,
}
