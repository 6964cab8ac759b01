"""The statements that upload and reverse the changed rows of one table."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Any

from dqlite_dbapi import Connection
from dqlite_dbapi.loading.sqlite_source import RawText
from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.identifiers import names_in
from dqlite_node.undo.errors import Refused
from dqlite_node.undo.tables import Table, all_of, identical

#: Bytes of one upload. Even a temporary table needs the write lock, so others write in between.
_BATCH_SIZE = 1 << 18


def upload(
    live: Connection[Any], past: sqlite3.Connection, table: Table, condition: str = "1"
) -> Iterator[int]:
    """Copy staged rows to the leader, and yield the number of rows of each batch."""
    live.execute(f"CREATE TEMP TABLE {table.create_staging}")
    for batch in _batches(past.execute(f"SELECT * FROM {table.staging} WHERE {condition}")):
        with live.transaction():
            for placeholders, rows in groupby(batch, _placeholders):
                live.executemany(f"INSERT INTO {table.staging} VALUES ({placeholders})", rows)
        yield len(batch)


def _batches(rows: sqlite3.Cursor) -> Iterator[list[Sequence[Any]]]:
    batch = []
    size = 0
    for row in rows:
        batch.append(row)
        size += sum(len(value) if isinstance(value, (str, bytes)) else 8 for value in row)
        if size >= _BATCH_SIZE:
            yield batch
            batch = []
            size = 0
    if batch:
        yield batch


def _placeholders(row: Sequence[Any]) -> str:
    return ", ".join(["CAST(? AS TEXT)" if isinstance(value, RawText) else "?" for value in row])


def mark_left(live: Connection[Any], table: Table) -> list[int]:
    """Mark the rows in which a value that the commit wrote is gone, and return their numbers.

    Raises `Refused` if the commit may have changed keys, so that it is unclear which row is which.
    """
    may_have_moved = {"deleted", "inserted"} <= table.counts.keys()
    is_kept = {each: identical(f"t.{each.sql}", f"s.{each.new}") for each in table.columns}
    is_intact = all_of(is_kept.values())
    # Only a reliable key shows that it is the same row if other values differ. VACUUM moves rowids.
    if table.has_primary_key and not may_have_moved:
        written = all_of(f"({each.is_unchanged} OR {is_kept[each]})" for each in table.overwritten)
        is_intact = f"iif(s.kind = 'updated', {written}, {is_intact})"

    left = live.execute(
        f"UPDATE {table.staging} AS s SET is_left = 1 WHERE kind != 'deleted' AND NOT EXISTS"
        f" (SELECT 1 FROM main.{table.sql} t WHERE {table.has_key('new')} AND {is_intact})"
        " RETURNING number"
    )
    numbers = sorted(number for (number,) in left)
    if numbers and may_have_moved:
        raise Refused(
            f"the commit replaced rows of {table.name!r} or changed their keys, and"
            f" {len(numbers):,} of its rows changed again since"
        )
    return numbers


def has_left_inserted(live: Connection[Any], table: Table) -> bool:
    """Whether any row that the commit inserted is marked as left."""
    query = f"SELECT 1 FROM {table.staging} WHERE kind = 'inserted' AND is_left LIMIT 1"
    return bool(live.execute(query).fetchall())


def remove_inserted(live: Connection[Any], table: Table) -> int:
    """Delete the rows that the commit inserted, and return their count."""
    if "inserted" not in table.counts:
        return 0
    outer = ", ".join(f"{each.sql} COLLATE {quoted(name)}" for each, name in table.locator.items())
    inner = ", ".join(f"t.{each.sql}" for each in table.locator)
    return live.execute(
        f"DELETE FROM main.{table.sql} WHERE ({outer}) IN (SELECT {inner} FROM {table.staging} s"
        f" CROSS JOIN main.{table.sql} t ON {table.has_key('new')}"
        " WHERE s.kind = 'inserted' AND NOT s.is_left)"
    ).rowcount


def revert_updated(live: Connection[Any], table: Table) -> int:
    """Set back the values that the commit overwrote, and return the count of rows."""
    if "updated" not in table.counts:
        return 0
    assignments = ", ".join(
        f"{each.sql} = iif({each.is_unchanged}, t.{each.sql}, s.{each.old})"
        for each in table.overwritten
    )
    return live.execute(
        f"UPDATE {_on_conflict(table)} main.{table.sql} AS t SET {assignments}"
        f" FROM {table.staging} s"
        f" WHERE s.kind = 'updated' AND NOT s.is_left AND {table.has_key('new')}"
    ).rowcount


def restore_deleted(live: Connection[Any], table: Table) -> int:
    """Insert the rows that the commit deleted, and return their count."""
    if "deleted" not in table.counts:
        return 0
    names = ", ".join(each.sql for each in table.stored)
    values = ", ".join(each.old for each in table.stored)
    insert = (
        f"INSERT {_on_conflict(table)} INTO main.{table.sql} ({names})"
        f" SELECT {values} FROM {table.staging} WHERE kind = 'deleted'"
    )
    rowid = table.rowid
    if rowid is None:
        return live.execute(insert).rowcount

    # Rows keep their hidden rowids where those are free. SQLite numbers the others after them.
    live.execute(
        f"UPDATE {table.staging} AS s SET {rowid.old} = NULL WHERE kind = 'deleted'"
        f" AND EXISTS (SELECT 1 FROM main.{table.sql} t WHERE t.{rowid.sql} = s.{rowid.old})"
    )
    count = live.execute(f"{insert} AND {rowid.old} IS NOT NULL").rowcount
    return count + live.execute(f"{insert} AND {rowid.old} IS NULL").rowcount


def _on_conflict(table: Table) -> str:
    """Override a table's REPLACE or IGNORE. Only if needed: it overrides those in triggers too."""
    return "OR ABORT" if "conflict" in names_in(table.definition) else ""
