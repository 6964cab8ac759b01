from __future__ import annotations

import random

import pytest

from dqlite_dbapi import Busy, ConnectionLost, NoLeader, NotLeader, Timeout
from dqlite_dbapi.protocol.backoff import Losses


@pytest.mark.slow
def test_jitter_leaves_the_global_random_state_unchanged(driver_open):
    """Pauses are spread by chance: here those of a search in which nobody answers."""
    before = random.getstate()
    with pytest.raises(NoLeader):
        driver_open(["127.0.0.1:1"], connect_timeout=0.5)
    assert random.getstate() == before


@pytest.mark.parametrize(
    ("errors", "may_go_on"),
    [
        ([ConnectionLost("")], True),
        ([ConnectionLost(""), ConnectionLost("")], False),
        ([Timeout(""), ConnectionLost("")], False),
        ([ConnectionLost(""), *[Busy(""), NotLeader(""), NoLeader("")] * 9], True),
        ([ConnectionLost("leadership lost", code=10506)] * 9, True),
    ],
    ids=["one", "two", "a time-out", "others", "members that say why"],
)
def test_retries_stop_after_two_lost_connections(errors, may_go_on):
    losses = Losses()
    assert [losses.allow(error) for error in errors][-1] is may_go_on
