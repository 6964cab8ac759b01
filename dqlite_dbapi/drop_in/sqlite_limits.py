"""Implements `getlimit`, `setlimit`, `getconfig` and `setconfig` of `sqlite3` for a cluster."""

from __future__ import annotations

from sqlite3 import dbapi2 as sqlite3  # `sqlite3` itself may be ours
from typing import Any

from dqlite_dbapi.connection import Connection
from dqlite_dbapi.errors import SQLITE_ERROR, NotSupportedError, OperationalError
from dqlite_dbapi.rowfactory import scalar_row
from dqlite_dbapi.sql.statement import lookup

_VARIABLE_NUMBER = 9
#: What a statement may use on any member, by the numbers of SQLITE_LIMIT_*.
_LIMITS = {
    0: 1_000_000_000,  # LENGTH
    1: 1_000_000_000,  # SQL_LENGTH
    2: 1000,  # COLUMN: half of SQLite's, because the names of a result have a limit, too
    3: 1000,  # EXPR_DEPTH
    4: 500,  # COMPOUND_SELECT
    5: 250_000_000,  # VDBE_OP
    6: 127,  # FUNCTION_ARG
    7: 10,  # ATTACHED
    8: 50_000,  # LIKE_PATTERN_LENGTH
    _VARIABLE_NUMBER: 32_766,
    10: 1000,  # TRIGGER_DEPTH
    11: 0,  # WORKER_THREADS
}
#: The switches SQLITE_DBCONFIG_* that a PRAGMA also sets, by their numbers.
_PRAGMAS = {
    1002: "foreign_keys",
    1011: "writable_schema",
    1012: "legacy_alter_table",
    1017: "trusted_schema",
}
#: Switches that members keep as they are.
_FIXED = {
    1003: True,  # ENABLE_TRIGGER
    1004: False,  # ENABLE_FTS3_TOKENIZER
    1005: False,  # ENABLE_LOAD_EXTENSION
    1006: False,  # NO_CKPT_ON_CLOSE
    1007: False,  # ENABLE_QPSG
    1008: False,  # TRIGGER_EQP
    1009: False,  # RESET_DATABASE
    1010: True,  # DEFENSIVE
    1013: True,  # DQS_DML
    1014: True,  # DQS_DDL
    1015: True,  # ENABLE_VIEW
    1016: False,  # LEGACY_FILE_FORMAT
}
#: Those of them that change no result. A statement that needs what they would allow is refused.
_HARMLESS = frozenset({1004, 1005, 1006, 1010, 1013, 1014})


class SettingsConnection(Connection[Any]):
    """A connection with the methods of `sqlite3` for limits and switches."""

    #: The limit for parameters, if the program has lowered it.
    _max_parameters: int | None = None

    def getlimit(self, category: int, /) -> int:
        """Return a limit that holds on every member; `category`: one of SQLITE_LIMIT_*."""
        self.executor.require_open()
        if category not in _LIMITS:
            raise sqlite3.ProgrammingError("'category' is out of bounds")
        if category == _VARIABLE_NUMBER and self._max_parameters is not None:
            return self._max_parameters
        return _LIMITS[category]

    def setlimit(self, category: int, limit: int, /) -> int:
        """Set a limit, and return the former one. As in SQLite, it cannot exceed the default.

        Raises `NotSupportedError` for an attempt to lower any limit but that for parameters.
        """
        former = self.getlimit(category)
        is_lower = 0 <= limit < _LIMITS[category]
        if category == _VARIABLE_NUMBER and limit >= 0:
            self._max_parameters = limit if is_lower else None
        elif is_lower:
            raise NotSupportedError(
                f"setlimit() cannot lower the limit {category} of a database in a cluster"
            )
        return former

    def _check_parameter_count(self, sql: str) -> None:
        if self._max_parameters is not None and lookup(sql).slots > self._max_parameters:
            raise OperationalError("too many SQL variables", code=SQLITE_ERROR)

    def getconfig(self, op: int, /) -> bool:
        """Return a switch; `op`: one of SQLITE_DBCONFIG_*."""
        self.executor.require_open()
        if op in _PRAGMAS:
            cursor = self.cursor(row_factory=scalar_row)
            return bool(cursor.execute(f"PRAGMA {_PRAGMAS[op]}").fetchone())
        if op not in _FIXED:
            raise ValueError(f"unknown config 'op': {op}")
        return _FIXED[op]

    def setconfig(self, op: int, enable: bool = True, /) -> None:
        """Set a switch. Raises `NotSupportedError` if members keep it and results depend on it."""
        if op in _PRAGMAS:
            self.execute(f"PRAGMA {_PRAGMAS[op]} = {bool(enable):d}")
        if self.getconfig(op) != bool(enable) and op not in _HARMLESS:
            raise NotSupportedError(
                f"setconfig() cannot change the switch {op} of a database in a cluster",
                hint="call it outside of a transaction" if op in _PRAGMAS else None,
            )
