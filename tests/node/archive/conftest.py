"""What the tests of archives share."""

from __future__ import annotations

import pytest

from tests.support.pools import wait_until


@pytest.fixture
def folder(tmp_path):
    """An empty folder for an archive."""
    path = tmp_path / "archive"
    path.mkdir()
    return path


@pytest.fixture
def eventually():
    """Looks less often than elsewhere: most conditions here restore a database."""
    return lambda condition, seconds=10.0: wait_until(condition, seconds, pause=0.05)
