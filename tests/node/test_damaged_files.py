"""A short form of `make damage`; see tests/faults/README.md."""

from __future__ import annotations

import pytest

from tests.faults.damage.trial import NAMED, Share, run

pytestmark = [pytest.mark.release, pytest.mark.root, pytest.mark.crashes]


@pytest.mark.timeout(600)
def test_a_damaged_file_gives_the_right_rows_or_is_named(tmp_path):
    """One of two lanes: each kind of file gets a flip or a cut, in turn."""
    result = run(Share(seed=1, flips=1, cuts=1, lanes=2, report=tmp_path))
    assert result.findings == []
    needed = ("archive: N/log/N", "archive: N/data/N-N/N-N", "directory: base/N", "directory: N-N")
    assert all(result.counts[kind][NAMED] for kind in needed)
    assert sum(kind.startswith("directory: history/") for kind in result.counts) >= 7
