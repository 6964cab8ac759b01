"""Checks that triggers have reversed what a commit did to a full-text index.

Only running them shows that: a trigger may have a WHEN clause, or work in one direction only.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Any, NamedTuple

from dqlite_dbapi import Connection
from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.virtual_tables import VirtualTable
from dqlite_node.undo import triggers
from dqlite_node.undo.changes import Changes
from dqlite_node.undo.tables import Table, all_of, identical


class Index(NamedTuple):
    """A full-text index that the commit changed."""

    table: VirtualTable
    entries: Table  #: a shadow table with a row for each document
    sources: set[str]  #: the folded names of the tables whose triggers write to it

    def size(self, live: Connection[Any]) -> int:
        """Count its documents."""
        [(count,)] = live.execute(f"SELECT count(*) FROM main.{self.entries.sql}").fetchall()
        return int(count)

    def wrong_entries(self, live: Connection[Any], size_before: int, *, has_removed: bool) -> int:
        """Return how many entries the undo has not reversed, at least.

        `has_removed`: it has removed rows of the sources.
        """
        entries = self.entries
        # A restored document may get another rowid in the index, so only the count shows it.
        growth = entries.counts.get("deleted", 0) - entries.counts.get("inserted", 0)
        miscount = abs(size_before + growth - self.size(live))

        # A row that was replaced keeps its new rowid, so its inserted entry may rightly stay.
        kinds = "'updated', 'inserted'" if has_removed else "'updated'"
        is_kept = all_of(
            f"({each.is_unchanged} OR {identical(f't.{each.sql}', f's.{each.new}')})"
            for each in entries.columns
        )
        [(kept,)] = live.execute(
            f"SELECT count(*) FROM {entries.staging} s CROSS JOIN main.{entries.sql} t"
            f" ON {entries.has_key('new')} WHERE s.kind IN ({kinds}) AND {is_kept}"
        ).fetchall()
        return max(miscount, int(kept))

    @property
    def remedy(self) -> str:
        """How to make it match its sources."""
        name = quoted(self.table.name)
        if content := self.table.options.get("content"):
            return (
                f"to index all of {content!r}, run INSERT INTO {name} ({name}) VALUES ('rebuild')"
            )
        fill = f"fill it again from {', '.join(map(repr, sorted(self.sources)))}, after you have"
        if not self.table.is_contentless:
            return f"{fill} run DELETE FROM {name}"
        if self.table.module == "fts5":
            return f"{fill} run INSERT INTO {name} ({name}) VALUES ('delete-all')"
        return f"{fill} dropped and created it"


def changed_indexes(changes: Changes, tables: Collection[str]) -> Iterator[Index]:
    """Yield the changed indexes that the triggers of these tables keep."""
    for name, table in triggers.table_kinds(changes.schema).virtual.items():
        shadows = (f"{name}_content", f"{name}_docsize")
        changed = [each for each in shadows if table.owns(each) and each in changes.tables]
        sources = {each.table for each in triggers.writing_to(changes, name)}
        if changed and not sources.isdisjoint(tables):
            yield Index(table, changes.tables[changed[0]], sources)
