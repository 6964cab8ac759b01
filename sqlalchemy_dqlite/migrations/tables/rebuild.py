"""Rebuilds a table: creates a new one, copies the rows, and replaces the old one."""

# ruff: noqa: S608 - names are quoted
from __future__ import annotations

from collections.abc import Mapping, Sequence

from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.ddl import ROWID_NAMES, Definition, Index
from dqlite_dbapi.sql.identifiers import literal

from ..common.catalog import Catalog


def rebuild(
    catalog: Catalog,
    old: Definition,
    new: Definition,
    indexes: Sequence[Index],
    computed: Mapping[str, str],
    *,
    aborts: bool,
) -> None:
    """Give a table the definition `new`, with these indexes and the triggers that it has.

    `computed` has SQL for the values of the columns that are not simply copied. `aborts`
    overrides a constraint's own ON CONFLICT, which would skip or replace rows.
    """
    name = old.name
    temporary = f"_alembic_tmp_{old.name}"
    triggers = catalog.objects("trigger", table=name)
    has_statistics = _has_statistics(catalog, name)

    catalog.execute(new.sql(catalog.qualified(temporary)))
    if old.is_autoincrement and new.is_autoincrement:
        counters = catalog.qualified("sqlite_sequence")
        catalog.execute(
            f"INSERT INTO {counters} SELECT {literal(temporary)}, seq FROM {counters}"
            f" WHERE name = {literal(name)}"
        )

    values = _values(old, new) | {quoted(column): sql for column, sql in computed.items()}
    insert = "INSERT OR ABORT" if aborts else "INSERT"
    catalog.execute(
        f"{insert} INTO {catalog.qualified(temporary)} ({', '.join(values)})"
        f" SELECT {', '.join(values.values())} FROM {catalog.qualified(name)}"
    )

    catalog.drop("table", name)
    _rename(catalog, temporary, name)
    for sql in [*(index.sql for index in indexes), *(trigger.sql for trigger in triggers)]:
        catalog.create(sql)
    if has_statistics:  # the statistics were dropped with the old table
        catalog.execute(f"ANALYZE {catalog.qualified(name)}")


def _values(old: Definition, new: Definition) -> dict[str, str]:
    """For each column that is copied, the SQL of its value."""
    # With the table's name, an unknown name is an error and not a string.
    table = quoted(old.name)
    values = {
        quoted(column.name): f"{table}.{quoted(column.source)}"
        for column in new.columns
        if column.source is not None and not column.find("AS")
    }

    # Rows keep their rowid, by which full-text tables and programs may refer to them.
    key = new.rowid_column
    if "WITHOUT ROWID" not in old.option_set | new.option_set and not (key and key.source):
        for name in ROWID_NAMES:
            if old.column(name) is None and new.column(name) is None:
                return {name: f"{table}.{name}", **values}
    return values


def _rename(catalog: Catalog, temporary: str, name: str) -> None:
    """Rename without SQLite's check of views and triggers, which fails without the old table."""
    was_on = catalog.rows("PRAGMA legacy_alter_table") == [(1,)]
    catalog.execute("PRAGMA legacy_alter_table = ON")
    try:
        catalog.execute(f"ALTER TABLE {catalog.qualified(temporary)} RENAME TO {quoted(name)}")
    finally:
        if not was_on and not (catalog.connection and catalog.connection.invalidated):
            catalog.execute("PRAGMA legacy_alter_table = OFF")


def _has_statistics(catalog: Catalog, table: str) -> bool:
    """Whether ANALYZE has run on a table. DROP TABLE deletes its results."""
    query = f"SELECT 1 FROM {catalog.qualified('sqlite_stat1')} WHERE tbl = {literal(table)}"
    return bool(catalog.objects("table", table="sqlite_stat1") and catalog.rows(query))
