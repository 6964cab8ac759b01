"""Names for constraints that have none: a migration can only drop a constraint by its name."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import sqlalchemy as sa
from sqlalchemy.exc import InvalidRequestError

from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.ddl import Clause, Column, Definition, columns_of
from dqlite_dbapi.sql.names import fold, unquoted

_PREFIXES = {"FOREIGN": "fk", "UNIQUE": "uq", "CHECK": "ck", "PRIMARY": "pk"}


def default_name(kind: str, table: str, columns: Iterable[str], parent: str | None = None) -> str:
    """Return the name for a constraint that has none; autogenerate gives it to keys.

    `parent` tells apart several foreign keys of the same columns.
    """
    return "_".join((_PREFIXES[kind], table, *columns, *([parent] if parent else ())))


def default_names(table: Definition, clause: Clause, column: Column | None) -> list[str]:
    """Return the names under which a constraint without one can be dropped, the usual one first."""
    if clause.name is not None or clause.kind not in _PREFIXES:
        return []
    columns = [] if clause.kind == "PRIMARY" else map(table.column, columns_of(clause, column))
    names = list(dict.fromkeys(each.name for each in columns if each is not None))
    parents = [None, clause.parent[0]] if clause.kind == "FOREIGN" else [None]
    return [default_name(clause.kind, table.name, names, parent) for parent in parents]


def apply_convention(
    table: Definition, convention: Mapping[Any, Any], key_of: Callable[[str], list[str]]
) -> None:
    """Name the constraints that have no name. `key_of` returns the primary key of a table."""
    for clause, column in list(table.clauses("PRIMARY", "UNIQUE", "CHECK", "FOREIGN")):
        name = clause.name or _conventional_name(table, clause, column, convention, key_of)
        if name != clause.name and name is not None:
            give_name(table, clause, column, name)


def give_name(table: Definition, clause: Clause, column: Column | None, name: str) -> None:
    """Name a constraint. A primary key moves to the table, where SQLAlchemy looks for its name."""
    if column is not None and clause.meaning == ("primary", "key"):
        table.exchange(clause)
        table.constraints.append(Clause(f"PRIMARY KEY ({quoted(column.name)})", "\n\t").named(name))
    else:
        table.exchange(clause, clause.named(name))


def unique_only(names: Mapping[Clause, str], taken: Iterable[str]) -> dict[Clause, str]:
    """Leave out the names that two constraints would share."""
    counts = Counter(map(fold, [*names.values(), *taken]))
    return {clause: name for clause, name in names.items() if counts[fold(name)] == 1}


def _conventional_name(
    table: Definition,
    clause: Clause,
    column: Column | None,
    convention: Mapping[Any, Any],
    key_of: Callable[[str], list[str]],
) -> str | None:
    """Let SQLAlchemy name a stand-in, so that all tokens and functions of conventions work."""
    metadata = sa.MetaData(naming_convention=convention)
    found = [table.column(name) for name in columns_of(clause, column)]
    names = [each.name for each in found if each is not None]
    stand_in = sa.Table(table.name, metadata, *(sa.Column(c.name) for c in table.columns))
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
    else:
        item = (sa.UniqueConstraint if clause.kind == "UNIQUE" else sa.PrimaryKeyConstraint)(*names)
    try:
        stand_in.append_constraint(item)
    except InvalidRequestError:  # the convention is only for constraints that have a name
        return None
    return str(item.name) if isinstance(item.name, str) else None
