"""Refuses a subclass of SQLite's date and time types whose own conversions are not used.

SQLAlchemy replaces such a class by the one in the dialect's `colspecs`. Calling its methods anyway
could make the rows unreadable that have been stored without them.
"""

from __future__ import annotations

from typing import Any

from sqlalchemy.dialects import sqlite
from sqlalchemy.engine import Dialect
from sqlalchemy.types import TypeEngine

from .ignored_options import refuse_or_warn

_BASES = (sqlite.DATE, sqlite.DATETIME, sqlite.TIME)
_METHODS = (
    "bind_processor",
    "result_processor",
    "literal_processor",
    "bind_expression",
    "column_expression",
)


def check_processors(dialect: Dialect, declared: TypeEngine[Any], used: TypeEngine[Any]) -> None:
    """Raise `CompileError` if `declared` has its own conversions, and `used` has replaced it.

    Code for SQLite gets a warning instead.
    """
    kind = type(declared)
    base = next((each for each in _BASES if isinstance(declared, each)), None)
    if base is None or isinstance(used, kind):
        return

    ignored = [f"{name}()" for name in _METHODS if getattr(kind, name) is not getattr(base, name)]
    if ignored:
        refuse_or_warn(
            dialect,
            f"the dialect ignores {', '.join(ignored)} of {kind.__module__}.{kind.__qualname__},"
            f" and treats it as a plain sqlite.{base.__name__}. Convert the values in a"
            " TypeDecorator instead. Rows that were written without the conversion may need"
            " an update",
        )
