"""Transactions in parts: what the checker accepts, and each thing that it must refuse."""

from __future__ import annotations

import pytest

from tests.checkers.serial import operation
from tests.faults.matrix.checkers.parts import State, check_parts
from tests.faults.matrix.history import FAIL, UNKNOWN

pytestmark = pytest.mark.slow

EMPTY, FIRST, SECOND, REFUSED = (-1, 0, 0), (0, 1, 40), (1, 1, 30), (1, 2, 50)
HISTORY = [
    operation(1, "write", list(FIRST)),
    operation(2, "write", list(SECOND), UNKNOWN),
    operation(3, "write", list(REFUSED), FAIL),
    operation(4, "add", [2, 1]),
]


def check(journal, *states):
    return check_parts(HISTORY, [EMPTY, *journal], [(2, 1)], [("a copy", each) for each in states])


def test_reads_of_complete_transactions_are_accepted():
    assert not check([FIRST], State(1, *EMPTY, 0, 0), State(2, *FIRST, 40, 40))
    assert not check([FIRST, SECOND], State(3, *SECOND, 30, 30))


def test_lost_duplicated_and_wrongly_applied_transactions_are_detected():
    assert check([]).lost == [(0, 1)]
    assert check([FIRST, FIRST]).duplicated == [(0, 1)]
    assert check([FIRST, REFUSED]).anomalies
    assert check_parts(HISTORY, [EMPTY, FIRST], [], []).lost == [(2, 1)]


@pytest.mark.parametrize(("rows", "right"), [(40, 39), (41, 40), (39, 39)])
def test_read_of_a_partly_applied_transaction_is_detected(rows, right):
    (anomaly,) = check([FIRST], State(2, *FIRST, rows, right)).anomalies
    assert "a part" in anomaly


@pytest.mark.parametrize("length", [2, 3])
def test_read_of_a_transaction_missing_from_the_final_state_is_detected(length):
    (anomaly,) = check([FIRST], State(length, *SECOND, 30, 30)).anomalies
    assert "gone" in anomaly
