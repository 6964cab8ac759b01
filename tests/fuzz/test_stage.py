"""Damaged files as pages. `MINUTES=10 make sanitize ARGS=tests/fuzz/test_stage.py` sends more."""

from __future__ import annotations

import os

import pytest

from tests.fuzz import stage


@pytest.mark.slow
@pytest.mark.sanitizer
def test_a_damaged_file_never_reaches_a_database(single):
    counts = stage.try_files(single.addresses[0], 1, lambda number: number < 400)
    print(dict(counts))
    assert counts["refused"] > counts["sound"] > 0


@pytest.mark.release
@pytest.mark.timeout(0)
def test_random_damage_never_reaches_a_database():
    assert stage.fuzz(60 * float(os.environ.get("MINUTES", "0.2")))
