"""The leader is killed or frozen under writers: nothing lost, nothing twice, no error."""

from __future__ import annotations

import os
import time

import pytest

from tests.faults.matrix.faults import FAULTS
from tests.faults.matrix.rig import running_rig
from tests.faults.matrix.workloads.clients import Resending, Target
from tests.faults.matrix.workloads.writers import Writers

pytestmark = pytest.mark.timeout(900)

KILLS = int(os.environ.get("ROUNDS", "20"))
FREEZES = (KILLS + 1) // 2


@pytest.fixture
def rig(tmp_path):
    with running_rig(tmp_path, is_local=True) as rig:
        yield rig


def strike(fault, writers):
    """Cause the fault until the writers have gone on, and heal it; gives when it began."""
    writers.wait_for_more(100)
    began = time.monotonic()
    fault.inflict()
    writers.wait_for_more(100)
    fault.heal()
    return began


@pytest.mark.slow
@pytest.mark.parametrize("driver", ["sync", "aio"])
@pytest.mark.parametrize(
    ("name", "count", "options"),
    [("kill leader", KILLS, {}), ("stop leader", FREEZES, {"timeout": 1.0})],
    ids=["killed", "frozen"],
)
def test_writes_apply_exactly_once_when_the_leader_fails(
    rig, database, driver, name, count, options
):
    """A frozen leader thaws with COMMITs in its sockets."""
    fault = FAULTS[name](rig, 0)
    with Writers(Target(rig.addresses, database, options), driver) as writers:
        moments = [strike(fault, writers) for _ in range(count)]
    writers.verify(f"{driver}: {name}, {count} times", moments)


def test_client_that_retries_blindly_is_caught_duplicating_rows(rig, database):
    """The same trial finds fault with a client that takes a lost answer for a lost COMMIT."""
    fault = FAULTS["kill leader"](rig, 0)
    with Writers(Target(rig.addresses, database), client_class=Resending) as writers:
        for _ in range(KILLS):
            strike(fault, writers)
            if writers.judge().duplicated:
                return
    pytest.fail(f"no row was duplicated by {KILLS} kills")
