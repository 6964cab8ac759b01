"""Finds out which of a statement's columns hold UTC."""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import TYPE_CHECKING, NamedTuple

from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.ddl import Column
from dqlite_dbapi.sql.names import scan

from .stored_tables import Place, StoredTables, read_rows

if TYPE_CHECKING:
    from ...common.typing_aliases import Context

_MAX_STATEMENTS = 500
_OFFSET = re.compile(rb":\d\d(\.\d*)?([-+]\d\d:\d\d|Z)")


class Zones(NamedTuple):
    """Time columns that have the mark for UTC, and those that lack it."""

    utc: frozenset[Place]
    unknown: frozenset[Place]
    #: The names of those whose default is CURRENT_TIMESTAMP.
    by_clock: frozenset[str]

    @classmethod
    def of(cls, columns: dict[Place, Column]) -> Zones:
        """Sort columns by their definitions."""
        utc = frozenset(place for place, column in columns.items() if column.is_utc)
        by_clock = frozenset(
            name
            for (_, name), column in columns.items()
            if any(default.has("CURRENT_TIMESTAMP") for default in column.find("DEFAULT"))
        )
        return cls(utc, frozenset(columns) - utc, by_clock)


class StoredColumns(StoredTables):
    """An engine's tables, and what follows from them for the times of its statements."""

    def __init__(self) -> None:
        """Begin with nothing known."""
        super().__init__()
        self._zones: dict[object, Zones] = {}
        self._offsets: dict[frozenset[Place], bool] = {}

    def of_columns(self, context: Context, places: frozenset[Place]) -> Zones:
        """Return the zones of some columns. That of a view stands for all that the view names."""
        if (known := self._zones.get(places)) is not None:
            return known
        tables = self.with_columns(context, places)
        columns: dict[Place, Column] = {}
        for table, name in places:
            stored = tables.get(table, {})
            if isinstance(stored, str):
                columns |= self._named(context, stored, (), with_results=True)
            elif name in stored:
                columns[table, name] = stored[name]
        return self._keep(places, columns)

    def of_statement(
        self, context: Context, sql: str, typed: frozenset[Place], *, with_results: bool = False
    ) -> Zones:
        """Return the zones of the time columns that a statement names, also through views.

        `typed` has columns that hold times, however they are declared. `with_results` adds the
        columns of a `SELECT *`.
        """
        key = sql, typed, with_results
        known = self._zones.get(key)
        return known or self._keep(key, self._named(context, sql, typed, with_results=with_results))

    def have_offsets(self, context: Context, places: frozenset[Place]) -> bool | None:
        """Whether the first time in one of these columns has an offset; None if they are empty."""
        if places not in self._offsets:
            query = "SELECT CAST({1} AS BLOB) FROM {0} WHERE {1} NOTNULL LIMIT 1"
            samples = (query.format(*map(quoted, place)) for place in places)
            values = [value for sql in samples for (value,) in read_rows(context, sql)]
            if values:
                self._offsets[places] = any(map(_OFFSET.search, values))
        return self._offsets.get(places)

    def _keep(self, key: object, columns: dict[Place, Column]) -> Zones:
        if len(self._zones) >= _MAX_STATEMENTS:
            self._zones, self._offsets = {}, {}
        zones = self._zones[key] = Zones.of(columns)
        return zones

    def _named(
        self, context: Context, sql: str, typed: Collection[Place], *, with_results: bool
    ) -> dict[Place, Column]:
        columns = {}
        pending = [(sql, with_results)]
        views: set[str] = set()
        for text, has_results in pending:  # which grows by the views
            names = scan(text)
            has_all = names.writes_all or (has_results and names.reads_all)
            for table, stored in self.named(context, names.tables - views).items():
                if isinstance(stored, str):
                    views.add(table)
                    pending.append((stored, True))
                    continue
                for name, column in stored.items():
                    is_time = column.is_time or column.is_utc or (table, name) in typed
                    if is_time and (has_all or name in names.words):
                        columns[table, name] = column
        return columns
