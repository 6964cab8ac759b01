"""Transactions of many rows: what the checker accepts, and each thing that it must refuse."""

from __future__ import annotations

import pytest

from tests.checkers.serial import operation
from tests.faults.matrix.checkers.large import Entry, check_large, content
from tests.faults.matrix.history import FAIL, UNKNOWN

pytestmark = pytest.mark.slow

FIRST, SECOND = Entry(0, 1, 0, 100, 4), Entry(1, 1, 5, 102, 1)
HISTORY = [
    operation(1, "write", list(FIRST)),
    operation(2, "write", list(SECOND), UNKNOWN),
    operation(3, "write", [2, 1, 0, 100, 4], FAIL),
    operation(4, "newest", {"wrote": 4, "found": 4}),
    operation(5, "newest", {"wrote": None, "found": None}, FAIL),
]


def rows(*journal):
    """What transactions leave in the table."""
    stored = {}
    for entry in journal:
        process, number, *_ = entry
        for key in entry.written:
            stored[key] = (key, process, number, content(key, process, number))
        for key in entry.deleted:
            stored.pop(key, None)
    return stored


def test_whole_transactions_are_accepted():
    assert not check_large(HISTORY, [FIRST], rows(FIRST).values())
    assert not check_large(HISTORY, [FIRST, SECOND], rows(FIRST, SECOND).values())


def test_lost_and_duplicated_transactions_are_found():
    assert check_large(HISTORY, [], []).lost == [(0, 1)]
    assert check_large(HISTORY, [FIRST, FIRST], rows(FIRST).values()).duplicated == [(0, 1)]


@pytest.mark.parametrize("key", [5, 102, 103])
def test_partly_applied_transaction_is_detected(key):
    """One row is as it was before the second transaction, which updated or deleted it."""
    stored, before = rows(FIRST, SECOND), rows(FIRST)
    stored[key] = before[key]
    assert len(check_large(HISTORY, [FIRST, SECOND], stored.values()).anomalies) == 1


def test_missing_and_altered_rows_are_detected():
    stored = rows(FIRST)
    del stored[100]
    stored[101] = (101, 0, 1, b"")
    assert len(check_large(HISTORY, [FIRST], stored.values()).anomalies) == 2


def test_read_of_a_partly_applied_transaction_is_detected():
    history = [*HISTORY, operation(6, "newest", {"wrote": 4, "found": 3})]
    assert check_large(history, [FIRST], rows(FIRST).values()).anomalies
