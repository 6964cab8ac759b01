"""Finds the tables in which a commit may have deleted rows, and inserted others with their keys.

In the states around the commit, that looks like an UPDATE. The log entry tells more: it counts the
rows of DELETE and UPDATE statements, and not those of upserts. Cascades count only if a few rows
have caused many, or if a REPLACE has.
"""

from __future__ import annotations

from dqlite_dbapi.sql import single_tokens
from dqlite_dbapi.sql.identifiers import fold, names_in
from dqlite_dbapi.wire.log import Kind
from dqlite_node.undo import triggers
from dqlite_node.undo.changes import Changes
from dqlite_node.undo.tables import Table

_CASCADES = """SELECT "table" FROM pragma_foreign_key_list(?, 'pre') WHERE on_delete = 'CASCADE'"""
_UNIQUE_COLUMNS = """
SELECT c.name FROM pragma_index_list(?, 'pre') i, pragma_index_info(i.name, 'pre') c
WHERE i."unique" """


def refilled_tables(changes: Changes, tables: dict[str, Table], kind: Kind, rows: int) -> set[str]:
    """Return the folded names of such `tables`. `kind` and `rows` are those of the log entry."""
    if Kind.DELETED not in kind or rows <= _plainly_deleted(changes, tables):
        return set()

    # After a REPLACE that cascades, the entry counts just the rows that are gone. An emptied table
    # gives the same count if each of its rows had one child.
    gone = sum(table.counts.get("deleted", 0) for table in tables.values())
    return {
        name
        for name, table in tables.items()
        if _reuses_keys(table)
        and _has_unexplained_updates(changes, table)
        and (rows != gone or rows == _size_before(changes, table))
        and (Kind.UPDATED not in kind or _has_only_key_in_common(changes, table))
    }


def _plainly_deleted(changes: Changes, tables: dict[str, Table]) -> int:
    """Count the rows that are gone, and that no trigger or cascade can have deleted."""
    count = 0
    for name, table in tables.items():
        parents = {fold(parent) for (parent,) in changes.past.execute(_CASCADES, [table.name])}
        if parents.isdisjoint(tables) and not triggers.writing_to(changes, name):
            count += table.counts.get("deleted", 0)
    return count


def _size_before(changes: Changes, table: Table) -> int:
    return int(changes.past.execute(f"SELECT count(*) FROM pre.{table.sql}").fetchone()[0])


def _reuses_keys(table: Table) -> bool:
    """Whether SQLite reuses its keys. A program that repeats a key means the same row."""
    words = {token.upper for token in single_tokens(table.definition)}
    return table.rowid is None and words.isdisjoint({"AUTOINCREMENT", "WITHOUT"})


def _has_unexplained_updates(changes: Changes, table: Table) -> bool:
    """Whether a column was overwritten that no trigger maintains."""
    writers = triggers.writing_to(changes, fold(table.name))
    maintained = {name for trigger in writers for name in names_in(trigger.sql)}
    return any(fold(each.name) not in maintained for each in table.overwritten)


def _has_only_key_in_common(changes: Changes, table: Table) -> bool:
    """Whether a unique value or all columns differ, so that only the key says it is one row."""
    unique = {name for (name,) in changes.past.execute(_UNIQUE_COLUMNS, [table.name])}
    overwritten = {each.name for each in table.overwritten}
    return bool(unique & overwritten) or len(overwritten) == len(table.columns) - len(table.key)
