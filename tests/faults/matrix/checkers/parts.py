"""Transactions that rewrite a whole table: no state has a part of one, or one that is gone."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from tests.faults.matrix.checkers import Findings
from tests.faults.matrix.checkers.sets import check_elements
from tests.faults.matrix.history import Operation


class State(NamedTuple):
    """A database as it was seen once.

    `length` of its journal, and the three values of the last entry there. `rows` in the table, and
    how many of them have the content that this entry's transaction writes.
    """

    length: int
    process: int
    number: int
    wrote: int
    rows: int
    right: int


def check_parts(
    operations: Sequence[Operation],
    journal: Sequence[tuple[int, int, int]],
    added: Iterable[tuple[int, int]],
    states: Iterable[tuple[str, State]],
) -> Findings:
    """Judge `write` of [process, number, rows], `add` of [process, number], and named states.

    `journal` and `added`: what these two have left in the end. The journal begins with an entry for
    the empty table.
    """
    outcomes = {
        (each.value[0], each.value[1]): each.outcome
        for each in operations
        if each.function in ("write", "add")
    }
    findings = check_elements(outcomes, [*(entry[:2] for entry in journal[1:]), *added])
    for name, state in states:
        if not state.wrote == state.rows == state.right:
            findings.anomalies.append(f"{name} has a part of a transaction: {state}")
        if list(journal[state.length - 1 : state.length]) != [state[1:4]]:
            findings.anomalies.append(f"{name} has a transaction that is gone: {state}")
    return findings
