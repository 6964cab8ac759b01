"""Runs `stale` and `session` reads on the nearest replica."""

from __future__ import annotations

from collections.abc import Sequence
from time import monotonic

from dqlite_dbapi.core.definitions import DefinitionCache, note_failure
from dqlite_dbapi.core.rows import Parameters, RowBuffer
from dqlite_dbapi.core.time_parameters import definitions_query, spelled, time_slots
from dqlite_dbapi.embedded_member import store_of
from dqlite_dbapi.errors import Error
from dqlite_dbapi.network.async_io import AsyncIO
from dqlite_dbapi.network.async_tasks import close_on_gc
from dqlite_dbapi.options import Options
from dqlite_dbapi.protocol.replica_reads import Freshness, ReplicaSession
from dqlite_dbapi.sql import Statement, bind
from dqlite_dbapi.sql.statement import lookup
from dqlite_dbapi.types import PARSE_DECLTYPES, Adapters


class AsyncReplicaReader:
    """Runs SELECTs on replicas of one database. Not safe for concurrent use."""

    def __init__(self, options: Options, address: str = "") -> None:
        """`address`: the only member to ask, if it is not the nearest."""
        self._io = AsyncIO(options)
        self._session = ReplicaSession(store_of(options), options.database, monotonic, address)
        self._is_typed = bool(options.detect_types & PARSE_DECLTYPES)
        self._definitions = DefinitionCache()
        close_on_gc(self)

    @property
    def address(self) -> str:
        """The member that answers; "" before the first read and after it was lost."""
        return self._session.address

    async def read(
        self, statement: Statement, values: Sequence[object], freshness: Freshness, deadline: float
    ) -> RowBuffer | None:
        """Return the rows of a SELECT; None if it has to run at the leader.

        `deadline`: in monotonic time. Errors of the statement are those of the driver.
        """
        flow = self._session.select(statement, values, freshness, deadline, is_typed=self._is_typed)
        try:
            chunk = await self._io.run(flow)
        except BaseException as error:
            if not isinstance(error, Error) or error.is_disconnect:
                self._io.close()  # a response may still arrive
            else:
                note_failure(error)
            raise
        return chunk and RowBuffer(chunk.names, chunk.rows, chunk.more, chunk.head)

    async def query(
        self, sql: str, parameters: Parameters, staleness: float, timeout: float
    ) -> RowBuffer | None:
        """Like `read`, for a program without a connection; `staleness` and `timeout` in seconds."""
        statement, adapters = lookup(sql), Adapters()
        values = bind(statement, parameters)
        limits = Freshness(staleness), monotonic() + timeout
        if slots := time_slots(values, adapters):
            definitions = self._definitions.current()
            if (named := definitions.of_statement(sql)) is None:
                if (stored := await self.read(definitions_query(sql), (), *limits)) is None:
                    return None
                named = definitions.learn_statement(sql, stored.take_all())
            values = spelled(statement, values, slots, named.time_columns)
        return await self.read(statement, adapters.adapt_all(values), *limits)

    def cancel(self) -> None:
        """Cancel the running read, which raises `Interrupted`."""
        self._io.cancel()

    def close(self) -> None:
        """Close the socket; may be called again, and from any thread."""
        self.cancel()
        self._io.close()
