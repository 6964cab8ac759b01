"""Refuses other databases' schema options on which results depend, and warns of the rest."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any

from sqlalchemy import (
    JSON,
    Column,
    Float,
    Identity,
    Index,
    Integer,
    LargeBinary,
    Numeric,
    PrimaryKeyConstraint,
    Sequence,
    String,
    Table,
    UniqueConstraint,
)
from sqlalchemy.engine import Dialect
from sqlalchemy.exc import CompileError
from sqlalchemy.schema import ExecutableDDLElement

from ...common import internals
from ...common.meaning import meaning_of
from ...common.warn import warn_once
from ...types.colspecs import name_on_postgresql
from ...types.value_rules import rule_for
from .defaults import problem_of_constant
from .indexes import borrowed_condition, only_skips_nulls

if TYPE_CHECKING:
    from sqlalchemy import UpdateBase
    from sqlalchemy.schema import ColumnCollectionConstraint
    from sqlalchemy.sql.base import DialectKWArgs
    from sqlalchemy.types import TypeEngine

    from ...common.typing_aliases import DialectArg

_OWN = ("dqlite", "sqlite")
_NUMBERING = "SQLite numbers only an integer primary key, from 1 in steps of 1"
_OTHER_NUMBERS = f"{_NUMBERING}. Remove it, and assign other numbers yourself"
#: Options that can change which rows a table accepts or keeps, each with what to write instead.
_RULES = {
    "where": "the index would cover all rows. Add dqlite_where with the same condition",
    "nulls_not_distinct": "NULLs would count as distinct. Use a unique index on"
    " coalesce(column, ''), and keep this one for PostgreSQL with ddl_if()",
    "prefix": "the index would not be unique. Pass unique=True",
    "inherits": "the table would get no columns from its parent. List them all, and remove it",
    "on_commit": "the rows would stay after a commit. Remove it, and delete them yourself",
    **dict.fromkeys(("auto_increment", "identity_start", "identity_increment"), _OTHER_NUMBERS),
}
#: Options on which no result depends, but which are worth a warning for each object.
_HINTS = {
    "not_valid": "existing rows are checked too. Correct them first",
    "partition_by": "the table is not partitioned. Use one table, with an index on the key",
}
#: How MySQL stores a table. Libraries set these in models that their users cannot change.
_STORAGE = ("engine", "charset", "default_charset", "row_format")
_SIZED_TYPES = (Integer, Float, Numeric, String, JSON, LargeBinary)
_TYPE_SETTINGS = ("collation", "none_as_null", "asdecimal", "scale", "create_constraint")
_DEFAULT_HINT = "SQLite has no such option. Remove it, unless another database needs it"


def check_options(dialect: Dialect, item: DialectKWArgs, *, in_revision: bool = False) -> None:
    """Check other dialects' keywords on a table, view, column, index or constraint.

    Raises `CompileError` for one that changes the rules; any other one gets a warning. MySQL's
    storage gets one only `in_revision`. Code for SQLite gets a warning in place of the error.
    """
    options = dict(item.dialect_kwargs)
    for key, value in options.items():
        prefix, _, option = key.partition("_")
        has_twin = any(options.get(f"{own}_{option}") is not None for own in _OWN)
        if prefix in _OWN or has_twin or not _is_set(value):
            continue

        if key == "postgresql_where" and borrowed_condition(dialect, item) is not None:
            continue

        subject = f"{key} of {_label(item)} has no effect"
        if option in _RULES and _changes_rules(dialect, item, option, value):
            refuse_or_warn(dialect, f"{subject}: {_RULES[option]}")
        elif option in _HINTS:
            warn_once(dialect, f"{subject}: {_HINTS[option]}")
        elif meaning_of(dialect).refuses_unfit and (in_revision or option not in _STORAGE):
            warn_once(dialect, f"{subject}: {_DEFAULT_HINT}", key=key)

    if isinstance(item, Table):
        _check_parts(dialect, item)
    elif isinstance(item, PrimaryKeyConstraint | UniqueConstraint) or (
        isinstance(item, Index) and item.unique
    ):
        _check_unique_documents(dialect, item)


def _check_unique_documents(dialect: Dialect, key: Any) -> None:
    """Refuse a key on JSONB. Sorting its keys for storing would hide the rows of other writers."""
    for part in getattr(key, "expressions", key.columns):
        is_jsonb = isinstance(part, Column) and name_on_postgresql(part.type) == "JSONB"
        if is_jsonb and meaning_of(dialect).translates_ddl:
            refuse_or_warn(
                dialect,
                f"{_label(key)} would take two documents in {part.name} that differ only in the"
                " order of their keys: put the key on a text column that holds"
                " json.dumps(document, sort_keys=True)",
            )


def _check_parts(dialect: Dialect, table: Table) -> None:
    """Check a table's defaults, and its indexes already now.

    With AUTOCOMMIT the table would stay without an index, and the next `create_all` would skip it.
    """
    for column in table.columns:
        check_server_default(dialect, column)
    for index in table.indexes:
        if index.unique and not internals.has_ddl_condition(index):
            check_options(dialect, index)


def _changes_rules(dialect: Dialect, item: Any, option: str, value: Any) -> bool:
    """Whether the table would accept, keep or number rows differently without an option."""
    if option == "where":
        return bool(item.unique) and not only_skips_nulls(dialect, item, value)
    if option == "nulls_not_distinct":
        parts = getattr(item, "expressions", item.columns)
        has_nulls = any(getattr(part, "nullable", True) for part in parts)
        return has_nulls and getattr(item, "unique", True)
    if option == "prefix":
        return str(value).upper() == "UNIQUE" and not item.unique
    if option == "on_commit":
        return str(value).upper().replace("_", " ") != "PRESERVE ROWS"
    return option == "inherits" or str(value) != "1"


def check_sequence(dialect: Dialect, column: Column[Any], is_automatic: bool) -> None:
    """Raise `CompileError` for a `Sequence` or `Identity`, unless SQLite gives the same numbers.

    Code for SQLite gets a warning instead.
    """
    for seq in (column.default, column.onupdate, column.identity):
        if not isinstance(seq, Sequence | Identity) or getattr(seq, "optional", False):
            continue
        first = seq.minvalue if seq.start is None else seq.start
        # Reflection gives the limit of the column's type as `maxvalue`.
        is_limited = seq.cycle or (seq.maxvalue is not None and seq.maxvalue < 2**15 - 1)
        is_alike = {first, seq.increment} <= {None, 1} and not is_limited
        if not (is_automatic and is_alike) or seq is column.onupdate:
            problem = _OTHER_NUMBERS
        elif isinstance(seq, Sequence) and _is_shared(seq, column):
            problem = "each table would get its own numbers, from 1. Give each its own Sequence"
        else:
            continue
        if isinstance(seq, Sequence) and is_automatic:
            problem += ", or pass optional=True if any numbers will do"
        refuse_or_warn(
            dialect, f"the {type(seq).__name__} of {_label(column)} has no effect: {problem}"
        )


def _is_shared(seq: Sequence, column: Column[Any]) -> bool:
    """Whether the key of another table takes its numbers from the same sequence."""
    tables = (each for each in column.table.metadata.tables.values() if each is not column.table)
    defaults = (key.default for table in tables for key in table.primary_key)
    return any(
        isinstance(other, Sequence) and (other.schema, other.name) == (seq.schema, seq.name)
        for other in defaults
    )


def check_server_default(dialect: Dialect, column: Column[Any]) -> None:
    """Raise `CompileError` for a default that the column's type could not hold."""
    if column.server_default is None or getattr(column.server_default, "reflected", False):
        return
    sql = dialect.ddl_compiler(dialect, None).get_column_default_string(column)  # type: ignore[arg-type]
    check_default(dialect, column.name, column.type, sql or "")


def check_default(dialect: Dialect, name: str, kind: TypeEngine[Any], sql: str) -> None:
    """Raise `CompileError` if the SQL of a default is a text that its column could not hold."""
    if problem := problem_of_default(dialect, kind, sql):
        refuse_or_warn(dialect, f"cannot use {sql:.80} as the default of column {name}: {problem}")


def refuse_row_limit(dialect: Dialect, statement: UpdateBase) -> None:
    """Raise `CompileError` for MySQL's limit of an UPDATE or DELETE, which would hit all rows."""
    for key, value in statement.dialect_kwargs.items():
        if key.endswith("_limit") and value is not None and meaning_of(dialect).refuses_unfit:
            raise CompileError(
                f"{key} has no effect: the statement would change all rows that match. Select their"
                " keys with limit() in a subquery, and filter by in_()"
            )


def _refuses(dialect: DialectArg) -> bool:
    return meaning_of(dialect).refuses_unfit and bool(dialect.strict_migrations)


def refuse_or_warn(dialect: DialectArg, message: str) -> None:
    """Raise `CompileError`. Warn instead for SQLite's programs, or `strict_migrations=false`."""
    if not _refuses(dialect):
        warn_once(dialect, message)
        return
    raise CompileError(
        f"{message}. If you cannot change that code, add strict_migrations=false to the URL"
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


def problem_of_default(dialect: Dialect, type_: TypeEngine[Any], sql: str) -> str | None:
    """Return why a column cannot hold its default, if that is a constant; otherwise None."""
    if not meaning_of(dialect).refuses_unfit:
        return None
    constant = re.fullmatch(r"\(*(?:'((?:[^']|'')*)'|([-+]?\d*\.\d+))\)*", sql)
    rule = rule_for(type_, dialect)
    if constant and rule:
        return rule.problem(constant[2] or constant[1].replace("''", "'"))
    return problem_of_constant(sql, type_, dialect)
