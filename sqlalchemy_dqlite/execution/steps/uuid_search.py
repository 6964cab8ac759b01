"""Lets a search for a UUID's text use `=`, if the stored columns ignore case."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ...compiler.constructs.uuids import MARKED_IN, has_collation
from .stored_tables import control_of, tables_with

if TYPE_CHECKING:
    from dqlite_dbapi.core.control import Definitions
    from dqlite_dbapi.sql.stored_tables import Place

    from ...common.typing_aliases import Context


class Search:
    """The comparisons by `=` of one statement. An index gives no order to the rows of an IN."""

    def __init__(self, places: frozenset[Place]) -> None:
        """Take the columns that it compares."""
        self.places = places
        self._has_collations = False
        self._source: Definitions | None = None  # of that answer

    def apply(self, context: Context) -> None:
        """Let an execution look for only the given spelling, if the stored columns ignore case."""
        definitions = control_of(context).definitions
        if self._source is not definitions:
            tables = tables_with(context, definitions, self.places)
            found = (
                name in tables and tables[name].columns.get(each) for name, each in self.places
            )
            self._has_collations = all(column and has_collation(column) for column in found)
            self._source = definitions
        if self._has_collations:
            context.statement = context.statement.replace(MARKED_IN, " = coalesce(")
