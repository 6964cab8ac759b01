"""Queries about the foreign keys of changed rows, for the past states and the live database.

SQLite's enforcement is off during an undo, since its actions would change rows a second time. And
`PRAGMA foreign_key_check` would read whole tables under the write lock.
"""

from __future__ import annotations

import sqlite3
from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import groupby
from typing import Any, NamedTuple

from dqlite_dbapi import Connection
from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.identifiers import fold
from dqlite_node.undo.tables import Table, all_of

type Database = sqlite3.Connection | Connection[Any]
#: Numbers of rows without a parent, by the values of their foreign key, which are cast to bytes.
type Orphans = Counter[tuple[bytes, ...]]

_FOREIGN_KEYS = """
SELECT m.name, f.id, f."table", f."from", p.name,
  (SELECT coll FROM pragma_index_list(f."table", '{0}') i, pragma_index_xinfo(i.name, '{0}') x
   WHERE i."unique" AND x.key AND x.cid = p.cid ORDER BY i.origin = 'c')
FROM {0}.sqlite_master m, pragma_foreign_key_list(m.name, '{0}') f,
  pragma_table_xinfo(f."table", '{0}') p
WHERE m.type = 'table' AND ifnull(p.name = f."to" COLLATE NOCASE, p.pk = f.seq + 1)
ORDER BY m.name, f.id, f.seq"""


class ForeignKey(NamedTuple):
    """`columns` of the table `child` refer to `targets` of `parent`. All names are folded."""

    child: str
    parent: str
    columns: tuple[str, ...]
    targets: tuple[str, ...]
    collations: tuple[str, ...]

    def collated(self, values: Sequence[str]) -> str:
        """Return SQL for a row value that is compared as the parent's key is."""
        pairs = zip(values, self.collations, strict=True)
        return f"({', '.join(f'{value} COLLATE {quoted(name)}' for value, name in pairs)})"


def foreign_keys(database: Database, schema: str) -> list[ForeignKey]:
    """Return the foreign keys of all tables."""
    rows = database.execute(_FOREIGN_KEYS.format(schema)).fetchall()
    keys = []
    for (child, _, parent), group in groupby(rows, lambda row: row[:3]):
        parts = [(fold(row[3]), fold(row[4]), fold(row[5] or "binary")) for row in group]
        keys.append(ForeignKey(fold(child), fold(parent), *zip(*parts, strict=True)))
    return keys


def _changed_values(table: Table, names: Sequence[str], side: str) -> str:
    """Return a query for the `old` or `new` values of columns, where the commit changed them."""
    columns = [table.column(name) for name in names]
    values = ", ".join(f"{side}{each.number} AS v{at}" for at, each in enumerate(columns))
    is_set = all_of(f"{side}{each.number} IS NOT NULL" for each in columns)
    is_unchanged = all_of(each.is_unchanged for each in columns)
    return f"SELECT {values} FROM {table.staging} s WHERE {is_set} AND NOT {is_unchanged}"


def _orphans(database: Database, schema: str, key: ForeignKey, references: str) -> Orphans:
    """Count the rows of the query `references` that have no parent."""
    values = [f"r.v{at}" for at in range(len(key.columns))]
    # As in SQLite's own check, the parent's affinity and collation decide.
    pairs = zip(key.targets, values, strict=True)
    is_parent = all_of(f"p.{quoted(target)} = +{value}" for target, value in pairs)
    listed = ", ".join(f"CAST({value} AS BLOB)" for value in values)
    return Counter(
        database.execute(
            f"SELECT {listed} FROM ({references}) r"
            f" WHERE NOT EXISTS (SELECT 1 FROM {schema}.{quoted(key.parent)} p WHERE {is_parent})"
        )
    )


def orphans_of(
    database: Database, schema: str, key: ForeignKey, parent: Table, side: str
) -> Orphans:
    """Count the rows that refer to a missing `old` or `new` key of a changed parent."""
    changed = _changed_values(parent, key.targets, side)
    if not database.execute(f"{changed} LIMIT 1").fetchall():
        return Counter()  # spares a child without an index the scan

    columns = [f"c.{quoted(name)}" for name in key.columns]
    listed = ", ".join(f"{column} AS v{at}" for at, column in enumerate(columns))
    children = (
        f"SELECT {listed} FROM {schema}.{quoted(key.child)} c"
        f" WHERE {key.collated(columns)} IN ({changed})"
    )
    return _orphans(database, schema, key, children)


def touched_orphans(
    database: Database, schema: str, key: ForeignKey, tables: Mapping[str, Table]
) -> Orphans:
    """Count the orphans among the references that an undo restores, or whose parent it removes."""
    found: Orphans = Counter()
    if key.child in tables:
        restored = _changed_values(tables[key.child], key.columns, "old")
        found += _orphans(database, schema, key, f"{restored} AND NOT is_left")
    if key.parent in tables:
        found += orphans_of(database, schema, key, tables[key.parent], "new")
    return found


def restores_references(database: Database, key: ForeignKey, child: Table) -> bool:
    """Whether undoing the child's rows writes any value of this foreign key."""
    restored = _changed_values(child, key.columns, "old")
    return bool(database.execute(f"{restored} LIMIT 1").fetchall())


def needs_parents(
    database: Database,
    key: ForeignKey,
    tables: Mapping[str, Table],
    side: str = "old",
    *,
    only_left: bool = False,
) -> bool:
    """Whether an undone reference means a parent whose key the commit changed.

    `old`: the undo restores the reference, and the commit took the parent's key. Unless that parent
    gets it back, any row that has the key now is another one.
    `new`: the undo removes the reference, and the commit gave the parent its key.
    """
    undone = _changed_values(tables[key.child], key.columns, side)
    parents = _changed_values(tables[key.parent], key.targets, side)
    if only_left:
        parents += " AND is_left"
    values = key.collated([f"v{at}" for at in range(len(key.columns))])
    query = f"SELECT 1 FROM ({undone} AND NOT is_left) WHERE {values} IN ({parents}) LIMIT 1"
    return bool(database.execute(query).fetchall())
