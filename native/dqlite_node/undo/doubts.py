"""Finds what an undo may get wrong, where only the user knows what the rows mean.

The same rows can also result from harmless work, so these are warnings and not refusals. The
functions that take `live` need the staging tables there, and run before the undo writes any row.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from dqlite_dbapi import Connection
from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.identifiers import fold
from dqlite_dbapi.util.escaping import shell_words
from dqlite_node.undo import records, references
from dqlite_node.undo.plan import Plan, ordinary_tables
from dqlite_node.undo.references import Database, ForeignKey
from dqlite_node.undo.tables import Table, all_of, identical


class Doubt(NamedTuple):
    """The text of a warning with its remedy, and the rows that it is about."""

    text: str
    rows: tuple[str, ...] = ()


def migrations(plan: Plan) -> Iterator[Doubt]:
    """Warn if the undo sets back the table in which Alembic or Django records migrations."""
    if records.read(plan.changes.past, "pre") != records.read(plan.changes.past, "post"):
        return  # the commit was an undo

    data = [each.name for each in ordinary_tables(plan.changes).values() if not _is_versions(each)]
    for table in filter(_is_versions, plan.tables.values()):
        text = (
            f"the undo sets back {table.name!r}, so the migration may run again, or block later"
            " ones; correct it before you migrate again"
        )
        if data:
            options = shell_words(*(word for name in data for word in ("--table", name)))
            text += f". To keep it applied, decline or take back this undo, and pass {options}"
        yield Doubt(text)


def _is_versions(table: Table) -> bool:
    # Alembic's table can have any name.
    columns = [each.name for each in table.columns]
    return columns == ["version_num"] or fold(table.name) == "django_migrations"


def doubled_rows(live: Connection[Any], plan: Plan, table: Table) -> Iterator[Doubt]:
    """Warn if a table without a primary key has got rows since that equal those that come back."""
    if table.has_primary_key or table.counts.keys() == {"inserted"}:
        return
    now = _equal_rows(live, "main", table)
    if not now:
        return

    then = _equal_rows(plan.changes.past, "post", table)
    olds = ", ".join(each.old for each in table.columns)
    surplus = []
    for number, returning, left in live.execute(
        f"SELECT min(number), sum(NOT is_left), sum(is_left) FROM {table.staging}"
        f" WHERE kind != 'inserted' GROUP BY {olds}"
    ):
        # A left row may have got its old values back by hand, which doubles nothing.
        added = now.get(number, [])[len(then.get(number, [])) + left :]
        surplus += added[:returning]
    if surplus:
        yield Doubt(
            f"the undo doubles {len(surplus):,} of the rows of {table.name!r}, since equal ones"
            " were written after the commit. If those were a repair, run this once after the undo:"
            f" {_delete_duplicates(table, surplus)}"
        )


def _delete_duplicates(table: Table, rowids: Sequence[int]) -> str:
    """Return a DELETE of these rows. It spares a new row that has taken one of their rowids."""
    (rowid,) = table.key
    is_equal = all_of(f"b.{each.sql} IS a.{each.sql}" for each in table.columns)
    return (
        f"DELETE FROM {table.sql} AS a WHERE {rowid.name} IN ({', '.join(map(str, rowids))})"
        f" AND EXISTS (SELECT 1 FROM {table.sql} AS b"
        f" WHERE b.{rowid.name} != a.{rowid.name} AND {is_equal})"
    )


def _equal_rows(database: Database, schema: str, table: Table) -> dict[int, list[int]]:
    """Return the rowids of other rows with a staged row's old values, by its lowest number."""
    (rowid,) = table.key
    index = f"{table.staging}_old"
    olds = ", ".join(each.old for each in table.columns)
    database.execute(
        f"CREATE INDEX IF NOT EXISTS {index} ON {table.staging} ({olds}) WHERE kind != 'inserted'"
    )

    is_equal = all_of(f"s.{each.old} IS t.{each.sql}" for each in table.columns)
    found = defaultdict(list)
    for other, number in database.execute(
        f"SELECT t.{rowid.sql}, (SELECT number FROM {table.staging} s INDEXED BY {index}"
        f" WHERE {is_equal} AND kind != 'inserted' ORDER BY number) AS dqlite_number"
        f" FROM {schema}.{table.sql} t WHERE dqlite_number AND t.{rowid.sql} NOT IN"
        f" (SELECT {rowid.new} FROM {table.staging} WHERE kind != 'deleted' AND NOT is_left)"
        " ORDER BY 1"
    ):
        found[number].append(other)
    return found


def work_on_reused_keys(
    live: Connection[Any], plan: Plan, table: Table, keys: Sequence[ForeignKey]
) -> Iterator[Doubt]:
    """Warn of later edits and children of rows to which the commit may have given old keys."""
    if fold(table.name) not in plan.refilled:
        return
    (column,) = table.key
    updated = "s.kind = 'updated' AND NOT s.is_left"
    is_intact = all_of(identical(f"t.{each.sql}", f"s.{each.new}") for each in table.columns)
    rows = [
        f"{table.name}: {column.name}={key}"
        for (key,) in live.execute(
            f"SELECT s.{column.new} FROM {table.staging} s CROSS JOIN main.{table.sql} t"
            f" ON {table.has_key('new')} WHERE {updated} AND NOT {is_intact}"
        )
    ]

    past = plan.changes.past
    reused = f"SELECT {column.new} FROM {table.staging} s WHERE {updated}"
    query = f"SELECT {column.new} FROM {table.staging} WHERE kind = 'updated' AND is_left"
    left = ", ".join(str(key) for (key,) in live.execute(query))
    old_keys = references.foreign_keys(past, "pre")
    old_children = []
    for key in keys:
        if (key.parent, key.targets) != (fold(table.name), (fold(column.name),)):
            continue
        children = _referring(live, "main", key.child, key.columns[0], reused)
        if key in old_keys:
            children -= _referring(past, "post", key.child, key.columns[0], reused)
            old_children += sorted(_referring(past, "pre", key.child, key.columns[0], left))
        rows += sorted(children)

    reuse = (
        f"the commit may have deleted rows of {table.name!r}, and given their keys to other rows"
    )
    if rows:
        yield Doubt(
            f"{reuse}. Later work stays with the key, so the undo moves it to the old rows; correct"
            " or delete these rows if they were meant for the new ones:",
            tuple(rows),
        )
    if old_children:
        yield Doubt(
            f"{reuse}. Some of those are left; give them their old values with SQL, since these"
            " old rows refer to them:",
            tuple(old_children),
        )


def children_of_left_rows(
    live: Connection[Any], plan: Plan, table: Table, keys: Sequence[ForeignKey]
) -> Iterator[Doubt]:
    """Warn if left rows get old children back: each may be a new row that has taken the key."""
    if not table.reuses_keys:
        return
    (column,) = table.key
    left = f"SELECT {column.new} FROM {table.staging} WHERE kind = 'updated' AND is_left"
    for key in keys:
        child = plan.tables.get(key.child)
        if not child or (key.parent, key.targets) != (fold(table.name), (fold(column.name),)):
            continue
        for reference in (each for each in child.columns if fold(each.name) in key.columns):
            parents = live.execute(
                f"SELECT DISTINCT CAST(quote({reference.old}) AS BLOB) FROM {child.staging} s"
                f" WHERE NOT is_left AND NOT {reference.is_unchanged}"
                f" AND {reference.old} IN ({left})"
            ).fetchall()
            if parents:
                yield Doubt(
                    f"left rows of {table.name!r} get old rows of {child.name!r} back. If one of"
                    " these is a new row with the key of a deleted one, delete or move those"
                    " children:",
                    tuple(
                        f"{table.name}: {column.name}={value.decode(errors='backslashreplace')}"
                        for (value,) in parents
                    ),
                )


def children_of_earlier_undos(
    live: Connection[Any], plan: Plan, table: Table, keys: Sequence[ForeignKey]
) -> Iterator[Doubt]:
    """Warn of rows that refer to the taken keys of `table`, if an undo may have restored them."""
    # An undo that ran before this commit found the old rows under their keys.
    known = {each.token for each in records.read(plan.changes.past, "post")}
    undone = {
        each.table for each in plan.records if each.stamp < plan.stamp and each.token not in known
    }
    taken = f"SELECT taken FROM {table.moved_keys}"
    places = [(fold(table.name), fold(column.name)) for column in table.key]
    for parent, target in places:  # the list grows, since a reference can be a key in turn
        for key in (each for each in keys if each.parent == parent and target in each.targets):
            child, column = place = key.child, key.columns[key.targets.index(target)]
            if place in places:
                continue
            places.append(place)
            if child in undone and (rows := _referring(live, "main", child, column, taken)):
                yield Doubt(
                    f"an earlier commit of {child!r} was undone first, and the rows that it"
                    f" restored may refer to new rows of {table.name!r} now. After this undo,"
                    f" set {column!r} to the printed new key in each of these that is an old row:",
                    tuple(sorted(rows)),
                )


def _referring(database: Database, schema: str, child: str, column: str, keys: str) -> set[str]:
    """Describe the rows of `child` whose `column` is in `keys`, a query or a list."""
    query = "SELECT name FROM pragma_table_info(?, ?) WHERE pk ORDER BY pk"
    primary = [fold(name) for (name,) in database.execute(query, [child, schema])]
    names = list(dict.fromkeys([*(primary or ["rowid"]), column]))
    values = ", ".join(f"CAST(quote(c.{quoted(name)}) AS BLOB)" for name in names)
    rows = set()
    for row in database.execute(
        f"SELECT {values} FROM {schema}.{quoted(child)} c WHERE c.{quoted(column)} IN ({keys})"
    ):
        texts = (value.decode(errors="backslashreplace") for value in row)
        pairs = (f"{name}={text}" for name, text in zip(names, texts, strict=True))
        rows.add(f"{child}: {', '.join(pairs)}")
    return rows
