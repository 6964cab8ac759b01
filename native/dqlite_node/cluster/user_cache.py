"""Keeps a secured member's cache of the cluster's user table up to date.

The cache is also stored in a file: spares have no databases, and operators have to log in while
there is no leader.
"""

from __future__ import annotations

import json
import threading
from contextlib import suppress
from pathlib import Path
from typing import Any

from dqlite_dbapi import Connection, Error
from dqlite_dbapi.options import USERS_DATABASE
from dqlite_dbapi.util.durable import write_file
from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.binding import libdqlite
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.data.directory.file_names import USERS_FILE
from dqlite_node.data.directory.foreign_files import is_foreign
from dqlite_node.gate.accounts import Accounts, UserTable
from dqlite_node.periodic import PeriodicTask
from dqlite_node.settings import Settings

INTERVAL = 0.4  #: seconds between two checks
MAX_LAG = 0.8  #: seconds; an idle follower counts an election timeout, two heartbeats and a tick
TIMEOUT = 2.0  #: seconds for a query to the leader
_REVISION = "SELECT number, decoy FROM revision"
_ROWS = "SELECT name, role, databases, salt, iterations, keys, old_keys FROM user ORDER BY name"
_FOREIGN = (
    "%s is not the member's copy of its users, so after a restart they need a leader to log in:"
    " move that file out of the data directory"
)

_log = get_logger("dqlite_node")


class UserCache:
    """Polls the user table's revision at the leader, and reloads the table when that changes."""

    def __init__(
        self, settings: Settings, members: MemberList, accounts: Accounts, stopping: threading.Event
    ) -> None:
        """Load the stored users into `accounts`. `stopping` ends the thread."""
        self._members = members
        self._accounts = accounts
        self._path = Path(settings.data_dir) / USERS_FILE
        self._connection: Connection[Any] | None = None
        self._read_at = -1  # the last committed entry before the users were read
        self._task = PeriodicTask(
            "users",
            self._step,
            self._disconnect,
            log_prefix=f"member {settings.address} cannot update its users",
            stopping=stopping,
        )

        try:
            revision, decoy, rows = json.loads(self._path.read_bytes())
            accounts.set_users(UserTable(int(revision), str(decoy), [*map(tuple, rows)]))
        except FileNotFoundError:
            pass
        except (OSError, ValueError, TypeError) as error:
            _log.warning("%s cannot be read, so users need a leader: %s", self._path, error)
        self._stored = accounts.table

    def start(self) -> None:
        """Start the thread that polls the leader."""
        self._task.start()

    def _step(self) -> float:
        table = self._accounts.table
        lag = libdqlite.lag()
        committed = libdqlite.commit_index()
        # A change of the users is a commit, of which a member that gets the log would know.
        if lag is None or lag > MAX_LAG or committed != self._read_at:
            table = self._read()
            self._read_at = committed

        if table != self._accounts.table:
            self._accounts.set_users(table)
        self._accounts.confirm()

        if table != self._stored:
            with suppress(OSError):  # a full disk: the next step tries again
                if is_foreign(self._path):
                    _log.warning(_FOREIGN, self._path)
                else:
                    write_file(self._path, json.dumps(table).encode())
                self._stored = table
        return INTERVAL

    def _read(self) -> UserTable:
        cached = self._accounts.table
        if self._connection is None:
            self._connection = self._members.connect(
                USERS_DATABASE, timeout=TIMEOUT, connect_timeout=TIMEOUT
            )

        try:
            revision, decoy = self._connection.execute(_REVISION).fetchone() or (0, "")
            if (revision, decoy) == (cached.revision, cached.decoy):
                return cached
            # The rows are at least as new as the revision; the next step sees if they are newer.
            return UserTable(revision, decoy, self._connection.execute(_ROWS).fetchall())
        except Error as error:
            if not error.message.startswith("no such table"):
                raise
            return UserTable()  # the tables are created with the first user

    def _disconnect(self, _error: Exception) -> float:
        """Drop the connection, so that the next poll connects to the current members."""
        connection, self._connection = self._connection, None
        self._read_at = -1
        if connection is not None:
            with suppress(Error):
                connection.close()
        return INTERVAL
