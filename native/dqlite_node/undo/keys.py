"""Handles old rows whose keys or unique values other rows have taken since."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from dqlite_dbapi import Connection
from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.identifiers import fold
from dqlite_dbapi.util.escaping import shortened
from dqlite_node.undo.errors import Refused
from dqlite_node.undo.plan import Plan
from dqlite_node.undo.references import ForeignKey
from dqlite_node.undo.tables import Table, all_of

_MAX_KEY = 2**63 - 1


def has_own_integer_key(table: Table, keys: Sequence[ForeignKey]) -> bool:
    """Whether the primary key is one integer column, which does not refer to another table."""
    column, *others = table.key
    if others or not table.has_primary_key or "int" not in fold(column.declared_type):
        return False
    return not any(
        key.child == fold(table.name) and fold(column.name) in key.columns for key in keys
    )


def taken_value(live: Connection[Any], table: Table) -> str:
    """Return an old unique value that another row has now, or "" if no plain index shows one."""
    columns = {each.name: each for each in table.columns}
    query = """SELECT name FROM pragma_index_list(?, 'main') WHERE "unique" AND NOT partial"""
    for index in live.execute(query, [table.name]).fetchall():
        query = "SELECT name, coll FROM pragma_index_xinfo(?, 'main') WHERE key"
        collations = dict(live.execute(query, index).fetchall())
        if not collations.keys() <= columns.keys():
            continue  # it has an expression, or a generated column

        indexed = [columns[name] for name in collations]
        values = ", ".join(f"CAST(quote(s.{each.old}) AS BLOB)" for each in indexed)
        is_equal = all_of(
            f"t.{each.sql} = s.{each.old} COLLATE {quoted(collations[each.name])}"
            for each in indexed
        )
        is_unchanged = all_of(each.is_unchanged for each in indexed)
        for row in live.execute(
            f"SELECT {values} FROM {table.staging} s CROSS JOIN main.{table.sql} t ON {is_equal}"
            f" WHERE NOT s.is_left AND NOT {is_unchanged} AND {table.has_key('new')} IS NOT 1"
            " LIMIT 1"
        ).fetchall():
            shown = shortened(b", ".join(row).decode(errors="backslashreplace"))
            return f"{', '.join(collations)} = {shown}"
    return ""


def choose_new_keys(live: Connection[Any], plan: Plan, table: Table) -> dict[int, int]:
    """Return an unused key for each taken one."""
    (column,) = table.key
    query = (
        f"SELECT {column.old} FROM {table.staging} s"
        f" WHERE kind = 'deleted' AND typeof({column.old}) = 'integer'"
        f" AND EXISTS (SELECT 1 FROM main.{table.sql} t WHERE {table.has_key('old')})"
    )
    taken = sorted(key for (key,) in live.execute(query))
    if not taken:
        return {}

    # Restored rows may refer to any key of the past, even if its row has been deleted since.
    used = []
    past = plan.changes.past
    for database, schema in ((live, "main"), (past, "pre"), (past, "post")):
        used += database.execute(f"SELECT max({column.sql}) FROM {schema}.{table.sql}").fetchall()
    if live.execute("SELECT 1 FROM main.sqlite_master WHERE name = 'sqlite_sequence'").fetchall():
        used += live.execute("SELECT seq FROM main.sqlite_sequence WHERE name = ?", [table.name])

    highest = [key for (key,) in used if key is not None]
    if not all(isinstance(key, int) and key + len(taken) <= _MAX_KEY for key in highest):
        raise Refused(f"keys of {table.name!r} are taken, and no integer is above its highest key")
    return {old: new for new, old in enumerate(taken, max(highest) + 1)}


def renumber(
    live: Connection[Any],
    plan: Plan,
    table: Table,
    moves: dict[int, int],
    keys: Sequence[ForeignKey],
) -> set[str]:
    """Change keys, and the references to them, in the staging tables.

    Returns the folded names of the tables in which a key has changed, or a column that is referred
    to. Raises `Refused` if a row that is not staged would have to follow.
    """
    mapping = table.moved_keys
    live.execute(f"CREATE TEMP TABLE {mapping} (taken INTEGER PRIMARY KEY, free INTEGER)")
    live.executemany(f"INSERT INTO {mapping} VALUES (?, ?)", moves.items())
    taken = {b"%d" % key for key in moves}

    renumbered = set()
    places = [(fold(table.name), fold(column.name)) for column in table.key]
    for name, column_name in places:  # the list grows, since a reference can be a key in turn
        owner = plan.tables[name]
        column = owner.column(column_name)
        changed = live.execute(
            f"UPDATE {owner.staging} SET {column.old} = free FROM {mapping}"
            f" WHERE taken = {column.old}"
        ).rowcount
        referring = [key for key in keys if key.parent == name and column_name in key.targets]
        if changed and (referring or column in owner.key):
            renumbered.add(name)

        for key in referring:
            at = key.targets.index(column_name)
            if any(values[at] in taken for values in plan.orphans_after.get(key, ())):
                raise Refused(
                    f"rows of {key.child!r} outlived their parents in {name!r}, and now refer to"
                    " the new rows that have taken those keys",
                    "give the new rows and their own children other keys, and try again",
                )
            if key.child in plan.tables and (key.child, key.columns[at]) not in places:
                places.append((key.child, key.columns[at]))
    return renumbered
