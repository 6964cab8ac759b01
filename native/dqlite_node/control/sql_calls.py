"""The SQL methods of `Node`. Statements go to the current leader."""

from __future__ import annotations

import threading
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import dqlite_dbapi
from dqlite_dbapi import Client, Connection, NoLeader
from dqlite_dbapi.replica_reads import ReplicaReader
from dqlite_dbapi.util.data_directory import member_folder
from dqlite_node.cluster.member_list import prefer_cluster
from dqlite_node.data.directory.contents import read_cluster
from dqlite_node.errors import ClusterQuorumLostError, NodeError, NodeNotRunningError

Parameters = Sequence[object] | Mapping[str, object] | None
CONSISTENCIES = ("leader", "strong", "linearizable", "stale")
HEALTH_TIMEOUT = 1.0  #: seconds to find out whether there is a quorum
Row = dict[str, Any]


class SqlCalls:
    """`open_db`, `exec`, `query` and transactions; a lock lets one thread in at a time.

    Connections are opened on first use, and kept until `close_databases`.
    """

    def __init__(self, others: Sequence[str], timeout: float) -> None:
        # No docstring, which editors would show for `Node`. `others`: addresses of other members.
        # `timeout`: seconds for a call, with failovers.
        self._others = tuple(others)
        self._sql_timeout = timeout
        self._sql_lock = threading.RLock()
        self._database: str | None = None
        self._connections: dict[str, Connection[Row]] = {}
        self._replica_readers: dict[str, ReplicaReader] = {}

    @property
    def is_running(self) -> bool:
        """Whether the member runs; the class that inherits defines it."""
        raise NotImplementedError

    @property
    def data_dir(self) -> Path:
        """The member's data directory; the class that inherits defines it."""
        raise NotImplementedError

    @property
    def address(self) -> str:
        """The member's address; the class that inherits defines it."""
        raise NotImplementedError

    @property
    def client_options(self) -> dict[str, Any]:
        """Options of the driver; the class that inherits defines them."""
        raise NotImplementedError

    @property
    def _addresses(self) -> tuple[str, ...]:
        return (self.address, *self._others)

    def open_db(self, name: str) -> None:
        """Choose the database for the calls below; the first write creates it.

        Args:
            name: The name of the database.

        Raises:
            NodeError: A transaction is open in another database.
            NodeNotRunningError: The member is not running.
            InterfaceError: The name is invalid.
        """
        with self._sql_lock:
            self._require_running()
            if self._database is not None and self._database != name:
                current = self._connections.get(self._database)
                if current is not None and current.executor.transaction.is_open:
                    raise NodeError(f"commit first: a transaction is open in {self._database!r}")

            dqlite_dbapi.parse_options(self.address, name)  # only to check the name
            self._database = name

    def exec(self, sql: str, params: Parameters = None) -> tuple[int, int]:
        """Run a statement. Without `begin`, it is committed at once.

        Args:
            sql: The statement.
            params: The values for its placeholders, as a sequence or a mapping.

        Returns:
            The last inserted row id and the number of affected rows, each 0 if there is none.

        Raises:
            ClusterQuorumLostError: Too few voters are up.
            NodeError: The member is not running, or `open_db` was not called.
            dqlite_dbapi.Error: The statement has failed.
        """
        with self._sql_lock:
            cursor = self._execute(sql, params)
            return cursor.lastrowid or 0, max(cursor.rowcount, 0)

    def query(
        self,
        sql: str,
        params: Parameters = None,
        *,
        consistency: str = "leader",
        staleness: float = 1.0,
    ) -> list[Row]:
        """Run a statement, and return all its rows.

        Args:
            sql: The statement.
            params: The values for its placeholders, as a sequence or a mapping.
            consistency: `leader` (or `strong`) reads at the leader, and sees all earlier commits.
                `linearizable` lets a majority confirm the leader, and so trusts no clock. `stale`
                reads this member's own copy if that is recent enough, and otherwise at the leader.
            staleness: The maximum age, in seconds, of the copy that `stale` reads.

        Returns:
            A dictionary `{column: value}` for each row.

        Raises:
            NodeError: The value of `consistency` is unknown.
            dqlite_dbapi.Error: As for `exec`.
        """
        if consistency not in CONSISTENCIES:
            raise NodeError(f"consistency {consistency!r} is not one of {', '.join(CONSISTENCIES)}")

        with self._sql_lock:
            local = self._read_replica(sql, params, staleness) if consistency == "stale" else None
            if local is not None:
                return local
            mode = consistency if consistency == "linearizable" else "leader"
            rows: list[Row] = self._execute(sql, params, consistency=mode).fetchall()
            return rows

    def begin(self) -> None:
        """Begin a transaction for all later calls of this node, from any thread."""
        with self._sql_lock:
            self._execute("BEGIN IMMEDIATE")

    def commit(self) -> None:
        """Commit the transaction, if there is one.

        Raises:
            CommitUnknown: The answer was lost, so the transaction may have been committed.
        """
        with self._sql_lock:
            self._connection().commit()

    def rollback(self) -> None:
        """Roll back the transaction, if there is one."""
        with self._sql_lock:
            self._connection().rollback()

    def close_databases(self) -> None:
        """Close the connections; an open transaction is rolled back.

        Does not wait for the lock: a call that runs in another thread fails.
        """
        while self._connections:
            self._connections.popitem()[1].close()
        while self._replica_readers:
            self._replica_readers.popitem()[1].close()

    def _require_running(self) -> None:
        if not self.is_running:
            raise NodeNotRunningError(f"member {self.address} is not running", address=self.address)

    def _name(self) -> str:
        self._require_running()
        if self._database is None:
            raise NodeError("no database is open", hint="call open_db(name) first")
        return self._database

    def _execute(self, sql: str, params: Parameters = None, **options: str) -> Any:
        try:
            return self._connection().execute(sql, () if params is None else params, **options)
        except NoLeader as error:
            raise self._explain(error) from error

    def _connection(self) -> Connection[Row]:
        name = self._name()
        if name not in self._connections:
            members = read_cluster(member_folder(self.data_dir))
            self._connections[name] = dqlite_dbapi.connect(
                prefer_cluster(members, self._addresses, self.client_options),
                name,
                autocommit=True,
                row_factory=dqlite_dbapi.dict_row,
                connect_timeout=self._sql_timeout,
                timeout=self._sql_timeout,
                **self.client_options,
            )
        return self._connections[name]

    def _read_replica(self, sql: str, params: Parameters, staleness: float) -> list[Row] | None:
        """Read this member's own copy. Returns None if that may be too old."""
        name = self._name()
        if name not in self._replica_readers:
            options = dqlite_dbapi.parse_options(self._addresses, name, **self.client_options)
            self._replica_readers[name] = ReplicaReader(options, self.address)

        result = self._replica_readers[name].query(sql, params or (), staleness, self._sql_timeout)
        if result is None:
            return None
        return [dict(zip(result.names, row, strict=True)) for row in result.take_all()]

    def _explain(self, error: NoLeader) -> NoLeader:
        """Return ClusterQuorumLostError if that is why there is no leader, else the same error."""
        with Client(self._addresses, **self.client_options) as client:
            health = client.health(HEALTH_TIMEOUT)
        if not health.is_known or health.has_quorum:
            return error

        return ClusterQuorumLostError(
            f"no quorum: {health.voters_reachable} of {health.voters} voters can be reached,"
            f" {health.quorum} are needed",
            address=self.address,
            hint="start the missing members",
        )
