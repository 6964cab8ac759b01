"""Reflects indexes from their stored definitions, with expressions, collations and order.

The dialects named `sqlite` report what a file reports, except to autogenerate.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any

from sqlalchemy import text, util
from sqlalchemy.engine import Connection, reflection
from sqlalchemy.exc import NoSuchTableError

from dqlite_dbapi.sql import single_tokens
from dqlite_dbapi.sql.index_parts import IndexParts

from ..common.meaning import meaning_of
from .bulk import BulkReflection

if TYPE_CHECKING:
    from sqlalchemy.engine.interfaces import ReflectedIndex

#: An inspector with this key in its `info_cache` gets the schema as it is stored, whatever the
#: dialect: all of each index, and no name for a key that has none.
AS_STORED = "dqlite_as_stored"
_OF_CONSTRAINT = "sqlite_autoindex"
#: The places before a colon at which `text()` would see a parameter, or remove a backslash.
_BEFORE_COLON = re.compile(r"(?<![:\w$])(?=:[\w$]+(?![:\w$]))|(?<=\\)(?=:[\w$]*(?![:\w$]))")


def for_text(sql: str) -> str:
    """Escape SQL so that `text()` sends it unchanged, also with a string such as `':x'`."""
    return _BEFORE_COLON.sub(r"\\", sql)


class IndexReflection(BulkReflection):
    """Replaces the reflection of indexes, which in SQLite's dialect knows only plain columns."""

    @reflection.cache
    def get_indexes(
        self, connection: Connection, table_name: str, schema: str | None = None, **kw: Any
    ) -> list[ReflectedIndex]:
        """List indexes. A key that is more than a column is None, and is in `expressions`."""
        cache = kw.get("info_cache")
        listed = self._listed_indexes(connection, table_name, schema, info_cache=cache)
        if not listed and not self.has_table(connection, table_name, schema):
            raise NoSuchTableError(f"{schema}.{table_name}" if schema else table_name)

        indexes = []
        for name, unique, columns, parts in listed:
            index: Any = {"name": name, "column_names": list(columns), "unique": unique}
            index["dialect_options"] = {}
            if name.startswith(_OF_CONSTRAINT) and not kw.get("include_auto_indexes"):
                continue
            if parts and parts.condition:
                index["dialect_options"]["sqlite_where"] = text(for_text(parts.condition))
            if parts and (meaning_of(self).translates_ddl or AS_STORED in (cache or ())):
                index.update(_keys(columns, parts.keys))
            elif None in columns:
                util.warn(f"Skipped unsupported reflection of expression-based index {name}")
                continue
            indexes.append(index)
        return indexes

    @reflection.cache
    def _listed_indexes(
        self, connection: Connection, table: str, schema: str | None, **kw: Any
    ) -> list[tuple[str, int, list[str | None], IndexParts | None]]:
        """For each index: its name, whether it is unique, its columns, and its text if any."""
        rows = self._get_table_pragma(connection, "index_list", table, schema)
        unique = {row[1]: row[2] for row in rows}
        created = [name for name in unique if not name.startswith(_OF_CONSTRAINT)]
        stored = self._get_index_sql(connection, created, schema) if created else {}
        listed = []
        for name in sorted(unique):
            keys = self._get_table_pragma(connection, "index_info", name, schema)
            parts = IndexParts.parse(stored[name]) if name in stored else None
            if keys and (parts is None or len(parts.keys) == len(keys)):  # else it has just changed
                listed.append((name, unique[name], [key[2] for key in keys], parts))
        return listed


def _keys(columns: list[str | None], keys: list[str]) -> dict[str, Any]:
    """Describe the keys of an index as PostgreSQL's dialect does.

    But an expression includes its COLLATE and DESC, which a reflected `Table` would otherwise lose.
    """
    names: list[str | None] = []
    expressions, sorting = [], {}
    for column, key in zip(columns, keys, strict=True):
        words = [token.upper for token in single_tokens(key)][1:]
        is_descending = words[-1:] == ["DESC"]
        # `column_sorting` has one order for each name.
        if column is None or "COLLATE" in words or columns.count(column) > 1:
            names.append(None)
            expressions.append(for_text(key))
            continue
        names.append(column)
        expressions.append(column)
        if is_descending:
            sorting[column] = ("desc",)

    found: dict[str, Any] = {"column_names": names}
    if None in names:
        found["expressions"] = expressions
    if sorting:
        found["column_sorting"] = sorting
    return found
