"""Asks the driver for the stored definitions on which a statement's SQL or values depend."""

from __future__ import annotations

import re
from collections.abc import Awaitable
from typing import TYPE_CHECKING, Any

from dqlite_dbapi.core.control import Control, Definitions, read_aside
from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.names import scan
from dqlite_dbapi.sql.stored_tables import Place, StoredTable, Tables, TimeColumns, query_for

from ...common import internals
from ...transactions.execution_options import read_consistency

if TYPE_CHECKING:
    from ...common.typing_aliases import Context

_OFFSET = re.compile(rb":\d\d(\.\d*)?([-+]\d\d:\d\d|Z)")


def control_of(context: Context) -> Control:
    """Return the driver's interface for the connection of an execution."""
    control: Control = context.root_connection.connection.dbapi_connection.control  # type: ignore[union-attr]
    return control


def read_rows(context: Context, sql: str) -> list[Any]:
    """Run a SELECT for a statement that is about to be sent. It begins no transaction.

    For a query it runs where that will run, so that a replica needs no leader.
    """
    driver: Any = context.root_connection.connection.driver_connection
    level = "leader"
    is_query = getattr(getattr(context.compiled, "statement", None), "is_select", False)
    if is_query and not driver.in_transaction:
        requested = read_consistency(context.execution_options)
        level = requested[0] if requested else driver.options.consistency
    outcome = read_aside(driver, sql, level)
    rows: list[Any] = internals.await_(outcome) if isinstance(outcome, Awaitable) else outcome
    return rows


def stored_table(context: Context, name: str, *, again: bool = False) -> StoredTable | None:
    """Return the table or view with a folded name. `again`: read it even if it is known."""
    definitions = control_of(context).definitions
    found = None if again else definitions.tables.get(name)
    return found or definitions.learn(read_rows(context, query_for([name]))).get(name)


def tables_with(context: Context, definitions: Definitions, places: frozenset[Place]) -> Tables:
    """Return the tables and views of these columns, and perhaps others."""
    if (tables := definitions.of_columns(places)) is not None:
        return tables
    return definitions.learn(read_rows(context, query_for({table for table, _ in places})))


def times_at(context: Context, places: frozenset[Place]) -> TimeColumns:
    """Return some time columns. That of a view stands for all that the view names."""
    definitions = control_of(context).definitions
    found: TimeColumns | None = definitions.answers.get(places)
    if found is None:
        tables = tables_with(context, definitions, places)
        found = definitions.answers[places] = TimeColumns.at(places, tables)
    return found


def times_named(
    context: Context, sql: str, typed: frozenset[Place], *, with_results: bool = False
) -> TimeColumns:
    """Return the time columns that a statement names: see `TimeColumns.named_by`."""
    definitions = control_of(context).definitions
    named = definitions.of_statement(sql) or definitions.learn_statement(
        sql, read_rows(context, query_for(scan(sql).tables))
    )
    if not (typed or with_results):
        return named.time_columns
    key = named, typed, with_results
    found: TimeColumns | None = definitions.answers.get(key)
    if found is None:
        found = TimeColumns.named_by(sql, named.tables, typed, with_results=with_results)
        definitions.answers[key] = found
    return found


def have_offsets(context: Context, places: frozenset[Place]) -> bool | None:
    """Whether the first time in one of these columns has an offset; None if they are empty."""
    answers, key = control_of(context).definitions.answers, (have_offsets, places)
    if key not in answers:
        query = "SELECT CAST({1} AS BLOB) FROM {0} WHERE {1} NOTNULL LIMIT 1"
        samples = (query.format(*map(quoted, place)) for place in places)
        if values := [row[0] for sql in samples for row in read_rows(context, sql)]:
            answers[key] = any(map(_OFFSET.search, values))
    found: bool | None = answers.get(key)
    return found
