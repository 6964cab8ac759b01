"""The rounding that makes sums in a CHECK or a generated column exact."""

from __future__ import annotations

import pytest

from dqlite_dbapi.sql.ddl import Definition
from dqlite_dbapi.sql.rounding import (
    scales_of,
    with_rounded_result,
    with_rounding,
    without_rounding,
)

SCALES = {"net": 2, "tax": 2, "rate": 4, "n": 0}


def short(sql):
    return sql.replace("round(/* scale */ ", "R(")


def test_scales_are_those_of_decimals_and_integers():
    columns = '"Net" numeric(10, 2), a DECIMAL(5,0), b NUMERIC(10), c NUMERIC, d BIGINT, e REAL, f'
    table = Definition.parse("t", f"CREATE TABLE t ({columns})")
    assert scales_of(table.columns) == {"net": 2, "a": 0, "d": 0}


@pytest.mark.parametrize(
    ("check", "expected"),
    [
        ("net = tax + 0.1", "R((net), 2) = R((tax + 0.1), 2)"),
        ("net * rate * n <= 0.5", "R((net * rate * n), 6) <= 0.5"),
        ("n > 0 AND (net - tax >= 0 OR n = 1)", "n > 0 AND (R((net - tax), 2) >= 0 OR n = 1)"),
        ("coalesce(tax, 0) + net IN (1, 2)", "R((coalesce(tax, 0) + net), 2) IN (1, 2)"),
        ("abs(net - tax) < 1", "R((abs(net - tax)), 2) < 1"),
        ("net >= 0 AND tax > -1", None),
        ("n * 0.1 < 5", None),
        ("net / 3 + tax > 1", None),
        ("net + weight > 1", None),
        ("round(net + tax, 1) > 1", None),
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
        ("(net) * 0.19", "tax", "R(round(round(((net) * 0.19) * 1e4) / 1e2) / 1e2, 2)"),
        ("n * 1.5", "n", "R(round(round((n * 1.5) * 1e1) / 1e1) / 1e0, 0)"),
        ("n * 2", "net", None),
        ("net * 0.19", "weight", None),
        ("round(net * 0.19, 2)", "tax", None),
    ],
)
def test_generated_value_is_rounded_to_its_column(value, column, expected):
    clause = f"GENERATED ALWAYS AS ({value}) STORED"
    rounded = with_rounded_result(clause, SCALES, column)
    assert short(rounded) == f"GENERATED ALWAYS AS ({expected or value}) STORED"
    assert without_rounding(rounded) == clause
