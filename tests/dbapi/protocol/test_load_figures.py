"""The rule that gives advice on the write lock."""

from __future__ import annotations

import pytest

from dqlite_dbapi import LoadFigures
from dqlite_dbapi.protocol import load_figures

NOTHING = dict.fromkeys((*LoadFigures._fields, "lock_avoidable", "turn_wait"), 0.0)
FULL = {"commits": 48, "lock_held": 0.99, "lock_idle": 0.96, "lock_avoidable": 0.96, "lock_wait": 7}
TURNS = {"commits": 3, "lock_held": 0.1, "lock_idle": 0.05, "lock_wait": 7, "turn_wait": 7}


def advice(rates, turns=()):
    entry = {"name": "shop", "size": 1, "counters": NOTHING, "rates": NOTHING | rates}
    return load_figures._database(entry | {"turns": list(turns)}).advice


def test_the_advice_names_the_database_the_figures_the_remedies_and_their_price():
    words = ("'shop'", "48 commits", "99 %", "7.0 writers", "execute_batch", "RETURNING")
    assert "96 % while its holder waits for its client" in advice(FULL)
    assert all(each in advice(FULL) for each in (*words, "begin=concurrent", "retried"))


def test_writers_that_take_turns_are_told_their_tables_the_option_and_its_risk():
    text = advice(TURNS, ["sale", "line"])
    assert all(each in text for each in ("'line', 'sale'", "ordered_keys=false", "go wrong"))
    assert "begin=concurrent" not in text


@pytest.mark.parametrize(
    ("rates", "turns"),
    [
        pytest.param(FULL | {"lock_wait": 0}, (), id="one writer"),
        pytest.param(FULL | {"lock_idle": 0, "lock_avoidable": 0}, (), id="autocommit"),
        pytest.param(FULL | {"lock_idle": 0.3, "lock_avoidable": 0.3}, (), id="computing"),
        pytest.param(FULL | {"lock_avoidable": 0}, (), id="concurrent already"),
        pytest.param(FULL | {"lock_held": 0.6, "lock_avoidable": 0.6}, (), id="bursts"),
        pytest.param(TURNS | {"lock_held": 0.95}, ["sale"], id="computing in turns"),
        pytest.param(TURNS | {"turn_wait": 0.1}, ["sale"], id="turns without waits"),
    ],
)
def test_there_is_no_advice_where_the_remedies_cannot_help(rates, turns):
    assert advice(rates, turns) == ""
