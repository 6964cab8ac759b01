"""The rounding that makes sums in a CHECK or a generated column exact."""

from __future__ import annotations

import random
import sqlite3
from contextlib import closing
from decimal import ROUND_HALF_UP, Decimal

import pytest

from dqlite_dbapi.sql.ddl import Definition
from dqlite_dbapi.sql.rounding import (
    ALL_PLACES,
    scales_of,
    with_rounding,
    without_rounding,
)

SCALES = {"net": 2, "tax": 2, "rate": 4, "n": 0}


def short(sql):
    return sql.replace("round(/* scale */ ", "R(")


def test_scales_are_those_of_decimals_and_integers():
    columns = '"Net" numeric(10, 2), a DECIMAL(5,0), b NUMERIC(10), c NUMERIC, d BIGINT, e REAL, f'
    table = Definition.parse("t", f"CREATE TABLE t ({columns})")
    assert scales_of(table.columns) == {"net": 2, "a": 0, "b": ALL_PLACES, "c": ALL_PLACES, "d": 0}


@pytest.mark.parametrize(
    ("check", "expected"),
    [
        ("net = tax + 0.1", "R((net), 2) = R((tax + 0.1), 2)"),
        ("t.net * tax * n <= 0.5", "R((t.net * tax * n), 4) <= 0.5"),
        ("n > 0 AND (net - tax >= 0 OR n = 1)", "n > 0 AND (R((net - tax), 2) >= 0 OR n = 1)"),
        ("coalesce(tax, 0) + net IN (1, 2)", "R((coalesce(tax, 0) + net), 2) IN (1, 2)"),
        ("abs(net - tax) < 1", "R((abs(net - tax)), 2) < 1"),
        ("net >= 0 AND tax > -1", None),
        ("n * 0.1 < 5", None),
        ("net - tax > 0 AND net >= '0'", "R((net - tax), 2) > 0 AND net >= '0'"),
        ("net BETWEEN '0' AND tax + 1", "net BETWEEN '0' AND R((tax + 1), 2)"),
        ("net + CASE WHEN n THEN weight END > 0", None),
        ("notes ->> 0 + net > 0", None),
        ("net + weight > 1", None),
        ("round(net + tax, 2) = net", None),
        ("n IN (1) * net > 0", None),
        ("CASE WHEN end THEN net ELSE 0 END + 1", "R((CASE WHEN end THEN net ELSE 0 END + 1), 2)"),
        ("sqrt(net + tax) > 1", None),
        ("name != 'net + tax'", None),
    ],
)
def test_check_rounds_only_what_has_known_places(check, expected):
    clause = f"CONSTRAINT net CHECK ({check})"
    rounded = with_rounding(clause, SCALES)
    assert short(rounded) == f"CONSTRAINT net CHECK ({expected or check})"
    assert with_rounding(rounded, SCALES) == rounded
    assert without_rounding(rounded) == clause


@pytest.mark.parametrize(
    ("value", "column", "expected"),
    [
        ("net + tax", "rate", "R((net + tax), 2)"),
        ("(net) * 0.19", "tax", "R(round(round(((net) * 0.19) * 1e2, 4 - 2)) / 1e2, 2)"),
        ("n * 1.5", "n", "R(round(round((n * 1.5) * 1e0, 1 - 0)) / 1e0, 0)"),
        ("n * 2", "net", None),
        ("net * 0.19", "weight", "R((net * 0.19), 4)"),
    ],
)
def test_generated_value_is_rounded_to_its_column(value, column, expected):
    clause = f"GENERATED ALWAYS AS ({value}) STORED"
    rounded = with_rounding(clause, SCALES, column)
    assert short(rounded) == f"GENERATED ALWAYS AS ({expected or value}) STORED"
    assert without_rounding(rounded) == clause


def cents(value):
    return value.quantize(Decimal("0.01"), ROUND_HALF_UP)


FORMULAS = {
    "a + b": lambda a, b: a + b,
    "a - (a - b)": lambda a, b: b,
    "a * b": lambda a, b: a * b,
    "a * (1 - b / 100)": lambda a, b: a * (1 - b / 100),
    "round(a * 0.15, 2) + b": lambda a, b: cents(a * Decimal("0.15")) + b,
    "coalesce(round(a * b / (99 + 1), 2), 0)": lambda a, b: cents(a * b / 100),
    "a + CASE WHEN a - b > 0 THEN b ELSE 0 END": lambda a, b: a + b * (a > b),
    "CASE WHEN b > 9 THEN CASE b WHEN 0 THEN 0 ELSE 3 END ELSE -1 END * a - b": (
        lambda a, b: (3 if b > 9 else -1) * a - b
    ),
}


@pytest.mark.parametrize("formula", FORMULAS)
@pytest.mark.parametrize("scale", [2, 4, 8, 10, 18, ALL_PLACES])
def test_sqlite_computes_the_exact_value(formula, scale):
    scales = {"a": scale, "b": scale, "total": max(scale, 6), "due": 2}
    check, generated = f"CHECK (total = {formula})", f"AS ({formula})"
    clauses = f"{with_rounding(generated, scales, 'due')}, {with_rounding(check, scales)}"
    assert without_rounding(clauses) == f"{generated}, {check}"

    numbers = random.Random(1)
    insert = "INSERT INTO t VALUES (?, ?, ?)"
    with closing(sqlite3.connect(":memory:")) as file:
        file.execute(f"CREATE TABLE t (a NUMERIC, b NUMERIC, total NUMERIC, due NUMERIC {clauses})")
        for _ in range(200):
            a = Decimal(numbers.randrange(10 ** numbers.randint(2, 8))) / 100
            b = Decimal(numbers.randrange(100)) / numbers.choice([1, 100])
            total = FORMULAS[formula](a, b)
            with pytest.raises(sqlite3.IntegrityError):
                file.execute(insert, [float(a), float(b), float(total) + 1e-4])
            row = file.execute(insert, [float(a), float(b), float(total)]).lastrowid
            due = file.execute("SELECT due FROM t WHERE rowid = ?", [row]).fetchone()
            assert due == (float(cents(total)),)
