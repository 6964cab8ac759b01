"""Chooses the releases that a test runs with."""

from __future__ import annotations

import pytest

from tests.releases.builds import LAST, RELEASES

#: A release with other pins than ours has to compile its libraries.
BUILD_TIMEOUT = pytest.mark.timeout(600)


def each_release(since_format: int) -> pytest.MarkDecorator:
    """Parametrize `release`. All but the last one have the mark `release`."""
    return pytest.mark.parametrize(
        "release",
        [
            pytest.param(
                each,
                id=each.commit[:7],
                marks=[BUILD_TIMEOUT] if each is LAST else [BUILD_TIMEOUT, pytest.mark.release],
            )
            for each in RELEASES
            if since_format <= each.format
        ],
    )
