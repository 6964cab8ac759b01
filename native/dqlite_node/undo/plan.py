"""Chooses the tables to undo, and makes the checks that need no write lock."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from graphlib import CycleError, TopologicalSorter
from typing import NamedTuple

from dqlite_dbapi.backup.schema_stubs import BUILT_IN_COLLATIONS
from dqlite_dbapi.sql.identifiers import fold
from dqlite_dbapi.util.escaping import shell_words
from dqlite_dbapi.wire.log import Kind
from dqlite_node.undo import references, triggers
from dqlite_node.undo.changes import Changes
from dqlite_node.undo.errors import Refused
from dqlite_node.undo.indexes import Index, changed_indexes
from dqlite_node.undo.records import Record
from dqlite_node.undo.references import ForeignKey, Orphans
from dqlite_node.undo.refills import refilled_tables
from dqlite_node.undo.tables import Table, all_of

_BUILT_IN = frozenset(map(fold, BUILT_IN_COLLATIONS))


class Plan(NamedTuple):
    """An undo that is ready to be applied."""

    changes: Changes
    stamp: int  #: the commit's timestamp
    tables: dict[str, Table]  #: by their folded names, parents first; empty if all are undone
    records: set[Record]  #: the earlier undos that the plan takes into account
    orphans_before: dict[ForeignKey, Orphans]  #: these lacked a parent anyway, and may do so again
    orphans_after: dict[ForeignKey, Orphans]  #: these outlived a parent that the commit deleted
    indexes: list[Index]  #: the full-text indexes that triggers have to set back
    refilled: set[str]  #: tables whose updated rows may be other rows with the same keys


def ordinary_tables(changes: Changes) -> dict[str, Table]:
    """Return the changed tables, without those that hold the data of virtual ones."""
    shadows = triggers.table_kinds(changes.schema).shadows
    return {name: table for name, table in changes.tables.items() if name not in shadows}


def make_plan(
    changes: Changes,
    stamp: int,
    names: Sequence[str],
    records: set[Record],
    logged: tuple[Kind, int] | None = None,
) -> Plan:
    """Plan to undo the named tables, or else all, unless `records` has them. Raises `Refused`.

    `logged`: the `kind` and `rows` of the commit's log entry.
    """
    past = changes.past
    undone = {each.table for each in records if each.stamp == stamp}
    tables = {name: table for name, table in _choose(changes, names).items() if name not in undone}
    keys = references.foreign_keys(past, "pre")

    # This commit knows rows by the keys that they had before such an undo.
    renumbered = {each.table for each in records if each.has_new_keys and each.stamp >= stamp}
    omitted = changes.tables.keys() - tables.keys() - undone
    for name, table in tables.items():
        _check_keys(changes, table)
        if name in renumbered:
            raise _renumbered(name)
        for key in (each for each in keys if each.child == name):
            if key.parent in renumbered and references.restores_references(past, key, table):
                raise _renumbered(key.parent)
            if key.parent in omitted and references.needs_parents(past, key, changes.tables):
                raise Refused(
                    f"rows of {name!r} refer to rows that the commit removed from {key.parent!r}",
                    f"add {shell_words('--table', key.parent)}",
                )

    # Only members have the application's collations. Here, a lookup by one could miss a parent.
    searchable = [key for key in keys if _BUILT_IN.issuperset(key.collations)]
    before = {key: references.touched_orphans(past, "pre", key, tables) for key in searchable}
    after = {
        key: references.orphans_of(past, "post", key, tables[key.parent], "old")
        for key in keys
        if key.parent in tables
    }
    indexes = list(changed_indexes(changes, tables))
    refilled = refilled_tables(changes, ordinary_tables(changes), *logged) if logged else set()
    tables = _parents_first(tables, keys)
    return Plan(changes, stamp, tables, records, before, after, indexes, refilled)


def _choose(changes: Changes, names: Sequence[str]) -> dict[str, Table]:
    tables = ordinary_tables(changes)
    if not names and (virtual := next(triggers.irreversible_tables(changes), None)):
        raise Refused(
            f"the commit changed the virtual table {virtual!r}, and no trigger reverses that",
            "name the ordinary tables with --table, and then repair the virtual one with SQL",
        )

    hint = "check the time with `dqlite-py history`"
    for name in names:
        if fold(name) not in tables:
            raise Refused(f"the commit changed no ordinary table named {name!r}", hint)
    if not tables:
        raise Refused("the commit changed no rows", hint)
    return {fold(name): tables[fold(name)] for name in names} or tables


def _check_keys(changes: Changes, table: Table) -> None:
    has_key = all_of(f"ifnull({each.old}, {each.new}) IS NOT NULL" for each in table.key)
    if changes.past.execute(
        f"SELECT 1 FROM {table.staging} WHERE NOT {has_key} LIMIT 1"
    ).fetchall():
        raise Refused(f"a changed row of {table.name!r} has NULL in its primary key")


def _renumbered(table: str) -> Refused:
    return Refused(
        f"another undo has given new keys to rows of {table!r}, which this one may mean",
        "take that undo back; if it left out a table, run it again with all tables; otherwise give"
        " the new rows other keys with SQL, and undo each commit without --new-keys",
    )


def _parents_first(tables: dict[str, Table], keys: Sequence[ForeignKey]) -> dict[str, Table]:
    """Sort tables, if possible: the trigger of a full-text index may look up a row's parent."""
    parents = {
        name: [key.parent for key in keys if key.child == name != key.parent] for name in tables
    }
    order = list(tables)
    with suppress(CycleError):
        order = list(TopologicalSorter(parents).static_order())
    return {name: tables[name] for name in order if name in tables}
