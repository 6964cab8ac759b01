"""Sends a `datetime` in UTC and with six places, if all time columns of its statement are uniform.

That is how SQLAlchemy's `DateTime` stores it. SQLite compares times as texts, so only one spelling
of an instant finds it.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

from dqlite_dbapi.errors import DataError
from dqlite_dbapi.sql import Statement
from dqlite_dbapi.sql.comparisons import comparisons_in
from dqlite_dbapi.sql.names import scan
from dqlite_dbapi.sql.statement import lookup
from dqlite_dbapi.sql.stored_tables import TimeColumns, query_for
from dqlite_dbapi.types import Adapters, utc_text


def spelled(
    statement: Statement, values: Sequence[object], slots: list[int], columns: TimeColumns
) -> Sequence[object]:
    """Return `values` with the times at `slots` as the statement's time columns need them.

    Raises `DataError` for an aware time, if only some of these columns are uniform.
    """
    if not columns.uniform:
        return values
    sent = list(values)
    for slot in slots:
        time: datetime = sent[slot]  # type: ignore[assignment]
        has_place = columns.are_converted or not time.microsecond
        comparison = comparisons_in(statement.encoded).get(slot) if has_place else None
        if columns.are_converted and not (comparison and comparison.name in columns.plain_names):
            continue  # it may meet a local time
        if columns.are_uniform:
            # Without its fraction, a lower bound also finds what CURRENT_TIMESTAMP has stored.
            is_short = comparison and comparison.needs_short_time
            sent[slot] = utc_text(time).removesuffix(".000000") if is_short else utc_text(time)
        elif time.tzinfo is not None:
            raise _refusal(slot, columns)
    return sent


def _refusal(slot: int, columns: TimeColumns) -> DataError:
    uniform, other = (
        ".".join(min(places))
        for places in (columns.uniform, columns.columns.keys() - columns.uniform)
    )
    step = " or make that column uniform, by sqlalchemy_dqlite.respell_times(op),"
    return DataError(
        f"cannot tell how to write the time in parameter {slot + 1}: {uniform} has UTC with six"
        f" places, and {other} may have other spellings",
        hint=f"use one statement for each kind of column,{step * (not columns.unknown)} or pass a"
        f" text: for {uniform}, value.astimezone(UTC).strftime('%Y-%m-%d %H:%M:%S.%f')",
    )


def time_slots(values: Sequence[object], adapters: Adapters) -> list[int]:
    """Return the positions of the times whose text depends on their columns."""
    if not adapters.fits_values:
        return []
    return [
        slot
        for slot, value in enumerate(values)
        if isinstance(value, datetime)
        and (value.tzinfo is not None or not value.microsecond)  # else it has only one spelling
        and adapters.is_plain(value)
    ]


def definitions_query(sql: str) -> Statement:
    """Return the query for the definitions of the tables that a statement names."""
    return lookup(query_for(scan(sql).tables))
