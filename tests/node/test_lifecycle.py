"""Calls in random orders, from one thread or several; tests/faults has a longer run."""

from __future__ import annotations

import pytest
from hypothesis import HealthCheck, settings

from tests.support.lifecycle import Lifecycle

pytestmark = pytest.mark.slow

SHORT = settings(
    max_examples=3, stateful_step_count=12,
    suppress_health_check=list(HealthCheck), database=None,
)  # fmt: skip

TestLifecycle = Lifecycle.TestCase
TestLifecycle.settings = SHORT
