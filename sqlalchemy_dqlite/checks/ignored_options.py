"""Warns about schema options for other databases that have no effect in SQLite."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from sqlalchemy import JSON, Column, Float, Integer, LargeBinary, Numeric, Sequence, String, Table
from sqlalchemy.engine import Dialect
from sqlalchemy.schema import ExecutableDDLElement

from .. import internals
from ..warn import warn_once

if TYPE_CHECKING:
    from sqlalchemy import Index
    from sqlalchemy.schema import ColumnCollectionConstraint
    from sqlalchemy.sql.base import DialectKWArgs
    from sqlalchemy.types import TypeEngine

_OWN = ("dqlite", "sqlite")
#: Options that change which rows a table accepts or keeps, each with what to write instead.
_HINTS = {
    "where": "the index covers all rows. Add dqlite_where with the same condition",
    "nulls_not_distinct": "NULLs count as distinct. Use a unique index on coalesce(column, '')",
    "not_valid": "existing rows are checked too. Correct them first",
    "inherits": "the table gets no columns from its parent. List them all",
    "on_commit": "the rows stay after a commit. Delete them yourself",
    "partition_by": "the table is not partitioned. Use one table, with an index on the key",
}
#: How MySQL stores a table. Libraries set these in models that their users cannot change.
_STORAGE = ("engine", "charset", "default_charset", "row_format")
_SIZED_TYPES = (Integer, Float, Numeric, String, JSON, LargeBinary)
_TYPE_SETTINGS = ("collation", "none_as_null", "asdecimal", "scale", "create_constraint")
_DEFAULT_HINT = "SQLite has no such option. Remove it, unless another database needs it"


def warn_of_options(dialect: Dialect, item: DialectKWArgs, *, in_revision: bool = False) -> None:
    """Warn of other dialects' keywords on a table, view, column, index or constraint.

    A keyword that changes the rules gets a warning for each object, any other one for each engine.
    MySQL's storage gets one only `in_revision`. Code for SQLite gets only the first kind.
    """
    options = {key: value for key, value in item.dialect_kwargs.items() if _is_set(value)}
    for key in options:
        prefix, _, option = key.partition("_")
        if prefix in _OWN or any(f"{own}_{option}" in dict(item.dialect_kwargs) for own in _OWN):
            continue
        is_expected = dialect.name == "sqlite" and option not in _HINTS
        if is_expected or (option in _STORAGE and not in_revision):
            continue

        message = f"{key} of {_label(item)} has no effect: {_HINTS.get(option, _DEFAULT_HINT)}"
        warn_once(dialect, message, key=None if option in _HINTS else key)


def warn_of_sequence(dialect: Dialect, column: Column[Any], is_automatic: bool) -> None:
    """Warn of a `Sequence` or `Identity`, unless SQLite numbers the column in the same way."""
    seq = column.default if isinstance(column.default, Sequence) else column.identity
    if seq is None or getattr(seq, "optional", False):
        return
    if not is_automatic or {seq.start, seq.increment} - {None, 1}:
        warn_once(
            dialect,
            f"the {type(seq).__name__} of {_label(column)} has no effect: SQLite numbers only an"
            " integer primary key, from 1 in steps of 1. Assign other numbers yourself",
        )


def warn_of_variant(dialect: Dialect, kind: TypeEngine[Any], column: object = None) -> None:
    """Warn of a variant for SQLite that the dialect ignores, if that makes a difference."""
    variants = internals.variants_of(kind)
    unused = None if dialect.name in variants else variants.get("sqlite")
    if unused is None or _are_equivalent(dialect, kind, unused):
        return

    call = f'with_variant({unused!r}, "sqlite")'
    where = f" of column {column}" if isinstance(column, Column) else ""
    message = (
        f"{call}{where} has no effect with dqlite://. Use sqlite+dqlite:// for code that was"
        ' written for SQLite, or add "dqlite" to the names'
    )
    warn_once(dialect, message, key=call + where, covers=call)


def _are_equivalent(dialect: Dialect, *kinds: TypeEngine[Any]) -> bool:
    """Whether these types are SQLAlchemy's, work here, and differ only in an ignored size."""
    settings = {tuple(getattr(kind, name, None) for name in _TYPE_SETTINGS) for kind in kinds}
    return (
        len(settings) == 1
        and any(all(isinstance(kind, base) for kind in kinds) for base in _SIZED_TYPES)
        and all(kind.__module__.startswith("sqlalchemy.") for kind in kinds)
        and hasattr(dialect.type_compiler_instance, f"visit_{kinds[0].__visit_name__}")
    )


def _is_set(value: object) -> bool:
    """Whether an option says anything; autogenerate writes `postgresql_include=[]` and the like."""
    return bool(value) if isinstance(value, bool | str | list | tuple | dict) else value is not None


def _label(item: Table | Index | ColumnCollectionConstraint | Any) -> str:
    if isinstance(item, Table):
        return f"table {item.name}"
    name = getattr(item, "name", None)
    if isinstance(item, ExecutableDDLElement):  # CreateView and CreateTableAs of SQLAlchemy 2.1
        name = item.table.name  # type: ignore[attr-defined]
    if isinstance(name, str) and name:
        return f"{type(item).__name__} {name}"
    columns = getattr(item, "columns", {}).keys()
    return f"{type(item).__name__} ({', '.join(columns)})"
