"""Keeps triggers from firing during an undo, except those that maintain a full-text index.

What a trigger did to ordinary tables is among the commit's changes, and is reversed with them. An
index cannot be reversed row by row, so its triggers have to follow the undo.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

from dqlite_dbapi import Connection
from dqlite_dbapi.backup.schema_stubs import Definition
from dqlite_dbapi.sql import quoted, single_tokens
from dqlite_dbapi.sql.identifiers import fold
from dqlite_dbapi.sql.virtual_tables import TableKinds
from dqlite_node.undo.changes import Changes
from dqlite_node.undo.errors import Refused

#: For each event, the kind of rows whose undo causes it.
_REVERSES = {"INSERT": "deleted", "DELETE": "inserted", "UPDATE": "updated"}


class Trigger(NamedTuple):
    """A trigger on `table` that writes to `targets`; these names are folded."""

    name: str
    sql: str
    table: str
    event: str
    targets: set[str]
    raises: bool


def _parse(definition: Definition) -> Trigger:
    sql = definition.sql or ""
    tokens = single_tokens(sql)
    words = [token.upper for token in tokens]
    event = next(at for at, word in enumerate(words) if word in _REVERSES)

    targets = set()
    for at, word in enumerate(words[event + 1 :], event + 1):
        if word == "INTO" or (words[at - 1], word) == ("DELETE", "FROM"):
            targets.add(tokens[at + 1].name)
        elif word == "UPDATE" and words[at - 1] != "DO":
            targets.add(tokens[at + (3 if words[at + 1] == "OR" else 1)].name)
    table = fold(definition.table)
    return Trigger(definition.name, sql, table, words[event], targets, "RAISE" in words)


def _triggers_on(schema: Sequence[Definition], tables: Collection[str]) -> list[Trigger]:
    return [
        _parse(each) for each in schema if each.kind == "trigger" and fold(each.table) in tables
    ]


def writing_to(changes: Changes, name: str) -> list[Trigger]:
    """Return the triggers of changed tables that write to the table with this folded name."""
    return [each for each in _triggers_on(changes.schema, changes.tables) if name in each.targets]


def table_kinds(schema: Sequence[Definition]) -> TableKinds:
    """Return the virtual tables of a schema, and their shadow tables."""
    return TableKinds.of((each.name, each.sql or "") for each in schema if each.kind == "table")


def irreversible_tables(changes: Changes) -> Iterator[str]:
    """Yield the names of the virtual tables with changes that no trigger will reverse."""
    for name, virtual in table_kinds(changes.schema).virtual.items():
        if all(virtual.owns(each) is False for each in changes.tables):
            continue

        firings = sum(
            changes.tables[each.table].counts.get(_REVERSES[each.event], 0)
            for each in writing_to(changes, name)
        )
        # This shadow table has a row for each document of a full-text index.
        documents = changes.tables.get(f"{name}_docsize")
        counts = documents.counts if documents else {}
        if firings < max(1, counts.get("deleted", 0), counts.get("inserted", 0)):
            yield virtual.name


def _keeps_index(trigger: Trigger, kinds: TableKinds) -> bool:
    if trigger.targets.isdisjoint(kinds.virtual):
        return False

    indexes = {name for name, table in kinds.virtual.items() if table.is_full_text}
    if trigger.raises or not trigger.targets <= indexes:
        raise Refused(
            f"the trigger {trigger.name!r} writes to a virtual table, and does other work than"
            " keeping a full-text index",
            "give the full-text index a trigger of its own; for another virtual table, drop the"
            " trigger during the undo, and repair that table with SQL",
        )
    return True


@contextmanager
def suspended(
    live: Connection[Any], schema: Sequence[Definition], tables: Collection[str]
) -> Iterator[None]:
    """Drop the tables' triggers for a block within a transaction, so that no client sees it.

    Raises `Refused` for a trigger that can neither fire nor be left out.
    """
    kinds = table_kinds(schema)
    triggers = _triggers_on(schema, tables)
    unwanted = [each for each in triggers if not _keeps_index(each, kinds)]
    for trigger in unwanted:
        live.execute(f"DROP TRIGGER main.{quoted(trigger.name)}")

    yield

    if unwanted:
        # The order of creation decides the order of firing, so the others are created again too.
        for trigger in triggers:
            live.execute(f"DROP TRIGGER IF EXISTS main.{quoted(trigger.name)}")
            live.execute(trigger.sql)
