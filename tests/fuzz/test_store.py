"""Some seconds of the store beside plain SQLite; `make fuzz ARGS=store` goes on for longer."""

from __future__ import annotations

import pytest

from tests.fuzz.store import game

pytestmark = pytest.mark.release


def test_random_transactions_are_answered_as_by_sqlite():
    with game(seed=1) as playing:
        for _ in range(50):
            playing.play()
        playing.restart(leader=True, kills=True)
        for _ in range(10):
            playing.play()
    for kind in ("errors", "ROLLBACK", "VACUUM", "reads in a transaction"):
        assert playing.counts[kind], kind
