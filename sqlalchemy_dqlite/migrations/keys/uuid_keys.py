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

_DIGITS = "CHAR(32)"
_OTHERS = ("CHAR(36)", "VARCHAR(36)", "BINARY(16)", "BLOB")


def check_uuid_keys(
    dialect: Dialect, catalog: Catalog, table: Definition, new: Collection[Clause] | None = None
) -> None:
    """Raise `CompileError` if one of a table's `new` keys would match no row; None: all are new."""
    for key, column in () if follows_sqlite(dialect) else table.clauses("FOREIGN"):
        pairs = zip(columns_of(key, column), map(unquoted, key.parent[1]), strict=False)
        for name, referred in pairs if new is None or key in new else ():
            if (own := _type_of(table, name)) not in (_DIGITS, *_OTHERS):
                continue
            other = _type_of(catalog.definition(key.parent[0]), referred)
            if other in (_OTHERS if own == _DIGITS else (_DIGITS,)):
                refuse_or_warn(
                    dialect,
                    f"the foreign key from {table.name}.{name} to {key.parent[0]}.{referred} would"
                    f" match no row: one stores a UUID as {own}, and the other as"
                    f" {other}. Give both the same type",
                )


def _type_of(table: Definition | None, name: str) -> str:
    column = table.column(name) if table else None
    return column.type.upper() if column else ""
