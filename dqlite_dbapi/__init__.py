"""DB-API 2.0 (PEP 249) driver for dqlite, SQLite replicated by Raft."""

from __future__ import annotations

from dqlite_dbapi.cluster import (
    Change,
    Client,
    Health,
    Inspection,
    LargeCommit,
    MemberHealth,
    NodeInfo,
    PageCache,
    Profile,
    RunningStatement,
    Usage,
    Verification,
    Watch,
    WriteLock,
)
from dqlite_dbapi.connection import Connection, connect
from dqlite_dbapi.cursor import Cursor
from dqlite_dbapi.errors import (
    Busy,
    BusySnapshot,
    ClusterConflict,
    CommitUnknown,
    ConnectionClosed,
    ConnectionLost,
    DatabaseError,
    DataError,
    Deadlock,
    Error,
    IntegrityError,
    InterfaceError,
    InternalError,
    Interrupted,
    LockLost,
    LockTimeout,
    MemberCrashed,
    NoLeader,
    NoLeaderError,
    NotLeader,
    NotSupportedError,
    OperationalError,
    PoolClosed,
    PoolTimeout,
    ProgrammingError,
    ProtocolViolation,
    Rollback,
    Timeout,
    Warning,  # noqa: A004 - the name is PEP 249's
)
from dqlite_dbapi.options import LEGACY_TRANSACTION_CONTROL, Event, Options
from dqlite_dbapi.options import parse as parse_options
from dqlite_dbapi.pool import ConnectionPool
from dqlite_dbapi.retry import begin_transaction, commit_transaction, run_transaction, was_applied
from dqlite_dbapi.rowfactory import (
    Row,
    RowFactory,
    class_row,
    dataclass_row,
    dict_row,
    namedtuple_row,
    scalar_row,
    tuple_row,
)
from dqlite_dbapi.tls import tls_context
from dqlite_dbapi.transaction import Transaction
from dqlite_dbapi.types import (
    BINARY,
    DATETIME,
    NUMBER,
    PARSE_COLNAMES,
    PARSE_DECLTYPES,
    ROWID,
    STRING,
    Binary,
    Date,
    DateFromTicks,
    PrepareProtocol,
    Time,
    TimeFromTicks,
    Timestamp,
    TimestampFromTicks,
)
from dqlite_dbapi.wire._accel import accelerator
from dqlite_dbapi.wire.constants import Role

apilevel = "2.0"
threadsafety = 2
paramstyle = "qmark"

#: Every supported member has at least this SQLite. `SELECT sqlite_version()` returns the version
#: of the member that you use.
sqlite_version = "3.40.1"
sqlite_version_info = (3, 40, 1)

__version__ = "0.1.0"

__all__ = [
    "BINARY",
    "DATETIME",
    "LEGACY_TRANSACTION_CONTROL",
    "NUMBER",
    "PARSE_COLNAMES",
    "PARSE_DECLTYPES",
    "ROWID",
    "STRING",
    "Binary",
    "Busy",
    "BusySnapshot",
    "Change",
    "Client",
    "ClusterConflict",
    "CommitUnknown",
    "Connection",
    "ConnectionClosed",
    "ConnectionLost",
    "ConnectionPool",
    "Cursor",
    "DataError",
    "DatabaseError",
    "Date",
    "DateFromTicks",
    "Deadlock",
    "Error",
    "Event",
    "Health",
    "Inspection",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "Interrupted",
    "LargeCommit",
    "LockLost",
    "LockTimeout",
    "MemberCrashed",
    "MemberHealth",
    "NoLeader",
    "NoLeaderError",
    "NodeInfo",
    "NotLeader",
    "NotSupportedError",
    "OperationalError",
    "Options",
    "PageCache",
    "PoolClosed",
    "PoolTimeout",
    "PrepareProtocol",
    "Profile",
    "ProgrammingError",
    "ProtocolViolation",
    "Role",
    "Rollback",
    "Row",
    "RowFactory",
    "RunningStatement",
    "Time",
    "TimeFromTicks",
    "Timeout",
    "Timestamp",
    "TimestampFromTicks",
    "Transaction",
    "Usage",
    "Verification",
    "Warning",
    "Watch",
    "WriteLock",
    "accelerator",
    "apilevel",
    "begin_transaction",
    "class_row",
    "commit_transaction",
    "connect",
    "dataclass_row",
    "dict_row",
    "namedtuple_row",
    "paramstyle",
    "parse_options",
    "run_transaction",
    "scalar_row",
    "sqlite_version",
    "sqlite_version_info",
    "threadsafety",
    "tls_context",
    "tuple_row",
    "was_applied",
]
