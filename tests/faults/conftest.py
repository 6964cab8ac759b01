"""In all long trials, members may be killed but must not crash."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.crashes import GAVE_UP, crashes


def pytest_itemcollected(item: pytest.Item) -> None:
    """Leave the tests of this folder to a release, unless the mark `slow` gives them to CI."""
    item.add_marker(pytest.mark.spawn)
    if not item.get_closest_marker("slow"):
        item.add_marker(pytest.mark.release)


@pytest.fixture(autouse=True)
def no_member_crashes(request: pytest.FixtureRequest) -> Iterator[None]:
    """Fail a test in which a member crashed, even if a new start has repaired it."""
    with crashes() as found:
        yield
    excused = GAVE_UP if "disks" in request.fixturenames else None
    wrong = [each for each in found if excused is None or excused not in each]
    assert not wrong, "\n".join(wrong)
