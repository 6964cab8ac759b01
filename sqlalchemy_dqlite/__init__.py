"""Dialects of SQLAlchemy 2.0 and 2.1 for dqlite; `create_engine("dqlite://...")` finds them.

The asyncio dialects are in `sqlalchemy_dqlite.aio`.
"""

# Alembic imports this package in every program, for `alembic_plugin`. So it loads nothing until
# one of its names is used.
from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

__all__ = [
    "DqliteDialect",
    "SqliteDqliteDialect",
    "acquire_lock",
    "insert",
    "lock",
    "release_lock",
    "respell_times",
    "run_transaction",
    "try_lock",
    "wait_for_change",
]

if TYPE_CHECKING:
    from sqlalchemy.dialects.sqlite import insert

    from dqlite_dbapi import __version__ as __version__

    from .dbapi import DqliteDialect, SqliteDqliteDialect
    from .migrations.respelling import respell_times
    from .transactions.change_notification import wait_for_change
    from .transactions.locks import acquire_lock, lock, release_lock, try_lock
    from .transactions.retry import run_transaction
else:
    _MODULES = ("base", "dbapi")
    _LOCKS = ("acquire_lock", "lock", "release_lock", "try_lock")
    _ORIGINS = {
        "__version__": "dqlite_dbapi",
        "insert": "sqlalchemy.dialects.sqlite",
        "respell_times": ".migrations.respelling",
        "run_transaction": ".transactions.retry",
        "wait_for_change": ".transactions.change_notification",
        **dict.fromkeys(("DqliteDialect", "SqliteDqliteDialect"), ".dbapi"),
        **dict.fromkeys(_LOCKS, ".transactions.locks"),
    }

    def __getattr__(name: str) -> object:
        if name not in _ORIGINS and name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        if name != "__version__":
            import_module(".common.internals", __name__)  # which refuses an unsupported SQLAlchemy
        if name in _MODULES:
            return import_module(f".{name}", __name__)
        value = getattr(import_module(_ORIGINS[name], __name__), name)
        globals()[name] = value
        return value

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})
