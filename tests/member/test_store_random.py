"""The store beside plain SQLite, also under the sanitizers; MINUTES=60 makes it an hour.

A long run has a random seed, which it prints; SEED=N repeats it.
"""

from __future__ import annotations

import os

import pytest

from tests.fuzz.store import fuzz

pytestmark = pytest.mark.slow

SECONDS = float(os.environ.get("MINUTES", "0.15")) * 60
SEED = int(os.environ["SEED"]) if "SEED" in os.environ else None if "MINUTES" in os.environ else 2


@pytest.mark.timeout(SECONDS + 300)
def test_random_transactions_among_restarts_match_plain_sqlite():
    assert fuzz(SECONDS, SEED)
