"""A plugin of pytest: a connection has the schema `test_schema` only once a statement needs it.

The member replays no transaction of a connection that has an attached database. This uses no
events of SQLAlchemy, since its tests remove all listeners.
"""

from __future__ import annotations

import re
from collections.abc import MutableMapping
from typing import Any
from weakref import WeakKeyDictionary

from sqlalchemy_dqlite.base import DqliteDialectBase

_NEEDS_SCHEMA = re.compile(r"test_schema|database_list")
_is_detached: MutableMapping[Any, bool] = WeakKeyDictionary()
_do_execute = DqliteDialectBase.do_execute


def do_execute(
    self: Any, cursor: Any, statement: str, parameters: Any, context: Any = None
) -> None:
    """Detach the schema before a connection's first statement, and attach it when it is named."""
    connection = cursor.connection
    if connection not in _is_detached:
        cursor.execute("PRAGMA database_list")
        _is_detached[connection] = any(row[1] == "test_schema" for row in cursor.fetchall())
        if _is_detached[connection]:
            cursor.execute("DETACH test_schema")
    if _is_detached[connection] and _NEEDS_SCHEMA.search(f"{statement} {parameters}"):
        _is_detached[connection] = False
        cursor.execute("ATTACH '' AS test_schema")
    _do_execute(self, cursor, statement, parameters, context)


def pytest_configure() -> None:
    """Have the dialects run statements through this module."""
    DqliteDialectBase.do_execute = do_execute  # type: ignore[method-assign]
