"""The checker that repeats transactions on SQLite finds each kind of mistake."""

from __future__ import annotations

from tests.faults.matrix.checkers.serial_order import REFUSED, Attempt, Step, check_serial_order
from tests.faults.matrix.history import FAIL, OK, UNKNOWN, Operation

SCHEMA = ("CREATE TABLE t (n CHECK (n < 9))", "INSERT INTO t VALUES (0)")
READ, WRITE = "SELECT n FROM t", "UPDATE t SET n = ?"


def increment(name, seen):
    return Attempt(name, [Step(READ, [()], [(seen,)]), Step(WRITE, [(seen + 1,)], 1)])


def operation(*attempts, outcome=OK, started=0.0):
    return Operation(0, "transaction", list(attempts), started, started + 1, outcome)


def check(operations, order, last):
    places = {name: place for place, name in enumerate(order)}
    return check_serial_order(operations, SCHEMA, places, {READ: [(last,)]})


def test_serializable_history_is_accepted():
    history = [
        operation(increment("conflict", 0), increment("b", 1)),
        operation(increment("a", 0)),
        operation(increment("c", 2), outcome=UNKNOWN),
        operation(increment("gone", 2), outcome=UNKNOWN),
        operation(increment("failed", 2), outcome=FAIL),
        operation(Attempt("d", [Step(WRITE, [(9,)], REFUSED)])),
    ]
    assert not check(history, "abcd", 3)


def test_a_lost_update_is_found():
    [found] = check([operation(increment(name, 0)) for name in "ab"], "ab", 1).anomalies
    assert "gave [(0,)], and on SQLite [(1,)]" in found


def test_wrong_final_rows_are_detected():
    assert "in the end" in check([operation(increment("a", 0))], "a", 2).anomalies[0]


def test_violation_of_real_time_order_is_detected():
    history = [operation(increment("a", 0), started=5), operation(increment("b", 1))]
    assert "began after its end" in check(history, "ab", 2).anomalies[0]


def test_lost_duplicated_and_wrongly_applied_transactions_are_detected():
    assert check([operation(increment("a", 0))], "", 0).lost == ["a"]
    assert check([operation(increment("a", 0), increment("b", 1))], "ab", 2).duplicated == ["a"]
    assert check([operation(increment("a", 0), outcome=FAIL)], "a", 1).anomalies


def test_attempt_without_a_commit_position_is_checked_only_for_its_outcome():
    history = [operation(increment("a", 5)), operation(increment("b", 5), outcome=FAIL)]
    findings = check_serial_order(history, SCHEMA, {"a": None, "b": None}, {READ: [(0,)]})
    assert findings == ([], [], ["b has failed, but is stored"])
