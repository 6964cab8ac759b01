"""Writes without retries: what the checker accepts, and each thing that it must refuse."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.checkers.serial import operation
from tests.faults.matrix import expected
from tests.faults.matrix.checkers.writes import check_writes
from tests.faults.matrix.expected import APPLIED, FAILED, IN_DOUBT, NOT_APPLIED
from tests.faults.matrix.history import FAIL, OK, UNKNOWN
from tests.faults.matrix.workloads.no_retries import Write

pytestmark = pytest.mark.slow

SCRIPT = {"is_atomic": False, "committed": 1}


def judged(outcome, parts, **told):
    """The findings for a write of three rows, of which `parts` have the keys from 10 on."""
    write = operation(0, "write", vars(Write(0, 1, 3, **told)), outcome)
    return check_writes([write], [(key, 0, 1, part) for key, part in enumerate(parts, 10)])


@pytest.mark.parametrize(
    ("outcome", "parts", "told"),
    [
        (OK, [0, 1, 2], {}),
        (OK, [2, 0, 1], {"keys": [11, 12, 10], "rowcount": 3}),
        (FAIL, [], {"keys": [10, 11, 12]}),
        (FAIL, [0], SCRIPT),
        (UNKNOWN, [], {}),
        (UNKNOWN, [0, 1, 2], {}),
        (UNKNOWN, [0], SCRIPT),
        (UNKNOWN, [0, 1], SCRIPT),
    ],
)
def test_outcomes_that_match_the_stored_rows_are_accepted(outcome, parts, told):
    assert not judged(outcome, parts, **told)


def test_lost_rows_are_found():
    assert judged(OK, []).lost == [(0, 1, 0), (0, 1, 1), (0, 1, 2)]
    assert judged(FAIL, [], **SCRIPT).lost == [(0, 1, 0)]


@pytest.mark.parametrize("outcome", [OK, UNKNOWN])
def test_a_doubled_row_is_found(outcome):
    assert judged(outcome, [0, 0, 1, 2]).duplicated == [(0, 1, 0)]


@pytest.mark.parametrize(
    ("outcome", "parts", "told", "words"),
    [
        (FAIL, [0, 1, 2], {}, "failed for certain"),
        (FAIL, [0, 1], SCRIPT, "failed for certain"),
        (UNKNOWN, [0, 1], {}, "is torn"),
        (UNKNOWN, [0, 2], SCRIPT, "is torn"),
        (OK, [0, 1, 2, 3], {}, "nobody wrote it"),
        (OK, [0, 1, 2], {"keys": [10, 12, 11]}, "was told the keys"),
        (OK, [0, 1, 2], {"keys": []}, "was told the keys"),
        (UNKNOWN, [0, 1, 2], {"keys": [7, 8, 9]}, "was told the keys"),
        (OK, [0, 1, 2], {"rowcount": 0}, "rowcount of 0"),
    ],
)
def test_outcome_that_contradicts_the_stored_rows_is_detected(outcome, parts, told, words):
    assert words in judged(outcome, parts, **told).anomalies[0]


@pytest.mark.parametrize(
    ("wanted", "seen", "wrong"),
    [
        (expected.ANYTHING, [IN_DOUBT, FAILED], []),
        (expected.ALL_RESOLVED, [APPLIED, NOT_APPLIED, FAILED], []),
        (expected.ALL_RESOLVED, [IN_DOUBT], [APPLIED, NOT_APPLIED, IN_DOUBT]),
        (expected.SOME_FORGOTTEN, [APPLIED], [IN_DOUBT]),
        (expected.NO_ERROR, [NOT_APPLIED, FAILED], [FAILED]),
    ],
)
def test_run_is_rejected_unless_its_outcomes_are_those_expected_for_the_fault(wanted, seen, wrong):
    assert [text.partition(":")[0] for text in wanted.violations(Counter(seen))] == wrong
