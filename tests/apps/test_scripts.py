"""Scripts share the member of one directory, while they start, end and are killed at random.

`make hosting` runs 200 of them, with new choices each time. SEED=N repeats the choices of a run,
though not its timing.
"""

from __future__ import annotations

import os
import random
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, suppress
from typing import NamedTuple

import pytest

from tests.support.deployments import PATIENCE, Deployment

SCRIPTS = int(os.environ.get("SCRIPTS", "12"))
#: With 4, twelve scripts have all interfaces and endings, two kills, and a member that stops.
SEED = int(os.environ.get("SEED", random.getrandbits(32) if "SCRIPTS" in os.environ else 4))
MAX_AT_ONCE = 6
LONGEST_PAUSE = 8.0  #: seconds; longer than a member waits for its next process

pytestmark = [pytest.mark.programs, pytest.mark.timeout(120 + 10 * SCRIPTS), pytest.mark.hosting]


class Script(NamedTuple):
    delay: float  #: seconds before it starts
    interface: str
    rows: int
    ending: str
    life: float | None  #: seconds from its `connect` to SIGKILL


def choose_script(chance):
    interface = chance.choice(["url", "url", "app", "engine", "asyncio"])
    delay = chance.choice([0.0, chance.uniform(0, 1.5)])
    if chance.random() < 0.25:  # most die while they start the member or attach to it
        return Script(delay, interface, 10**9, "exit", chance.random() ** 2)
    ending = chance.choice(["close", "close", "close", "exit", "_exit"])
    return Script(delay, interface, chance.randint(1, 20), ending, None)


def choose_groups(chance):
    """Yield scripts that run side by side, and the pause after them.

    So the next ones find a member that waits, one that is stopping, or none.
    """
    scripts = [choose_script(chance) for _ in range(SCRIPTS)]
    while scripts:
        count = chance.randint(1, MAX_AT_ONCE)
        group, scripts = scripts[:count], scripts[count:]
        yield group, chance.uniform(0, LONGEST_PAUSE) if scripts and chance.random() < 0.3 else 0.0


def run(shop, script):
    time.sleep(script.delay)
    line = f"python script.py {script.interface} {script.rows} {script.ending}"
    process = shop.start(line, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    if script.life is not None:
        process.stdout.readline()
        with suppress(subprocess.TimeoutExpired):
            process.wait(script.life)
        process.kill()
    errors = process.communicate(timeout=PATIENCE)[1].decode()
    assert not errors, f"{script}:\n{errors}"
    assert process.returncode == (0 if script.life is None else -signal.SIGKILL), script


def test_randomly_killed_scripts_share_one_member_and_lose_no_confirmed_rows(tmp_path, capsys):
    print(f"SEED={SEED}")
    members, scripts = set(), []

    def watch(tasks):
        while wait(tasks, timeout=0.1).not_done:
            now = shop.members()
            assert len(now) <= 1
            members.update(now)
        for task in tasks:
            task.result()

    shop = Deployment(tmp_path / "shop", HOSTING="url")
    with ThreadPoolExecutor(MAX_AT_ONCE) as threads, closing(shop):
        for group, pause in choose_groups(random.Random(SEED)):
            scripts += group
            watch([threads.submit(run, shop, script) for script in group])
            watch([threads.submit(time.sleep, pause)])
        shop.wait_until_gone()
        rows = shop.check_rows()
    survivors = [script for script in scripts if script.life is None]
    assert members
    assert rows >= sum(script.rows for script in survivors)
    killed = len(scripts) - len(survivors)
    with capsys.disabled():
        print(f"\n{SCRIPTS} scripts, {killed} killed, {len(members)} members in turn, {rows} rows")
