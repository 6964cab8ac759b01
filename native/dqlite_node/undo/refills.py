"""Finds the tables in which a commit may have deleted rows, and inserted others with their keys.

In the states around the commit, that looks like an UPDATE. The log entry tells more: it counts the
rows of DELETE and UPDATE statements, and not those of upserts. Cascades count only if a few rows
have caused many, or if a REPLACE has.
"""

from __future__ import annotations

from dqlite_dbapi.sql.identifiers import fold, names_in
from dqlite_dbapi.wire.log import Kind
from dqlite_node.undo import triggers
from dqlite_node.undo.changes import Changes
from dqlite_node.undo.tables import Table

_CASCADES = """SELECT "table" FROM pragma_foreign_key_list(?, 'pre') WHERE on_delete = 'CASCADE'"""
_SET_ON_DELETE = """
SELECT "from" FROM pragma_foreign_key_list(?, 'pre') WHERE on_delete LIKE 'SET %'"""


def refilled_tables(changes: Changes, tables: dict[str, Table], kind: Kind, rows: int) -> set[str]:
    """Return the folded names of such `tables`. `kind` and `rows` are those of the log entry."""
    if Kind.DELETED not in kind:
        return set()
    # The most rows that the commit can have deleted and inserted again; an UPDATE counts 1 or more.
    most = rows - _plainly_deleted(changes, tables) - (Kind.UPDATED in kind)

    # A REPLACE that cascades counts the rows that are gone, and a DELETE and an UPDATE all changes.
    gone = sum(table.counts.get("deleted", 0) for table in tables.values())
    updated = sum(table.counts.get("updated", 0) for table in tables.values())
    is_explained = Kind.UPDATED in kind and gone > 0 and rows in (gone, gone + updated)
    return {
        name
        for name, table in tables.items()
        if 0 < table.counts.get("updated", 0) <= most
        and table.reuses_keys
        and _has_unexplained_updates(changes, table)
        and not _has_recognizable_rows(changes, table)
        and (not is_explained or "deleted" in table.counts or _has_moved_values(changes, table))
    }


def _plainly_deleted(changes: Changes, tables: dict[str, Table]) -> int:
    """Count the rows that are gone, and that no trigger or cascade can have deleted."""
    count = 0
    for name, table in tables.items():
        parents = {fold(parent) for (parent,) in changes.past.execute(_CASCADES, [table.name])}
        if parents.isdisjoint(tables) and not triggers.writing_to(changes, name):
            count += table.counts.get("deleted", 0)
    return count


def _has_unexplained_updates(changes: Changes, table: Table) -> bool:
    """Whether a column was overwritten that no trigger or foreign key maintains."""
    writers = triggers.writing_to(changes, fold(table.name))
    maintained = {name for trigger in writers for name in names_in(trigger.sql)}
    maintained |= {fold(name) for (name,) in changes.past.execute(_SET_ON_DELETE, [table.name])}
    return any(fold(each.name) not in maintained for each in table.overwritten)


def _has_recognizable_rows(changes: Changes, table: Table) -> bool:
    """Whether the columns that no updated row has changed tell one of them from all other rows."""
    (key,) = table.key
    kept = [each.sql for each in table.columns if each != key and each not in table.overwritten]
    query = (
        f"SELECT 1 FROM pre.{table.sql} GROUP BY {', '.join(kept)} HAVING count(*) = 1"
        f" AND {key.sql} IN (SELECT {key.old} FROM {table.staging} WHERE kind = 'updated')"
        f" AND (SELECT count(*) FROM pre.{table.sql}) > 1 LIMIT 1"
    )
    return bool(kept and changes.past.execute(query).fetchall())


def _has_moved_values(changes: Changes, table: Table) -> bool:
    """Whether a row has got a value that exactly one other changed row had before."""
    return any(
        changes.past.execute(
            f"SELECT 1 FROM {table.staging} WHERE {each.new} != {each.old} AND {each.new} IN"
            f" (SELECT {each.old} FROM {table.staging} GROUP BY 1 HAVING count(*) = 1) LIMIT 1"
        ).fetchall()
        for each in table.overwritten
    )
