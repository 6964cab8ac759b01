"""The thread that each background job of a member runs in."""

from __future__ import annotations

import logging
import threading

import pytest

from dqlite_node import NodeError, periodic
from dqlite_node.periodic import PeriodicTask
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

LONG = 3600.0


def task_of(step, on_error=lambda _: 0.0, **options):
    return PeriodicTask(
        "test", step, on_error, log_prefix="the job fails", log_level=logging.WARNING, **options
    )


@pytest.mark.parametrize(("interval", "logged"), [(0.0, "a b b"), (LONG, "a b")])
def test_errors_are_retried_and_not_logged_twice(caplog, monkeypatch, interval, logged):
    monkeypatch.setattr(periodic, "LOG_INTERVAL", interval)
    outcomes, errors = ["a", "a", "b", "", "b", "stop"], []

    def step():
        outcome = outcomes.pop(0)
        if outcome == "stop":
            task.stop()
        if outcome:
            raise NodeError(outcome)
        return 0.0

    task = task_of(step, lambda error: errors.append(error.message) or 0.0)
    task.start()
    task.join(30)
    assert errors == ["a", "a", "b", "b", "stop"]
    own = [each for each in caplog.messages if each.startswith("the job fails")]
    assert own == [f"the job fails: {each}" for each in logged.split()]


@pytest.mark.parametrize(("order", "count"), [("wake", 2), ("finish", 2), ("stop", 1)])
def test_wake_or_stop_during_a_step_is_not_lost(order, count):
    steps = []

    def step():
        steps.append(threading.current_thread())
        if len(steps) == 1:
            getattr(task, order)()
        return LONG

    task = task_of(step)
    task.start()
    wait_until(lambda: len(steps) == count)
    if order == "wake":
        task.stop()
    task.join(30)
    assert not steps[0].is_alive()
    assert len(steps) == count


def test_no_step_begins_after_the_stop_event_is_set():
    steps, stopping = [], threading.Event()
    task = task_of(lambda: steps.append(1) or LONG, stopping=stopping)
    task.join(LONG)  # returns at once before the start
    task.start(LONG)
    stopping.set()
    task.wake()
    task.join(30)
    assert not steps


def test_an_infinite_pause_ends_when_the_task_is_woken():
    steps = []
    task = task_of(lambda: steps.append(1) or float("inf"))
    task.start(float("inf"))
    for count in (1, 2):
        task.wake()
        wait_until(lambda count=count: len(steps) == count, 30)
    task.stop()
