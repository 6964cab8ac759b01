"""Thousands of calls in random orders leave no descriptor, thread or process behind."""

from __future__ import annotations

import gc
import os
import threading
import time
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.stateful import run_state_machine_as_test

from tests.support.lifecycle import Lifecycle

RUNS, STEPS = 30, 100


def held():
    """Descriptors, threads and child processes of this process."""
    gc.collect()
    children = Path(f"/proc/self/task/{os.getpid()}/children").read_text().split()
    return len(os.listdir("/proc/self/fd")), threading.active_count(), len(children)


def run(runs):
    run_state_machine_as_test(
        Lifecycle,
        settings=settings(
            max_examples=runs, stateful_step_count=STEPS, deadline=None, database=None,
            suppress_health_check=list(HealthCheck), derandomize=False,
        ),
    )  # fmt: skip


@pytest.mark.timeout(3600)
def test_random_lifecycle_calls_leak_no_descriptors_threads_or_processes(capsys):
    """Some libraries keep what they open the first time, so there is a run before the count."""
    run(5)
    time.sleep(3.0)
    before = held()
    Lifecycle.steps = 0
    started = time.monotonic()
    run(RUNS)
    time.sleep(3.0)
    after = held()
    with capsys.disabled():
        print(f"\n{Lifecycle.steps} calls in {RUNS} runs,"
              f" {time.monotonic() - started:.0f} s; descriptors, threads, children: {before},"
              f" then {after}")  # fmt: skip
    assert all(now <= then for now, then in zip(after, before, strict=True))
