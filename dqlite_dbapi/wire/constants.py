"""Numbers of the protocol (protocol.md, 1 to 4)."""

from __future__ import annotations

from enum import IntEnum

PROTOCOL_VERSION = 1  #: first word that a client sends on a connection
WORD = 8  #: every field starts on a multiple of this many bytes
ROWS_DONE = 0xFFFFFFFFFFFFFFFF  #: last word of the last chunk of a result
ROWS_PART = 0xEEEEEEEEEEEEEEEE  #: last word of a chunk that another one follows
MAX_BATCH_STATEMENTS = 126  #: a receipt can hold the results of that many
LARGE_REQUEST = 2**24  #: bytes; a member may have too little memory for a longer one
MAX_NARROW_PARAMS = 255  #: maximum parameters in a tuple of schema 0


class Request(IntEnum):
    """Types of the requests that clients send."""

    LEADER = 0
    CLIENT = 1
    OPEN = 3
    PREPARE = 4
    EXEC = 5
    QUERY = 6
    FINALIZE = 7
    EXEC_SQL = 8
    QUERY_SQL = 9
    INTERRUPT = 10
    ADD = 12
    ASSIGN = 13
    REMOVE = 14
    DUMP = 15
    CLUSTER = 16
    TRANSFER = 17
    DESCRIBE = 18
    WEIGHT = 19
    # Only members that `dqlite_node` hosts know these (protocol.md, 2.5 to 2.8).
    READ = 200
    EXEC_MANY = 201
    LONG_READ = 202
    LOCK = 203
    LINEARIZABLE_QUERY = 204
    ENROL = 205
    OUTCOME = 206
    WAIT = 207
    LOGIN = 210  #: all four messages of a login, before the version (protocol.md, 1.4)


class LockOperation(IntEnum):
    """What a LOCK request asks for (protocol.md, 2.7)."""

    RELEASE = 0
    ACQUIRE = 1
    ACQUIRE_OR_QUEUE = 2


class Response(IntEnum):
    """Types of the responses."""

    FAILURE = 0
    SERVER = 1
    WELCOME = 2
    SERVERS = 3
    DB = 4
    STMT = 5
    RESULT = 6
    ROWS = 7
    EMPTY = 8
    FILES = 9
    METADATA = 10


class ValueType(IntEnum):
    """Type codes of values in parameter and row tuples."""

    INTEGER = 1
    FLOAT = 2
    TEXT = 3
    BLOB = 4
    NULL = 5
    UNIXTIME = 9
    ISO8601 = 10
    BOOLEAN = 11


class Role(IntEnum):
    """Role of a member; the values are those of dqlite's protocol."""

    VOTER = 0
    STANDBY = 1
    SPARE = 2
