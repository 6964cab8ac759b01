"""Describes a commit's changes, and the outcome of their undo, as lines of text."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator

from dqlite_dbapi.cli.formats import cell
from dqlite_dbapi.util.escaping import shortened
from dqlite_node.undo.apply import Outcome
from dqlite_node.undo.tables import Table

_EXAMPLES = 3  #: rows of each kind in a preview
_MAX_SHARED = 1000  #: the same if some may be other people's, which only the reader can tell
_VALUE_LENGTH = 40  #: characters of a value that is no key


def preview(past: sqlite3.Connection, table: Table, *, is_shared: bool) -> Iterator[str]:
    """Yield the counts of a table's changed rows, and some of each kind.

    `is_shared`: they may belong to several commits.
    """
    limit = _MAX_SHARED if is_shared else _EXAMPLES
    yield f"{table.name}: {_counts(table.counts)}"
    for kind, count in table.counts.items():
        query = f"SELECT number FROM {table.staging} WHERE kind = ? LIMIT {limit}"
        for (number,) in past.execute(query, [kind]).fetchall():
            yield f"  {_row(past, table, number)}"
        if count > limit:
            yield f"  and {count - limit:,} more"


def result(past: sqlite3.Connection, outcome: Outcome) -> Iterator[str]:
    """Yield the counts of a table's undone rows, each new key, and each row that was left."""
    counts = {
        "restored": outcome.restored,
        "removed": outcome.removed,
        "set back": outcome.reverted,
        "left because of later changes": len(outcome.left),
    }
    yield f"{outcome.table.name}: {_counts(counts)}"
    for old, new in outcome.new_keys.items():
        yield f"  new key: {old} -> {new}"
    for number in outcome.left:
        yield f"  left: {_row(past, outcome.table, number)}"
    for child in sorted(outcome.lost_children):
        yield f"  warning: left rows have lost the rows of {child!r} that the commit gave them"


def _counts(counts: dict[str, int]) -> str:
    return ", ".join(f"{count:,} {what}" for what, count in counts.items() if count)


def _row(past: sqlite3.Connection, table: Table, number: int) -> str:
    """Describe a staged row: its key, and the values that the commit changed."""
    cursor = past.execute(f"SELECT * FROM {table.staging} WHERE number = ?", [number])
    row = sqlite3.Row(cursor, cursor.fetchone())
    kind = row["kind"]

    key = []
    values = []
    for column in table.stored:
        old, new = _value(row[column.old]), _value(row[column.new])
        sides = {"deleted": [old], "inserted": [new], "updated": [old, new]}[kind]
        if column in table.key:
            key.append(f"{column.name}={sides[0]}")
        elif column != table.rowid and (kind != "updated" or old != new):
            change = " -> ".join(shortened(each, _VALUE_LENGTH) for each in sides)
            values.append(f"{column.name}={change}")
    return f"{kind} {', '.join(key + values)}"


def _value(value: object) -> str:
    return repr(value) if isinstance(value, str) else cell(value)
