"""Values arrive as they are stored, whatever type their column declares."""

from __future__ import annotations

import pytest

pytestmark = pytest.mark.sanitizer


@pytest.mark.parametrize("declared", ["BOOLEAN", "DATE", "DATETIME", "timestamp", "TEXT"])
@pytest.mark.parametrize("value", [None, "true", "", "2020-01-01", 1.5, float("inf"), b"\1", 1])
def test_a_value_of_any_type(raw, declared, value):
    raw.execute(f"CREATE TABLE p (v {declared})")
    raw.execute("INSERT INTO p VALUES (?)", value)
    ((plain, found),) = raw.query("SELECT +v, v FROM p")
    assert found == plain
    assert (plain is None) is (value is None)


@pytest.mark.parametrize("declared", ["DATE", "TEXT"])
def test_a_text_with_nul_arrives_as_bytes(raw, declared):
    raw.execute(f"CREATE TABLE p (v {declared})")
    raw.execute("INSERT INTO p VALUES (CAST(x'610062' AS TEXT))")
    assert raw.query("SELECT v FROM p") == [(b"a\0b",)]
