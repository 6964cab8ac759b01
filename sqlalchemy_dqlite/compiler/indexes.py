"""The SQL of an index's keys and of its condition, in the words that CREATE INDEX has for them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from sqlalchemy import text

from dqlite_dbapi.sql.index_parts import IndexParts

from .elements import Element

if TYPE_CHECKING:
    from sqlalchemy import Index
    from sqlalchemy.engine import Dialect

#: The options that hold the condition of a partial index. The first one that is given counts.
CONDITIONS = ("dqlite_where", "sqlite_where")


def sql_in_index(dialect: Dialect, element: Element) -> str:
    """Compile a key or a condition."""
    compiler: Any = dialect.statement_compiler(dialect, None)
    compiler.place = {"in_index": True}
    element = text(element) if isinstance(element, str) else element
    return str(compiler.process(element, include_table=False, literal_binds=True))


def condition_of(index: Index) -> Element:
    """Return the condition of a partial index, or None."""
    options = dict(index.dialect_kwargs)
    return next((options[name] for name in CONDITIONS if name in options), None)


def parts_of(dialect: Dialect, index: Index, condition: Element) -> IndexParts:
    """Compile the keys of an index, and a condition or None."""
    keys = [sql_in_index(dialect, each) for each in index.expressions]
    return IndexParts(keys, None if condition is None else sql_in_index(dialect, condition))
