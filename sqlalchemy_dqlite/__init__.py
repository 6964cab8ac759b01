"""Dialects of SQLAlchemy 2.0 and 2.1 for dqlite; `create_engine("dqlite://...")` finds them.

The asyncio dialects are in `sqlalchemy_dqlite.aio`.
"""

from __future__ import annotations

from sqlalchemy.dialects.sqlite import insert

from .dbapi import DqliteDialect, SqliteDqliteDialect
from .locks import acquire_lock, lock, release_lock, try_lock
from .retry import run_transaction

__all__ = [
    "DqliteDialect",
    "SqliteDqliteDialect",
    "acquire_lock",
    "insert",
    "lock",
    "release_lock",
    "run_transaction",
    "try_lock",
]
