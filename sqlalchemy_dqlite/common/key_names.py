"""The names that PostgreSQL gives to constraints without one. Its programs refer to them."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count

from dqlite_dbapi.sql.ddl import Clause, Column, Definition, columns_of

_SUFFIXES = {"FOREIGN": "fkey", "UNIQUE": "key", "CHECK": "check", "PRIMARY": "pkey"}
_MAX_NAME = 63  # bytes


def name_columns(table: Definition, clause: Clause, column: Column | None) -> list[str]:
    """Return the columns that go into the name of a constraint."""
    columns = [] if clause.kind == "PRIMARY" else map(table.column, columns_of(clause, column))
    return list(dict.fromkeys(each.name for each in columns if each is not None))


def postgresql_names(table: Definition) -> dict[Clause, str]:
    """Return the name of each constraint that has none."""
    taken = {clause.name for clause, _ in table.clauses()}
    names = {}
    for clause, column in table.clauses(*_SUFFIXES):
        if clause.name is None:
            listed = name_columns(table, clause, column)
            choices = (postgresql_name(clause.kind, table.name, listed, n) for n in count())
            names[clause] = next(name for name in choices if name not in taken)
            taken.add(names[clause])
    return names


def postgresql_name(kind: str, table: str, columns: Sequence[str], number: int = 0) -> str:
    """Return one name. PostgreSQL shortens its longer part until the whole fits."""
    has_columns = kind != "PRIMARY" and not (kind == "CHECK" and len(columns) > 1)
    first, second = table.encode(), "_".join(columns if has_columns else ()).encode()
    suffix = f"{_SUFFIXES[kind]}{number or ''}"
    room = _MAX_NAME - len(suffix) - 1 - bool(second)
    while len(first) + len(second) > room:
        if len(first) > len(second):
            first = first[:-1]
        else:
            second = second[:-1]
    parts = first.decode(errors="ignore"), second.decode(errors="ignore"), suffix
    return "_".join(filter(None, parts))
