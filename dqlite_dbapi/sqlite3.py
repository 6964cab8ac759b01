"""A drop-in replacement for `sqlite3`, in which a file can link to a database in a cluster.

`from dqlite_dbapi import sqlite3` replaces `import sqlite3`. A file whose content is
`dqlite://h1:9001/shop` stands for that database; `dqlite-py link` makes one. Every other file, and
`:memory:`, is opened by Python's own `sqlite3`.

For type checkers, `sqlite3.pyi` re-exports what `sqlite3` has in each version of Python.
"""

from __future__ import annotations

import sqlite3 as _imported
import sys
from typing import Any

from dqlite_dbapi import rowfactory
from dqlite_dbapi.drop_in import objects

#: Python's own module, also where `dqlite-py run` has put another one in front of it.
_standard = getattr(_imported, "standard", _imported)
Connection = objects.Connection
Cursor = objects.Cursor
connect = objects.connect
Row = rowfactory.Row
#: So that `import sqlite3.dump` and the like work after `install`.
__path__ = _imported.__path__
#: The older of two versions of SQLite: Python's, for files, and the one that members have.
sqlite_version_info = min(_standard.sqlite_version_info, (3, 53, 4))
sqlite_version = ".".join(map(str, sqlite_version_info))
dbapi2 = sys.modules[__name__]

__all__ = [name for name in dir(_standard) if not name.startswith("_") and name != "dbapi2"]
for _name in __all__:
    globals().setdefault(_name, getattr(_standard, _name))


def install() -> None:
    """Let every later `import sqlite3` of this process get this module.

    Call it before the program imports `sqlite3`, where `dqlite-py run` is impossible.
    """
    this = sys.modules[__name__]
    sys.modules["sqlite3"] = this
    sys.modules["sqlite3.dbapi2"] = this


def __getattr__(name: str) -> Any:
    """Return what `sqlite3` makes on first use, such as the deprecated `version`."""
    return getattr(_standard, name)


if getattr(_imported, "is_to_be_replaced", False):  # that is the shim in startup/sqlite3
    install()
