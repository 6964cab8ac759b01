"""These tests use only the blocking dialect, unless they name others."""

import pytest


@pytest.fixture
def scheme():
    return "dqlite"
