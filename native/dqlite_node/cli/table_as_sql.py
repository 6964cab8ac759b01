"""Writes a table of a SQLite file as SQL text that adds what is missing in another database."""

# ruff: noqa: S608 - all names are quoted

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterator
from typing import Any

from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.identifiers import literal
from dqlite_dbapi.util.escaping import printable

_MAX_STATEMENT = 1 << 16  #: characters of rows after which a statement ends
_GENERATED = (2, 3)  #: kinds of columns that SQLite fills by itself
_DEFERRED = re.compile(r"\bINITIALLY\s+DEFERRED\b", re.IGNORECASE)
_OLD_ROWS = "temp.dqlite_old_rows"  #: one batch of them
_COUNTS = "temp.dqlite_counts"  #: for each batch, how many rows were missing and restored
_ORPHANS = "temp.dqlite_orphans"  #: the table's rows that had no parent before the script
_ADOPTION = "temp.dqlite_adoption"  #: how many rows of any table lacked their parent in the table


def table_text(database: sqlite3.Connection, table: str) -> Iterator[str]:
    """Yield statements for a table with its rows, indexes and triggers.

    They change nothing that exists: neither the table nor rows with the same key. One is a query
    for the numbers of restored and skipped rows. `database` must give bytes that are not UTF-8 as
    surrogates.

    Raises LookupError with a message if the file does not have the table, or if it is a virtual one
    or a view.
    """
    rows = database.execute(
        "SELECT sql FROM sqlite_master WHERE tbl_name = ? COLLATE NOCASE AND sql IS NOT NULL"
        " ORDER BY type = 'trigger', type = 'index'",
        [table],
    ).fetchall()
    if not rows:
        raise LookupError(f"there was no table {table!r} at that time")
    if not rows[0][0].upper().startswith("CREATE TABLE") or table.lower().startswith("sqlite_"):
        kind = "is a view, a virtual table or one of SQLite's own"
        raise LookupError(f"{table!r} {kind}: write the whole database to a file instead")

    first, *others = (_if_not_exists(sql) for (sql,) in rows)
    yield first

    # A row may refer to one of a later batch. Until that one comes, SQLite looks for the children
    # of each new row, which needs an index.
    is_tree = _refers_to_itself(database, table)
    early = [sql for sql in others if is_tree and sql.upper().startswith("CREATE INDEX")]
    yield from early

    defers = is_tree or bool(_DEFERRED.search(first))
    yield from _refusing_orphans(database, table, _inserts(database, table), defers=defers)
    yield from _sequence(database, table)
    yield from (sql for sql in others if sql not in early)


def _refers_to_itself(database: sqlite3.Connection, table: str) -> bool:
    query = """SELECT 1 FROM pragma_foreign_key_list(?) WHERE "table" = ? COLLATE NOCASE"""
    return bool(database.execute(query, [table, table]).fetchall())


def _unchecked_children(database: sqlite3.Connection, table: str) -> Iterator[str]:
    """Yield the tables that refer to `table`, and whose check fails because of a malformed key."""
    children = database.execute(f"SELECT name FROM ({_children(table)})").fetchall()
    for (child,) in children:
        try:
            database.execute(f"EXPLAIN PRAGMA foreign_key_check({quoted(child)})").fetchall()
        except sqlite3.OperationalError:
            yield child


def _children(table: str) -> str:
    """Return a query for the names of the tables that refer to `table`."""
    return (
        "SELECT DISTINCT m.name FROM main.sqlite_master AS m,"
        " pragma_foreign_key_list(m.name, 'main') AS k"
        f" WHERE m.type = 'table' AND k.\"table\" = {_literal(table)} COLLATE NOCASE"
    )


def _refusing_orphans(
    database: sqlite3.Connection, table: str, inserts: Iterator[str], *, defers: bool
) -> Iterator[str]:
    """Yield `inserts` in a transaction that rolls back if SQLite overlooks a missing parent.

    SQLite only counts violations, so an old orphan that gets its parent back cancels a new one.
    Other cases are left to SQLite, since a deferred key may get its parent later. So is a
    transaction that has `defer_foreign_keys` on already, since its orphans may be new and counted.
    With `defers`, the script turns that on, which also tells later scripts in its transaction.
    """
    query = 'SELECT DISTINCT "table" FROM pragma_foreign_key_list(?) ORDER BY 1'
    parents = " or ".join(repr(name) for (name,) in database.execute(query, [table]))
    if not parents:
        yield from inserts
        return

    name = _literal(table)
    # As the outer loop, this spares the check, which fails on a malformed key even if keys are off.
    if_enforced = "(SELECT 1 FROM pragma_foreign_keys WHERE foreign_keys) CROSS JOIN"
    # In a table WITHOUT ROWID, all orphans have the rowid NULL, so they are counted.
    orphans = (
        f'SELECT broken."rowid" AS id, fkid, count(*) AS n FROM {if_enforced}'
        f" pragma_foreign_key_check({name}, 'main') AS broken GROUP BY 1, 2"
    )
    has_new_orphans = (
        f"EXISTS (SELECT 1 FROM ({orphans}) AS live WHERE n > ifnull((SELECT n FROM {_ORPHANS}"
        " AS old WHERE old.id IS live.id AND old.fkid = live.fkid), 0))"
    )
    unchecked = ", ".join(map(_literal, _unchecked_children(database, table)))
    waiting = (
        f"SELECT count(*) FROM {if_enforced}"
        f" ({_children(table)} AND m.name NOT IN ({unchecked})) AS child"
        " CROSS JOIN pragma_foreign_key_check(child.name, 'main')"
        f" WHERE parent = {name} COLLATE NOCASE"
    )
    failure = quoted(
        f"FOREIGN KEY of {table!r}: restored rows would have no parent in {parents};"
        " restore or insert those parents first"
    )

    drops = [f"DROP TABLE IF EXISTS {each};" for each in (_ORPHANS, _ADOPTION)]
    yield from drops
    yield "SAVEPOINT dqlite_restore;"
    yield f"CREATE TABLE {_ORPHANS} (id, fkid, n, UNIQUE (id, fkid));"
    yield f"CREATE TABLE {_ADOPTION} (waiting NOT NULL, CONSTRAINT {failure} CHECK (waiting >= 0));"
    yield f"INSERT INTO {_ORPHANS} {orphans};"
    yield f"INSERT INTO {_ADOPTION} {waiting} AND NOT (SELECT * FROM pragma_defer_foreign_keys);"
    if defers:
        yield "PRAGMA defer_foreign_keys = ON;"
    yield from inserts
    yield (
        f"UPDATE OR ROLLBACK {_ADOPTION} SET waiting = -1"
        f" WHERE waiting > 0 AND {has_new_orphans} AND waiting > ({waiting});"
    )
    yield from drops
    yield "RELEASE dqlite_restore;"


def _if_not_exists(sql: str) -> str:
    """Add IF NOT EXISTS; SQLite stores each statement with CREATE and the kind in front."""
    for kind in ("CREATE TABLE", "CREATE UNIQUE INDEX", "CREATE INDEX", "CREATE TRIGGER"):
        if sql.upper().startswith(kind):
            return f"{sql[: len(kind)]} IF NOT EXISTS{sql[len(kind) :]};"
    return f"{sql};"


def _inserts(database: sqlite3.Connection, table: str) -> Iterator[str]:
    """Yield the rows that have a key in batches, so that a large table needs no long statement."""
    name = quoted(table)
    columns = database.execute(f"PRAGMA table_xinfo({name})").fetchall()
    # A row of table_xinfo has the name at index 1, `pk` at 5, and `hidden` at 6.
    names = [quoted(column[1]) for column in columns if column[6] not in _GENERATED]
    keys = [quoted(column[1]) for column in columns if column[5]]
    if not keys:  # without a primary key, rows have only numbers
        taken = {column[1].lower() for column in columns}
        keys = [each for each in ("rowid", "_rowid_", "oid") if each not in taken][:1]
        names += keys
    has_key = " AND ".join(f"{key} IS NOT NULL" for key in keys) or "0"
    restore_batch = _batch_statements(database, table, names, keys or names)

    drops = [f"DROP TABLE IF EXISTS {each};" for each in (_OLD_ROWS, _COUNTS)]
    yield from drops  # a failed run may have left them on this connection
    yield f"CREATE TABLE {_OLD_ROWS} ({', '.join(names)});"
    yield f"CREATE TABLE {_COUNTS} (missing, restored, low, high);"

    query = f"SELECT {', '.join(names)} FROM {name} NOT INDEXED"  # keeps the order of the rows
    for batch in _old_rows(database, f"{query} WHERE {has_key}"):
        yield batch
        yield from restore_batch
    # Rows without a key form one batch, or the first ones would seem to have taken the others' key.
    yield from _old_rows(database, f"{query} WHERE NOT ({has_key})")
    yield from restore_batch

    skipped = "sum(missing) - sum(restored)"
    yield (
        "SELECT sum(restored) AS restored,"
        f' {skipped} AS "skipped: key taken, row changed, or constraint failed",'
        f' CASE WHEN {skipped} > 0 THEN min(low) END AS "from key",'
        f' CASE WHEN {skipped} > 0 THEN max(high) END AS "to key" FROM {_COUNTS};'
    )
    yield from drops


def _batch_statements(
    database: sqlite3.Connection, table: str, names: list[str], keys: list[str]
) -> list[str]:
    """Return SQL that moves the missing rows of a batch into the table, and counts them."""
    name = quoted(table)

    def lacks(condition: str) -> str:
        return f"NOT EXISTS (SELECT 1 FROM main.{name} AS live WHERE {condition})"

    primary = next(_unique_indexes(database, table, is_primary=True), dict.fromkeys(keys, "BINARY"))
    same_key = _comparison(primary, "IS")
    same_values = _comparison(dict.fromkeys(names, "BINARY"), "IS")
    missing = f"FROM {_OLD_ROWS} AS old WHERE {lacks(f'{same_key} AND {same_values}')}"

    # OR IGNORE alone would not do: BEFORE INSERT triggers also run for the rows that it skips.
    conditions = [lacks(same_key)]
    for index in _unique_indexes(database, table, is_primary=False):
        if index.keys() <= set(names):
            is_free = lacks(_comparison(index, "="))
            conditions.append(f"(NOT {_is_still_unique(table, index)} OR {is_free})")

    # OR IGNORE also applies within triggers, whose rows may have outlived the DELETE and must not
    # be replaced.
    insert = (
        f"INSERT OR IGNORE INTO main.{name} ({', '.join(names)}) SELECT * FROM {_OLD_ROWS} AS old"
        f" WHERE {' AND '.join(conditions)};"
    )
    return [
        f"INSERT INTO {_COUNTS} (missing) SELECT count(*) {missing};",
        insert,
        # An INSERT with a SELECT would first make FTS5 write its index, which alters changes().
        f"INSERT INTO {_COUNTS} (restored) VALUES (changes());",
        f"INSERT INTO {_COUNTS} (low, high) SELECT min({keys[0]}), max({keys[0]}) {missing};",
        f"DELETE FROM {_OLD_ROWS};",
    ]


def _unique_indexes(
    database: sqlite3.Connection, table: str, *, is_primary: bool
) -> Iterator[dict[str, str]]:
    """Yield the collations, by quoted column, of each unique index without expressions or WHERE."""
    indexes = database.execute(
        "SELECT name FROM pragma_index_list(?)"
        """ WHERE "unique" AND NOT partial AND (origin = 'pk') = ?""",
        [table, is_primary],
    )
    for index in indexes.fetchall():
        query = "SELECT name, coll FROM pragma_index_xinfo(?) WHERE key"
        collations = dict(database.execute(query, index))
        if None not in collations:
            yield {quoted(column): quoted(collation) for column, collation in collations.items()}


def _is_still_unique(table: str, collations: dict[str, str]) -> str:
    """Return SQL that asks whether the live table has a unique index on these columns.

    Without one, equal values are no conflict, and each lookup would scan the table.
    """
    wanted = ",".join(f"{column} {collation}" for column, collation in collations.items())
    found = (
        """SELECT group_concat(printf('"%w" "%w"', name, coll))"""
        " FROM pragma_index_xinfo(list.name, 'main') WHERE key"
    )
    return (
        f"EXISTS (SELECT 1 FROM pragma_index_list({_literal(table)}, 'main') AS list"
        f' WHERE "unique" AND NOT partial AND ({found}) = {_literal(wanted)} COLLATE NOCASE)'
    )


def _comparison(collations: dict[str, str], operator: str) -> str:
    """Return SQL that compares some columns of the rows `live` and `old`."""
    live = ", ".join(f"live.{column}" for column in collations)
    old = ", ".join(f"old.{column} COLLATE {each}" for column, each in collations.items())
    return f"({live}) {operator} ({old})"


def _old_rows(database: sqlite3.Connection, query: str) -> Iterator[str]:
    head = f"INSERT INTO {_OLD_ROWS} VALUES\n"
    lines: list[str] = []
    size = 0
    for row in database.execute(query):
        lines.append(f"({','.join(map(_literal, row))})")
        size += len(lines[-1])
        if size >= _MAX_STATEMENT:
            yield head + ",\n".join(lines) + ";"
            lines = []
            size = 0
    if lines:
        yield head + ",\n".join(lines) + ";"


def _literal(value: Any) -> str:
    """Write a value as SQL; as bytes if it is text that a pipe, a terminal or SQL would change."""
    if value is None:
        return "NULL"
    if isinstance(value, bytes):
        return f"x'{value.hex()}'"
    if not isinstance(value, str):
        return repr(value).replace("inf", "9e999")  # SQL has no name for infinity
    if printable(value, keep="\n\t") == value:
        return literal(value)
    return f"CAST(x'{value.encode(errors='surrogateescape').hex()}' AS TEXT)"


def _sequence(database: sqlite3.Connection, table: str) -> Iterator[str]:
    """Keep the keys of deleted rows from being used again, if the table is AUTOINCREMENT."""
    if database.execute("SELECT 1 FROM sqlite_master WHERE name = 'sqlite_sequence'").fetchone():
        for name, last in database.execute(
            "SELECT name, seq FROM sqlite_sequence WHERE name = ? COLLATE NOCASE", [table]
        ):
            change = f"SET seq = max(seq, {last}) WHERE name = {_literal(name)}"
            yield f"UPDATE sqlite_sequence {change};"
