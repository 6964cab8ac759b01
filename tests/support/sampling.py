"""A plugin that runs as many tests as fit into a time: `pytest -p tests.support.sampling`."""

from __future__ import annotations

import math
import random
import time

import pytest

DEADLINE = pytest.StashKey[float]()
LEFT_OUT = "left out of this sample"


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add `--shuffle` and `--stop-after`."""
    parser.addoption("--shuffle", type=int, metavar="SEED", help="mix the tests of all files")
    parser.addoption(
        "--stop-after", type=float, default=math.inf, metavar="MINUTES", help="then skip the rest"
    )


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Shuffle across files. pytest-randomly keeps files together, so a sample would have few.

    A new test does not change the order of the others.
    """
    if (seed := config.option.shuffle) is not None:
        items.sort(key=lambda item: random.Random(f"{seed} {item.nodeid}").random())


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Skip a test that would start too late, unless it failed when it last ran.

    The time counts from the first test.
    """
    now, minutes = time.monotonic(), item.config.option.stop_after
    is_late = now > item.config.stash.setdefault(DEADLINE, now + 60 * minutes)
    if is_late and item.nodeid not in item.config.cache.get("cache/lastfailed", {}):
        pytest.skip(f"{LEFT_OUT} of {minutes:g} minutes")


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Say how many tests have run, for the table of the release check."""
    reports = terminalreporter.stats
    outcomes = ("passed", "failed", "error", "xfailed", "xpassed")
    ran = {each.nodeid for outcome in outcomes for each in reports.get(outcome, ())}
    left_out = sum(LEFT_OUT in each.longreprtext for each in reports.get("skipped", ()))
    terminalreporter.write_line(f"sample: {len(ran)} of {len(ran) + left_out} tests")
