"""Refuses a new foreign key between two ways of storing a UUID.

A revision has no types for the columns that it only names, so the stored ones count.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

from dqlite_dbapi.sql.ddl import Clause, Definition, columns_of
from dqlite_dbapi.sql.identifiers import unquoted

from ...compiler.schema.ignored_options import refuse_or_warn
from ..common.catalog import Catalog
from ..common.strict_mode import follows_sqlite

if TYPE_CHECKING:
    from sqlalchemy import Dialect

_UNEQUAL = [{"CHAR(32)", other} for other in ("CHAR(36)", "VARCHAR(36)", "BINARY(16)", "BLOB")]


def check_uuid_keys(
    dialect: Dialect, catalog: Catalog, table: Definition, new: Collection[Clause] | None = None
) -> None:
    """Raise `CompileError` if one of a table's `new` keys would match no row; None: all are new."""
    for key, column in () if follows_sqlite(dialect) else table.clauses("FOREIGN"):
        parent = catalog.definition(key.parent[0]) if new is None or key in new else None
        pairs = zip(columns_of(key, column), map(unquoted, key.parent[1]), strict=False)
        for name, referred in pairs:
            child, other = table.column(name), parent and parent.column(referred)
            if child and other and {child.type.upper(), other.type.upper()} in _UNEQUAL:
                refuse_or_warn(
                    dialect,
                    f"the foreign key from {table.name}.{name} to {key.parent[0]}.{referred} would"
                    f" match no row: one stores a UUID as {child.type}, and the other as"
                    f" {other.type}. Give both the same type",
                )
