"""Chains of commits: each state is a whole prefix, and all that a client was told is true."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from tests.faults.chains import State, flaws
from tests.faults.matrix.checkers import Findings
from tests.faults.matrix.checkers.sets import check_elements
from tests.faults.matrix.history import OK, Operation

#: Seconds by which the time of a commit may be off: members round it, and keep times apart.
TOLERANCE = 0.05


def check_bulk(
    operations: Sequence[Operation], end: State, restored: Iterable[tuple[str, float, State]]
) -> Findings:
    """Judge the state at the `end`, and those that were `restored` from a place for a moment.

    The value of an operation has its `mark`, the `place` that it was told, if any, and the times of
    day at which it was `sent` and `answered`.
    """
    marks = end.marks
    findings = check_elements({each.value["mark"]: each.outcome for each in operations}, marks)
    findings.anomalies.extend(f"the end {flaw}" for flaw in flaws(end))
    for each in operations:
        mark, place = each.value["mark"], each.value["place"]
        if place is not None and marks[place - 1 : place] != [mark]:
            findings.anomalies.append(f"commit {mark} was told the place {place}, and is not there")
    for source, moment, state in restored:
        found = [*flaws(state), *_against_time(operations, moment, set(state.marks))]
        if state.links != end.links[: len(state.links)]:
            found.append("is no prefix of the end")
        findings.anomalies.extend(f"{source} at {moment} {flaw}" for flaw in found)
    return findings


def _against_time(operations: Sequence[Operation], moment: float, marks: set[int]) -> Iterator[str]:
    for each in operations:
        mark = each.value["mark"]
        if mark in marks:
            if each.value["sent"] > moment + TOLERANCE:
                yield f"has commit {mark}, which was sent later"
        elif each.outcome == OK and each.value["answered"] < moment - TOLERANCE:
            yield f"lacks commit {mark}, which was acknowledged before"
