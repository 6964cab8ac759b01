"""Lets a search for a UUID's text use `=`, if the stored columns ignore case."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ...compiler.constructs.uuids import MARKED_IN, has_collation

if TYPE_CHECKING:
    from .schema_cache import StepContext
    from .stored_tables import Place, StoredTables


class Search:
    """The comparisons by `=` of one statement. An index gives no order to the rows of an IN."""

    def __init__(self, places: frozenset[Place]) -> None:
        """Take the columns that it compares."""
        self.places = places
        self._has_collations = False
        self._source: StoredTables | None = None  # of that answer

    def apply(self, context: StepContext) -> None:
        """Let an execution look for only the given spelling, if the stored columns ignore case."""
        stored = context.dialect.stored_columns
        if self._source is not stored:
            tables = stored.with_columns(context, self.places)
            found = ((tables.get(table), name) for table, name in self.places)
            self._has_collations = all(
                isinstance(columns, dict) and name in columns and has_collation(columns[name])
                for columns, name in found
            )
            self._source = stored
        if self._has_collations:
            context.statement = context.statement.replace(MARKED_IN, " = coalesce(")
