"""What a program has set on its connection, and a new session lacks: PRAGMAs, zone and stubs."""

from __future__ import annotations

import re
import time
from typing import Any

from dqlite_dbapi.core.rows import RowBuffer
from dqlite_dbapi.core.time_zone import offset, zone_text
from dqlite_dbapi.errors import NotSupportedError
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.protocol.session import Session
from dqlite_dbapi.sql import Kind, Statement
from dqlite_dbapi.sql.identifiers import fold
from dqlite_dbapi.sql.statement import Pragma, lookup
from dqlite_dbapi.sql.tokenizer import used_names

#: PRAGMAs that change a connection's state on the server and are repeated after a reconnect.
#: Members ignore the values of other settings, or store them in the database.
_SESSION_PRAGMAS = frozenset(
    {
        *("analysis_limit", "automatic_index", "cache_size", "case_sensitive_like"),
        *("cell_size_check", "encoding", "full_column_names"),
        *("ignore_check_constraints", "legacy_alter_table", "max_page_count"),
        *("recursive_triggers", "reverse_unordered_selects", "secure_delete"),
        *("short_column_names", "temp_store", "threads", "trusted_schema", "writable_schema"),
    }
)
#: The parameter count that marks a collation.
COLLATION = -2
_NEEDS_NO_FUNCTION = frozenset(Kind) - {Kind.READ, Kind.WRITE, Kind.SCHEMA}
_QUERY_ONLY = lookup("PRAGMA query_only = 1")
_READ_SCHEMA = lookup("SELECT group_concat(sql, ';') FROM sqlite_master")
_TIME_FUNCTION = re.compile(r"(date|time|julianday|unixepoch)\s*\(", re.IGNORECASE)
_HALF_YEAR = 183 * 86400  # seconds
#: SQLite's results for the PRAGMAs that members skip: column names and rows.
_SKIPPED_PRAGMAS: dict[str, tuple[tuple[str, ...], tuple[Any, ...]]] = {
    "wal_checkpoint": (("busy", "log", "checkpointed"), ((0, 0, 0),)),
    "optimize": (("optimize",), ()),
}


def program_pragma(text: str) -> Statement:
    """Return the PRAGMA that tells a member what the program has set (protocol.md, 2.4)."""
    quoted = text.replace("'", "''")
    return lookup(f"PRAGMA dqlite_program = '{quoted}'")


class SessionSettings:
    """The settings of one connection, which outlast its sessions."""

    def __init__(self) -> None:
        # PRAGMAs that each new session repeats: their messages by name.
        self.pragmas: dict[str, bytes] = {}
        # The program's functions that the members lack, by name and parameter count: the error for
        # statements that need them. `pragmas` has the PRAGMAs that install the stubs.
        self.stubs: dict[tuple[str, int], NotSupportedError] = {}
        self._schema_read: Session | None = None  # see `_check_stubs`
        self._schema_uses: tuple[set[str], set[str]] = (set(), set())

        # The values of the last PRAGMA foreign_keys, and of the last one that had an effect.
        self.wants_keys = self.are_keys_on = True
        self.zone_names: object = None  # `time.tzname` when the time zone was last sent
        self._zone_checked: Session | None = None  # see `_check_zone`
        # The highest data_version returned so far, and the offset added to this session's values.
        self._last_version = self._version_offset = 0

    @property
    def is_read_only(self) -> bool:
        """Whether PRAGMA query_only is on."""
        return self.pragmas.get("query_only") == _QUERY_ONLY.request

    def record(self, statement: Statement, pragma: Pragma, *, in_transaction: bool) -> None:
        """Remember a statement that has set a PRAGMA, if the next session needs it."""
        if pragma.name == "foreign_keys":
            self.wants_keys = pragma.is_on
            if not in_transaction:  # else SQLite ignores it; but see `core.foreign_keys`
                self.pragmas[pragma.name], self.are_keys_on = statement.request, pragma.is_on
        elif pragma.name == "query_only":  # for all schemas; one spelling, for `is_read_only`
            self.pragmas[pragma.name] = lookup(f"PRAGMA query_only = {pragma.is_on:d}").request
        elif pragma.name in _SESSION_PRAGMAS and pragma.schema in ("", "main"):
            self.pragmas[pragma.name] = statement.request
        elif pragma.name in _SESSION_PRAGMAS and pragma.schema == "temp":  # attached ones are lost
            self.pragmas[f"temp.{pragma.name}"] = statement.request

    def next_session(self) -> None:
        """Note that the connection has a new session, whose data_version counts from 1."""
        self._version_offset = self._last_version

    def pragma_rows(self, name: str, received: RowBuffer, busy_timeout: float) -> RowBuffer:
        """Return the result that SQLite would give for a PRAGMA that members do not run."""
        if name == "busy_timeout":  # this connection waits for other writers, and not the member
            return RowBuffer(received.names, [(round(busy_timeout * 1000),)], more=False)
        if name == "data_version" and (name in received.names or len(received.names) == 1):
            column = received.names.index(name) if name in received.names else 0
            received.rows[:] = [self._with_version(row, column) for row in received.rows]
        if name in _SKIPPED_PRAGMAS and not received.names:
            names, rows = _SKIPPED_PRAGMAS[name]
            return RowBuffer(names, list(rows), more=False)
        return received

    def _with_version(self, row: tuple[Any, ...], column: int) -> tuple[Any, ...]:
        """Return the row with a data_version that no earlier session has returned.

        Otherwise a program that waits for a new value would miss commits during the reconnect.
        """
        if not isinstance(row[column], int):
            return row
        version = row[column] + self._version_offset
        self._last_version = max(self._last_version, version)
        return (*row[:column], version, *row[column + 1 :])

    def sync(self, session: Session, statement: Statement) -> Flow[None]:
        """Send or check the program's time zone and functions, if `statement` needs them."""
        if self.zone_names is not time.tzname:
            yield from self._send_zone(session)
        if statement.uses_zone and _TIME_FUNCTION.search(statement.text):  # else 'UTC' is data
            yield from self._check_zone(session)
        if self.stubs and not session.is_ours:
            yield from self._check_stubs(session, statement)

    def _send_zone(self, session: Session) -> Flow[None]:
        """Send the member the time zone, which the program has changed with `time.tzset`."""
        names = time.tzname
        yield from session.call(program_pragma(zone_text()).request)
        self.zone_names = names

    def _check_zone(self, session: Session) -> Flow[None]:
        """Raise an error if the member cannot adopt the program's time zone, and has another."""
        if session.is_ours or self._zone_checked is session:
            return

        now = int(time.time())
        times = (now, now + _HALF_YEAR)
        offsets = (f"strftime('%s', {at}, 'unixepoch', 'localtime') - {at}" for at in times)
        chunk = yield from session.query(lookup(f"SELECT {', '.join(offsets)}").request)
        if chunk.rows != [tuple(map(offset, times))]:
            raise NotSupportedError(
                "'localtime' and 'utc' in SQL would use the time zone of a plain libdqlite member,"
                " which differs from the program's",
                address=session.address,
                hint="give the member the program's TZ, or convert the times in Python",
            )
        self._zone_checked = session

    def _check_stubs(self, session: Session, statement: Statement) -> Flow[None]:
        """Reject a statement that may need a missing function, if the member has no stubs.

        It may need the function if either the statement or the schema uses it.
        """
        if statement.kind in _NEEDS_NO_FUNCTION:
            return

        if self._schema_read is not session:
            chunk = yield from session.query(_READ_SCHEMA.request)
            if chunk.more:  # a long row fills a chunk
                yield from session.next_chunk()
            self._schema_uses = used_names(str(chunk.rows[0][0]))
            self._schema_read = session

        for (name, parameters), error in self.stubs.items():
            kind = parameters == COLLATION
            if name in self._schema_uses[kind] or (
                name in fold(statement.text) and name in used_names(statement.text)[kind]
            ):
                address = session.address
                raise NotSupportedError(error.message, address=address, hint=error.hint)
