"""Drops the views and triggers that block an ALTER TABLE, and recreates them afterwards.

SQLite renames and drops columns only while all views and triggers work. But one may have been
broken for years, or the revision may repair it in its next line. `Dependents` checks the result.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager

from sqlalchemy.exc import DBAPIError

from dqlite_dbapi.sql import single_tokens
from dqlite_dbapi.sql.identifiers import fold, is_double_quoted, names_in, unquoted, with_names

from ..common.catalog import Catalog, SchemaRow, message_of


class SuspendedDependents:
    """The views and triggers that are dropped for the duration of a batch."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._objects: list[SchemaRow] = []

    def alter(self, sql: str) -> None:
        """Run an ALTER TABLE, without the views and triggers that SQLite objects to."""
        while True:
            try:
                self._catalog.execute(sql)
            except DBAPIError as error:
                message = message_of(error)
                if not message.startswith(("error in view ", "error in trigger ")):
                    raise
                objects = self._catalog.objects("view", "trigger")
                named = [entry for entry in objects if _is_named(entry, message)]
                if not named:
                    raise
                self._suspend(named, objects)
            else:
                return

    def add(self, table: str, columns: Collection[str]) -> None:
        """Suspend the objects that name these columns in double quotes, before a DROP COLUMN.

        The next ALTER TABLE would rewrite the names as strings, even if the columns come back.
        """
        names = set(map(fold, columns))
        objects = self._catalog.objects("view", "trigger") if names else []
        dependents = [
            entry
            for entry in objects
            if any(f'"{name}"' in fold(entry.sql).replace('""', '"') for name in names)
            and fold(table) in names_in(entry.sql)
            and names & {fold(unquoted(t)) for t in single_tokens(entry.sql) if is_double_quoted(t)}
        ]
        self._suspend(dependents, objects)

    def _suspend(self, selected: list[SchemaRow], objects: list[SchemaRow]) -> None:
        # DROP VIEW also drops the view's triggers.
        views = {fold(entry.name) for entry in selected if entry.kind == "view"}
        dropped = [entry for entry in objects if entry in selected or fold(entry.table) in views]
        for entry in sorted(dropped, key=lambda entry: entry.kind == "view"):
            self._catalog.drop(entry.kind, entry.name)
        self._objects += dropped

    @contextmanager
    def reset_on_error(self) -> Iterator[None]:
        """On an error, forget what the block has suspended: its savepoint restores that."""
        before = list(self._objects)
        try:
            yield
        except Exception:
            self._objects = before
            raise

    def restore(self, names: Mapping[str, str]) -> None:
        """Recreate all objects. `names` maps temporary column names to the final ones."""
        for entry in sorted(self._objects, key=lambda entry: entry.kind == "trigger"):
            self._catalog.create(with_names(entry.sql, single_tokens(entry.sql), names))
        self._objects.clear()


def _is_named(entry: SchemaRow, message: str) -> bool:
    head = f"error in {entry.kind} {entry.name}"
    return message.startswith((f"{head}: ", f"{head} after "))
