"""Generates names for unnamed constraints, since a migration can only drop one by name."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Any

import sqlalchemy as sa
from sqlalchemy.exc import InvalidRequestError

from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.ddl import Clause, Column, Definition, columns_of
from dqlite_dbapi.sql.identifiers import unquoted

from ...common.key_names import name_columns

_PREFIXES = {"FOREIGN": "fk", "UNIQUE": "uq", "CHECK": "ck", "PRIMARY": "pk"}
_NAME_COMMENT = re.compile(r"/\* ((?:fk|uq)_.*?) \*/", re.DOTALL)


def default_name(kind: str, table: str, columns: Iterable[str], parent: str | None = None) -> str:
    """Return the name for a constraint that has none; autogenerate gives it to keys.

    `parent` tells apart several foreign keys of the same columns.
    """
    parts = [_PREFIXES[kind], table, *columns]
    if parent:
        parts.append(parent)
    return "_".join(parts)


def default_names(table: Definition, clause: Clause, column: Column | None) -> list[str]:
    """Return the names under which a constraint without one can be dropped, the usual one first."""
    if clause.name is not None or clause.kind not in _PREFIXES:
        return []
    return [*_NAME_COMMENT.findall(clause.lead), *_current_names(table, clause, column)]


def _current_names(table: Definition, clause: Clause, column: Column | None) -> list[str]:
    parents = [None, clause.parent[0]] if clause.kind == "FOREIGN" else [None]
    names = name_columns(table, clause, column)
    return [default_name(clause.kind, table.name, names, parent) for parent in parents]


def store_name(table: Definition, clause: Clause, name: str) -> None:
    """Put the default name of a key into a comment, where it outlasts a rename.

    The key stays unnamed, so reflection and naming conventions treat it as they do on SQLite.
    """
    if "*/" not in name and name not in _NAME_COMMENT.findall(clause.lead):
        table.exchange(clause, replace(clause, lead=f"{clause.lead or ' '}/* {name} */ "))


def apply_convention(
    table: Definition, convention: Mapping[Any, Any], key_of: Callable[[str], list[str]]
) -> dict[str, str]:
    """Name the constraints that have no name. `key_of` returns the primary key of a table.

    A stored definition may have default names that are only implicit. For each of those, return the
    name that the convention would have given instead.
    """
    stored = {}
    for clause, column in list(table.clauses(*_PREFIXES)):
        if clause.name is None or clause.name in _current_names(table, clause, column):
            name = _conventional_name(table, clause, column, convention, key_of)
            if name is not None and clause.name is not None:
                stored[clause.name] = name
            elif name is not None:
                _set_name(table, clause, column, name)
    return stored


def _set_name(table: Definition, clause: Clause, column: Column | None, name: str) -> None:
    """Name a constraint. A primary key moves to the table, where SQLAlchemy looks for its name."""
    if column is not None and clause.meaning == ("primary", "key"):
        table.exchange(clause)
        table.constraints.append(Clause(f"PRIMARY KEY ({quoted(column.name)})", "\n\t").named(name))
    else:
        table.exchange(clause, clause.named(name))


def _conventional_name(
    table: Definition,
    clause: Clause,
    column: Column | None,
    convention: Mapping[Any, Any],
    key_of: Callable[[str], list[str]],
) -> str | None:
    """Let SQLAlchemy name a stub, so that all tokens and functions of conventions work."""
    metadata = sa.MetaData(naming_convention=convention)
    columns = [table.column(name) for name in columns_of(clause, column)]
    names = [each.name for each in columns if each is not None]
    stub = sa.Table(table.name, metadata, *(sa.Column(c.name) for c in table.columns))

    item: sa.Constraint
    if clause.kind == "FOREIGN":
        parent, listed = clause.parent
        referred = [unquoted(token) for token in listed] or key_of(parent)
        if len(referred) != len(names):
            return None
        other = sa.Table(parent, sa.MetaData(), *map(sa.Column, dict.fromkeys(referred)))
        item = sa.ForeignKeyConstraint(names, [other.c[name] for name in referred])
    elif clause.kind == "CHECK":
        item = sa.CheckConstraint("1")
    elif clause.kind == "UNIQUE":
        item = sa.UniqueConstraint(*names)
    else:
        item = sa.PrimaryKeyConstraint(*names)

    try:
        stub.append_constraint(item)
    except InvalidRequestError:  # the convention is only for constraints that have a name
        return None
    return str(item.name) if isinstance(item.name, str) else None
