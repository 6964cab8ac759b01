"""Waits for a condition, so that no test depends on the speed of the machine."""

from __future__ import annotations

import time
from collections.abc import Callable


def wait_until(
    condition: Callable[[], object],
    seconds: float = 30.0,
    pause: float = 0.005,
    failure: object = "the condition did not come true",
) -> None:
    """Wait until `condition()` is true, for at most so many seconds.

    `failure` is the message of the AssertionError; a function is called for it. A long wait pauses
    for up to 50 ms, since many conditions keep members busy.
    """
    begun = time.monotonic()
    while not condition():
        waited = time.monotonic() - begun
        assert waited < seconds, failure() if callable(failure) else failure
        time.sleep(max(pause, min(waited / 20, 0.05)) if pause else 0)
