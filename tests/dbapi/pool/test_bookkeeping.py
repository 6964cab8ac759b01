"""The pool's bookkeeping, without connections, threads or waiting."""

from __future__ import annotations

import gc

import pytest

from dqlite_dbapi import InterfaceError
from dqlite_dbapi.core.pool_state import Limits, PoolState
from dqlite_dbapi.errors import PoolClosed, PoolTimeout

MANY = 100


class Thing:
    """Stands for a connection."""


def make(min_size=0, max_size=3, *, is_open=True, **limits):
    ledger = PoolState(Limits(min_size, max_size, **limits), lambda: 0.0, lambda: None)
    ledger.closed = not is_open
    return ledger


def fill(ledger, now=0.0, most=MANY):
    """Open whatever is due; returns how many that were."""
    _, opening = ledger.maintain(now, most)
    for _ in range(opening):
        ledger.opened(Thing(), now, 0.0)
    return opening


def check_out(ledger, now=0.0):
    """Lend a connection, one that is opened for it if need be."""
    lent = ledger.check_out(now)
    if lent is None:
        waiter = ledger.queue(now, lambda: None)
        fill(ledger, now)
        lent = ledger.finish_wait(waiter, now)
    return lent


@pytest.mark.parametrize(
    "limits",
    [
        {"min_size": -1},
        {"min_size": 5},
        {"min_size": 0, "max_size": 0},
        {"max_waiting": -1},
        {"timeout": -1},
        {"max_lifetime": -0.1},
        {"max_idle": -1},
        {"reconnect_timeout": -1},
    ],
)
def test_invalid_limits_are_refused(limits):
    with pytest.raises(InterfaceError):
        Limits(**limits)


@pytest.mark.parametrize(
    ("given", "expected"),
    [({}, (4, 4)), ({"min_size": 2}, (2, 2)), ({"min_size": 0, "max_size": 9}, (0, 9))],
)
def test_max_size_defaults_to_min_size(given, expected):
    limits = Limits.of(**given)
    assert (limits.min_size, limits.max_size) == expected


def test_the_connection_used_last_is_checked_out_first():
    ledger = make(3)
    fill(ledger)
    first, second = check_out(ledger), check_out(ledger)
    ledger.check_in(second, 1, keep=True)
    ledger.check_in(first, 2, keep=True)
    assert check_out(ledger) is first


def test_longest_waiter_is_served_first():
    ledger = make(1, 1)
    fill(ledger)
    lent = check_out(ledger)
    served = []
    for name in "abc":
        ledger.queue(0, lambda name=name: served.append(name))
    for _ in "abc":
        ledger.check_in(lent, 0, keep=True)
    assert served == ["a", "b", "c"]


def test_new_request_does_not_overtake_a_waiter():
    ledger = make(1, 1)
    fill(ledger)
    lent = check_out(ledger)
    waiter = ledger.queue(0, lambda: None)
    ledger.check_in(lent, 1, keep=True)
    assert ledger.check_out(1) is None
    assert ledger.finish_wait(waiter, 1) is lent


def test_requests_beyond_max_waiting_are_refused():
    ledger = make(0, 1, max_waiting=1)
    ledger.queue(0, lambda: None)
    with pytest.raises(PoolTimeout):
        ledger.queue(0, lambda: None)
    assert ledger.stats()["requests_errors"] == 1


def test_a_connection_that_comes_while_a_wait_is_given_up_is_not_lost():
    ledger = make(1, 1)
    waiter = ledger.queue(0, lambda: None)
    fill(ledger)
    lent = ledger.cancel_wait(waiter, 1)
    ledger.check_in(lent, 1, keep=True)
    assert ledger.check_out(1) is lent


@pytest.mark.slow
def test_garbage_collected_checkout_frees_its_slot():
    noticed = []
    ledger = PoolState(Limits(1, 1), lambda: 0.0, lambda: noticed.append(True))
    ledger.closed = False
    fill(ledger)
    lent = ledger.check_out(0)
    del lent
    gc.collect()
    assert noticed
    assert fill(ledger) == 1


@pytest.mark.parametrize("keep", [True, False])
def test_double_or_foreign_check_in_is_refused(keep):
    ledger = make(1)
    fill(ledger)
    lent = check_out(ledger)
    ledger.check_in(lent, 0, keep=keep)
    for stranger in (lent, Thing()):
        with pytest.raises(InterfaceError):
            ledger.check_in(stranger, 0, keep=True)


def test_connection_lifetimes_have_jitter():
    draws = iter([0.0, 1.0])
    ledger = PoolState(Limits(2, 2, max_lifetime=100), lambda: next(draws), lambda: None)
    ledger.closed = False
    fill(ledger)
    assert len(ledger.maintain(95, 0)[0]) == 1
    assert len(ledger.maintain(100, 0)[0]) == 1


def test_an_old_connection_is_replaced_when_it_returns():
    ledger = make(1, 1, max_lifetime=10)
    fill(ledger)
    lent = check_out(ledger)
    assert ledger.check_in(lent, 11, keep=True) is False
    assert fill(ledger, 11) == 1


def test_idle_connections_are_closed_down_to_the_minimum():
    ledger = make(1, 3, max_idle=10)
    lent = [check_out(ledger) for _ in range(3)]
    for now, each in enumerate(lent):
        ledger.check_in(each, now, keep=True)
    assert ledger.maintain(10.5, MANY) == ([lent[0]], 0)
    assert ledger.pause(10.5) == pytest.approx(0.5)
    assert ledger.maintain(99, MANY) == ([lent[1]], 0)


def test_health_check_does_not_reset_the_idle_time():
    ledger = make(0, 2, max_idle=10)
    lent = [check_out(ledger), check_out(ledger)]
    for now, each in enumerate(lent):
        ledger.check_in(each, now, keep=True)
    borrowed = ledger.check_out_idle()
    while borrowed:
        ledger.check_in(borrowed.pop(), 9, keep=True, is_check=True)
    assert ledger.maintain(10.5, MANY) == ([lent[0]], 0)
    assert ledger.check_out(11) is lent[1]


@pytest.mark.parametrize("least", [0, 2])
def test_failed_connection_attempts_back_off(least):
    ledger = make(least, 2, reconnect_timeout=20)
    if not least:
        ledger.queue(0, lambda: None)
    now, pauses = 0.0, []
    for _ in range(12):
        closing, opening = ledger.maintain(now, 1)
        assert (closing, opening) == ([], 1)
        ledger.failed(OSError(), now, 0.0, is_final=False)
        pause = ledger.pause(now)
        if pause is None:
            break
        pauses.append(pause)
        now += pause
    assert [round(pause, 6) for pause in pauses] == sorted(round(pause, 6) for pause in pauses)
    assert max(pauses) <= 10
    assert (pause is None) is bool(least)  # without a request it is given up


def test_new_request_restarts_connecting_after_the_reconnect_timeout():
    ledger = make(1, 1, reconnect_timeout=0)
    assert ledger.maintain(0, 1) == ([], 1)
    ledger.failed(OSError(), 0, 0.0, is_final=False)
    assert ledger.pause(5) is None
    waiter = ledger.queue(5, lambda: None)
    assert fill(ledger, 5) == 1
    assert ledger.finish_wait(waiter, 5) is not None
    assert ledger.pause(5) is not None


def test_pool_timeout_has_the_connect_error_as_its_cause():
    ledger = make(0, 1)
    waiter = ledger.queue(0, lambda: None)
    ledger.maintain(0, 1)
    reason = OSError("no route")
    ledger.failed(reason, 0, 0.0, is_final=False)
    with pytest.raises(PoolTimeout) as caught:
        ledger.finish_wait(waiter, 30)
    assert caught.value.__cause__ is reason
    assert caught.value.is_retryable


def test_a_permanent_error_is_reported_at_once():
    ledger = make(0, 1)
    woken = []
    waiter = ledger.queue(0, lambda: woken.append(True))
    ledger.maintain(0, 1)
    ledger.failed(ValueError("bad"), 0, 0.0, is_final=True)
    assert woken
    with pytest.raises(ValueError, match="bad"):
        ledger.finish_wait(waiter, 0)


def test_closing_fails_waiters_and_new_requests():
    ledger = make(1, 1)
    fill(ledger)
    lent = check_out(ledger)
    waiter = ledger.queue(0, lambda: None)
    assert ledger.close() == []
    with pytest.raises(PoolClosed):
        ledger.finish_wait(waiter, 0)
    with pytest.raises(PoolClosed):
        ledger.queue(0, lambda: None)
    assert ledger.check_in(lent, 0, keep=True) is False
    assert (ledger.size, ledger.pause(0)) == (0, None)


def test_shrunk_pool_discards_surplus_connections_on_return():
    ledger = make(2, 2)
    fill(ledger)
    lent = [check_out(ledger), check_out(ledger)]
    ledger.resize(1, 1)
    assert [ledger.check_in(each, 0, keep=True) for each in lent] == [False, True]


def test_connection_opened_while_the_pool_shrinks_is_discarded():
    ledger = make(1, 2)
    ledger.queue(0, lambda: None)
    ledger.queue(0, lambda: None)
    assert ledger.maintain(0, MANY) == ([], 2)
    ledger.resize(1, 1)
    first, second = Thing(), Thing()
    assert [ledger.opened(each, 0, 0.0) for each in (first, second)] == [False, True]


def test_request_during_a_health_check_gets_the_checked_connection():
    ledger = make(1, 1)
    fill(ledger)
    borrowed = ledger.check_out_idle()
    waiter = ledger.queue(0, lambda: None)
    assert ledger.check_in(borrowed[0], 1, keep=True, is_check=True)
    assert ledger.finish_wait(waiter, 1) is borrowed[0]
