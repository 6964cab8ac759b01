"""Recognizes a `Uuid` that a revision names as it is reflected, `CHAR(32)`, as autogenerate does.

The one fact that a table has is our translation of `gen_random_uuid()`, in the column or in the key
that it refers to. Both must gain or lose their hyphens together.
"""

from __future__ import annotations

from dqlite_dbapi.sql.ddl import Column, Definition, columns_of
from dqlite_dbapi.sql.identifiers import fold, normalized, unquoted

from ...compiler.defaults import is_same_default, random_uuid
from ..catalog import Catalog


def is_declared_as_uuid(declared: str) -> bool:
    """Whether a `Uuid` has this declared type."""
    return normalized(declared) == normalized("CHAR(32)")


def holds_uuids(catalog: Catalog, table: Definition | None, column: Column) -> bool:
    """Whether a column of the stored `table`, or a key that it refers to, gets random UUIDs."""
    name = column.source or ""
    pending, seen = [(table, name, column)], {(fold(table.name if table else ""), fold(name))}
    for owner, name, each in pending:
        defaults = [clause.text_from(1) for clause in each.find("DEFAULT")]
        forms = random_uuid(hyphens=True), random_uuid(hyphens=False)
        if any(is_same_default(default, form) for default in defaults for form in forms):
            return True

        for key, inline in owner.clauses("FOREIGN") if owner else ():
            parent = catalog.definition(key.parent[0])
            if parent is None:
                continue
            targets = [unquoted(token) for token in key.parent[1]] or parent.primary_key
            for own, target in zip(columns_of(key, inline), targets, strict=False):
                place, found = (fold(parent.name), fold(target)), parent.column(target)
                if fold(own) == fold(name) and found and place not in seen:
                    seen.add(place)
                    pending.append((parent, target, found))
    return False
