"""Takes views and triggers out of the way of ALTER TABLE, and puts them back afterwards.

SQLite renames and drops columns only while all views and triggers work. But one may have been
broken for years, or the revision may mend it in its next line. `Dependents` checks the result.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager

from sqlalchemy.exc import DBAPIError

from dqlite_dbapi.sql import single_tokens
from dqlite_dbapi.sql.identifiers import fold, is_double_quoted, names_in, unquoted, with_names

from .catalog import Catalog, Stored, message_of


class SetAside:
    """The views and triggers that are dropped for the time of a batch."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._objects: list[Stored] = []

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
                named = [found for found in objects if _is_named(found, message)]
                if not named:
                    raise
                self._take(named, objects)
            else:
                return

    def users_of(self, table: str, columns: Collection[str]) -> None:
        """Set aside what names these columns in double quotes, before they are dropped.

        The next ALTER TABLE would rewrite the names as strings, even if the columns come back.
        """
        wanted = set(map(fold, columns))
        objects = self._catalog.objects("view", "trigger") if wanted else []
        users = [
            found
            for found in objects
            if any(f'"{name}"' in fold(found.sql).replace('""', '"') for name in wanted)
            and fold(table) in names_in(found.sql)
            and wanted
            & {fold(unquoted(t)) for t in single_tokens(found.sql) if is_double_quoted(t)}
        ]
        self._take(users, objects)

    def _take(self, chosen: list[Stored], objects: list[Stored]) -> None:
        # DROP VIEW also drops the view's triggers.
        views = {fold(found.name) for found in chosen if found.kind == "view"}
        taken = [found for found in objects if found in chosen or fold(found.table) in views]
        for found in sorted(taken, key=lambda found: found.kind == "view"):
            self._catalog.drop(found.kind, found.name)
        self._objects += taken

    @contextmanager
    def undone_by_error(self) -> Iterator[None]:
        """For a block in a savepoint: its rollback brings back what the block has set aside."""
        before = list(self._objects)
        try:
            yield
        except Exception:
            self._objects = before
            raise

    def restore(self, names: Mapping[str, str]) -> None:
        """Create all again. `names` has the final name for each temporary name of a column."""
        for found in sorted(self._objects, key=lambda found: found.kind == "trigger"):
            self._catalog.create(with_names(found.sql, single_tokens(found.sql), names))
        self._objects.clear()


def _is_named(found: Stored, message: str) -> bool:
    head = f"error in {found.kind} {found.name}"
    return message.startswith((f"{head}: ", f"{head} after "))
