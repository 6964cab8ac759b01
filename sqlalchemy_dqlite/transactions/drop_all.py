"""Lets `drop_all` drop tables whose rows refer to each other, for which no order works."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

from sqlalchemy import Connection, MetaData, Table
from sqlalchemy.schema import sort_tables_and_constraints

from dqlite_dbapi import Error
from dqlite_dbapi.sql import Kind

from ..common.driver_calls import call_driver, driver_connection
from ..common.meaning import meaning_of

_KEYS_TO_MISSING_TABLES = (
    "SELECT 1 FROM sqlite_master AS child, pragma_foreign_key_list(child.name) AS key"
    " WHERE child.type = 'table'"
    ' AND key."table" COLLATE NOCASE NOT IN (SELECT name FROM sqlite_master)'
)


@contextmanager
def dropping_cycles(
    connection: Connection, metadata: MetaData, tables: Sequence[Table] | None
) -> Iterator[None]:
    """Drop tables in one transaction, and check their keys only at its end if they form a cycle."""
    driver = driver_connection(connection.connection)
    control = driver.control
    has_keys = meaning_of(connection.dialect).enforces_keys and control.options.enforces_keys
    if not has_keys or control.supervisor is not None or not _has_cycle(metadata, tables):
        yield  # in a migration, keys are off
        return

    was_deferred = control.defers_keys
    is_own = not (driver.in_transaction or Kind.SCHEMA in control.policy.kinds)
    try:
        if not driver.in_transaction:  # else the PRAGMA would end with the next read
            connection.exec_driver_sql("BEGIN IMMEDIATE").close()
        connection.exec_driver_sql("PRAGMA defer_foreign_keys = ON").close()
        yield
        if is_own:
            call_driver(driver.commit)
    except BaseException:
        if is_own:
            with suppress(Error):  # the first error is the one to show
                driver.rollback()
        raise

    # Switching it off forgets the violations. If there may be some, the commit has to find them.
    if not (is_own or was_deferred or connection.exec_driver_sql(_KEYS_TO_MISSING_TABLES).first()):
        connection.exec_driver_sql("PRAGMA defer_foreign_keys = OFF").close()


def _has_cycle(metadata: MetaData, tables: Sequence[Table] | None) -> bool:
    chosen = metadata.tables.values() if tables is None else tables
    *_, (_, unsorted_keys) = sort_tables_and_constraints(chosen)  # type: ignore[no-untyped-call]
    return bool(unsorted_keys)
