"""Makes a script fail before a rebuild would lose what the run online keeps.

The script knows only `copy_from`. But it may create a trigger or an index again afterwards, as
revisions for SQLite do, so its check is written when the rest of the script is known.
"""

# ruff: noqa: S608 - names are quoted
from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import NamedTuple

from dqlite_dbapi import Error
from dqlite_dbapi.sql import single_tokens, split
from dqlite_dbapi.sql.ddl import Definition
from dqlite_dbapi.sql.identifiers import literal

from .recreated_objects import parse_create

_REMEDY = (
    ". Run the revision without --sql; or list it in copy_from, drop it, or create it again"
    " after the batch"
)


class LossCheck(NamedTuple):
    """A table that a script is about to rebuild, as `copy_from` has it."""

    schema_table: str  #: the SQL name of its `sqlite_master`
    table: Definition
    may_lose_columns: bool

    def sql(self, later: Iterable[str]) -> str:
        """Return the statement that fails, given the script's statements after it."""
        name = literal(self.table.name)
        own = f"FROM {self.schema_table} WHERE tbl_name = {name} COLLATE NOCASE"
        handled = ", ".join(map(literal, sorted({*_created_or_dropped(later)})))
        losses = [
            f"SELECT 'the ' || type || ' ' || name AS loss {own} AND type != 'table'"
            f" AND sql NOTNULL AND name COLLATE NOCASE NOT IN ({handled})"
        ]
        for word in "COLLATE", "AUTOINCREMENT":
            length = len(word) * self.table.sql(name).upper().count(word)
            losses.append(
                f"SELECT 'a column''s {word}' {own} AND type = 'table'"
                f" AND length(sql) - length(replace(upper(sql), '{word}', '')) > {length}"
            )
        if not self.may_lose_columns:
            known = ", ".join(literal(column.name) for column in self.table.columns)
            losses.append(
                f"SELECT 'the column ' || name FROM pragma_table_info({name})"
                f" WHERE name COLLATE NOCASE NOT IN ({known})"
            )
        # Only a trigger can RAISE, but the error of a bad JSON path quotes that path.
        message = f"'the rebuild of ' || {name} || ' would lose ' || loss || {literal(_REMEDY)}"
        listed = "\nUNION ALL ".join(losses)
        return f"SELECT json_extract('0', {message}) FROM (\n{listed})"


def _created_or_dropped(texts: Iterable[str]) -> Iterator[str]:
    """Yield the names of the triggers and indexes that some SQL creates or drops."""
    for text in texts:
        if "INDEX" not in text.upper() and "TRIGGER" not in text.upper():
            continue
        with suppress(Error):
            for statement in split(text):
                tokens = [each for each in single_tokens(statement) if each.text != ";"]
                match [each.name for each in tokens]:
                    case ["drop", "index" | "trigger", *_, name]:
                        yield name
                    case ["create", *_] if new := parse_create(statement[tokens[0].start :]):
                        yield new.name
