"""Repeats all committed transactions on plain SQLite, one by one in the order of their commits.

Each transaction stores its place in that order, without reading it. If the cluster is strictly
serializable, SQLite gives the answers that the clients got, and ends with the same rows.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from typing import Any, NamedTuple

from tests.faults.matrix.checkers import Findings
from tests.faults.matrix.history import FAIL, OK, Operation

REFUSED = "refused"  #: the answer of a statement that has violated a constraint


class Step(NamedTuple):
    """A statement, its values (several rows of them for executemany), and what it answered."""

    sql: str
    rows: Sequence[Sequence[Any]]
    answer: Any


class Attempt(NamedTuple):
    """One run of a transaction. An operation has a list of them; only the last may commit."""

    name: str
    steps: list[Step]


def answer(cursor: Any, sql: str, rows: Sequence[Sequence[Any]]) -> Any:
    """Run a statement; its rows, the number of rows that it has changed, or `REFUSED`."""
    try:
        if len(rows) == 1:
            cursor.execute(sql, rows[0])
        else:
            cursor.executemany(sql, rows)
        return cursor.fetchall() if cursor.description else max(cursor.rowcount, 0)
    except sqlite3.IntegrityError:  # the driver's is one, too
        return REFUSED


def check_serial_order(
    operations: Sequence[Operation],
    schema: Sequence[str],
    places: Mapping[str, int | None],
    stored: Mapping[str, list[tuple[Any, ...]]],
) -> Findings:
    """`places`: of the attempts that are stored, by name. `stored`: the last answers to queries.

    An attempt whose place is None is not repeated: only its outcome is checked.
    """
    findings = Findings([], [], [])
    committed: list[tuple[int, Operation, Attempt]] = []
    for operation in operations:
        for attempt in operation.value:
            is_last = attempt is operation.value[-1]
            if attempt.name in places:
                if (place := places[attempt.name]) is not None:
                    committed.append((place, operation, attempt))
                if not is_last:
                    findings.duplicated.append(attempt.name)
                elif operation.outcome == FAIL:
                    findings.anomalies.append(f"{attempt.name} has failed, but is stored")
            elif is_last and operation.outcome == OK:
                findings.lost.append(attempt.name)
    committed.sort(key=lambda each: each[0])
    findings.anomalies.extend(_against_real_time([each[1] for each in committed]))
    findings.anomalies.extend(_differences(schema, [each[2] for each in committed], stored))
    return findings


def _against_real_time(in_order: Sequence[Operation]) -> Iterator[str]:
    latest_start = 0.0
    for each in in_order:
        latest_start = max(latest_start, each.started)
        if each.outcome == OK and each.ended < latest_start:
            yield f"{each.value[-1].name} comes after a transaction that began after its end"


def _differences(
    schema: Sequence[str], in_order: Sequence[Attempt], stored: Mapping[str, list[tuple[Any, ...]]]
) -> Iterator[str]:
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as plain:
        for sql in ("PRAGMA foreign_keys = ON", *schema):
            plain.execute(sql)
        for attempt in in_order:
            plain.execute("BEGIN")
            for sql, rows, told in attempt.steps:
                if (right := answer(plain.cursor(), sql, rows)) != told:
                    yield f"{attempt.name}: {sql} with {rows} gave {told}, and on SQLite {right}"
            plain.execute("COMMIT")
        for query, found in stored.items():
            if plain.execute(query).fetchall() != found:
                yield f"in the end, {query} gives other rows than on SQLite"
