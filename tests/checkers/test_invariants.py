"""The invariants of the workload `serial` hold on plain SQLite, and each finds its mistake."""

from __future__ import annotations

import random
import sqlite3
from contextlib import closing

import pytest

from tests.faults.matrix.checkers.invariants import SCHEMA, check_invariants
from tests.faults.matrix.workloads.dependent import KINDS, Dependent


@pytest.fixture
def db():
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.executescript(";".join(SCHEMA))
        yield connection


def violations(db):
    return check_invariants(lambda query: db.execute(query).fetchall())


@pytest.mark.slow
def test_invariants_hold_for_serial_transactions(db):
    work = Dependent(db, random.Random(1))
    for kind in KINDS * 20:
        kind(work)
    assert violations(db) == []


@pytest.mark.parametrize(
    ("mistake", "words"),
    [
        ("INSERT INTO ledger VALUES (2, 10, 130), (3, 20, 120)", "a balance"),
        ("INSERT INTO history VALUES (1, 0, 2), (2, 0, 1)", "out of order"),
        ("UPDATE document SET version = 1", "current version"),
        ("INSERT INTO invoice VALUES (1, 0), (2, 0)", "given twice"),
        ("UPDATE wallet SET money = -1 WHERE id = 0", "half a transfer"),
    ],
)
def test_rows_that_violate_an_invariant_are_detected(db, mistake, words):
    db.execute(mistake)
    assert words in violations(db)[0]


def test_heartbeat_that_goes_back_in_time_is_detected(db):
    db.execute("UPDATE heartbeat SET at = julianday() + 1")
    Dependent(db, random.Random(1)).beat()
    assert "went back" in violations(db)[0]
