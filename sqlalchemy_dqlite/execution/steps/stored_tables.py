"""Reads the stored definitions on which the SQL or the values of a statement depend."""

from __future__ import annotations

from collections.abc import Collection
from collections.abc import Set as AbstractSet
from contextlib import closing
from typing import TYPE_CHECKING, Any

from dqlite_dbapi.sql.ddl import Column, Definition, columns_of
from dqlite_dbapi.sql.identifiers import fold, literal
from dqlite_dbapi.sql.index_parts import IndexParts
from dqlite_dbapi.sql.virtual_tables import is_virtual

from ...common.key_names import postgresql_names
from ...transactions.execution_options import read_consistency

if TYPE_CHECKING:
    from ...common.typing_aliases import Context, Driver

#: The folded names of a table and of one of its columns.
Place = tuple[str, str]
#: The columns of a table by their folded names, or the SQL of a view.
Stored = dict[str, Column] | str

# As bytes, so that the program's `text_factory` and converters do not matter.
_DEFINITIONS = (
    "SELECT CAST(name AS BLOB), type = 'view', CAST(sql AS BLOB)"
    " FROM (SELECT * FROM sqlite_master UNION ALL SELECT * FROM sqlite_temp_master)"
    " WHERE type IN ('table', 'view') AND name COLLATE NOCASE IN ({})"
)
_UNIQUE_INDEXES = (
    "SELECT CAST(sql AS BLOB) FROM sqlite_master"
    " WHERE type = 'index' AND tbl_name = {} COLLATE NOCASE AND substr(sql, 8, 6) = 'UNIQUE'"
)


def read_rows(context: Context, sql: str) -> list[Any]:
    """Run a SELECT for a statement that is about to be sent. It begins no transaction.

    For a query it runs where that will run, so that a replica needs no leader.
    """
    driver: Driver | Any = context.root_connection.connection.dbapi_connection
    consistency: str | None = "leader"
    is_query = getattr(getattr(context.compiled, "statement", None), "is_select", False)
    if is_query and not driver.in_transaction:
        requested = read_consistency(context.execution_options)
        consistency = requested and requested[0]
    with driver.control.autocommit_reads(), closing(driver.cursor()) as cursor:
        cursor.execute(sql, (), consistency=consistency)
        return list(cursor.fetchall())


class StoredTables:
    """What an engine has read of its tables. It asks once for each, and starts over after DDL."""

    def __init__(self) -> None:
        """Begin with nothing known."""
        self._known: dict[str, Stored] = {}
        self._indexes: dict[str, list[IndexParts]] = {}
        self._keys: dict[tuple[str, str], list[str]] = {}

    def key_columns(self, context: Context, table: str, name: str) -> list[str] | None:
        """Return the columns of the primary or unique key that has a name; None if none has."""
        if (table, name) not in self._keys:
            for _, is_view, sql in read_rows(context, _DEFINITIONS.format(literal(table))):
                if is_view or is_virtual(sql.decode()):
                    continue
                stored = Definition.parse(table, sql.decode())
                names = postgresql_names(stored)
                for key, column in stored.clauses("PRIMARY", "UNIQUE"):
                    self._keys[table, key.name or names[key]] = columns_of(key, column)
        return self._keys.get((table, name))

    def unique_indexes(self, context: Context, table: str) -> list[IndexParts]:
        """Return the indexes that CREATE UNIQUE INDEX has given to a table."""
        if (found := self._indexes.get(table)) is None:
            rows = read_rows(context, _UNIQUE_INDEXES.format(literal(table)))
            found = self._indexes[table] = [IndexParts.parse(sql.decode()) for (sql,) in rows]
        return found

    def forget_indexes(self, table: str) -> None:
        """Have the indexes of a table read again."""
        self._indexes.pop(table, None)

    def with_columns(self, context: Context, places: Collection[Place]) -> dict[str, Stored]:
        """Return the tables and views of these columns, as `named` does."""
        for table, column in places:  # another program may have added it
            known = self._known.get(table)
            if isinstance(known, dict) and column not in known:
                self._known.pop(table, None)
        return self.named(context, {table for table, _ in places})

    def named(self, context: Context, tables: AbstractSet[str]) -> dict[str, Stored]:
        """Return those of these tables and views that exist."""
        found = {name: known for name in tables if (known := self._known.get(name)) is not None}
        if missing := sorted(tables - found.keys()):
            rows = read_rows(context, _DEFINITIONS.format(", ".join(map(literal, missing))))
            for stored_name, is_view, stored_sql in rows:
                name, sql = fold(stored_name.decode()), stored_sql.decode()
                columns = [] if is_view or is_virtual(sql) else Definition.parse(name, sql).columns
                found[name] = sql if is_view else {fold(each.name): each for each in columns}
            self._known.update(found)
        return found
