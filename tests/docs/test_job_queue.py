"""The manual's job queue wakes one idle worker, and does each job although leaders are lost."""

from __future__ import annotations

import queue
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

from dqlite_dbapi import Error, connect
from tests.support.leaders import change_leader
from tests.support.locks import claims
from tests.support.reader import blocks
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

PAGE = Path(__file__).resolve().parents[2] / "docs" / "topics" / "locks.md"
TABLE = "CREATE TABLE jobs (id INTEGER PRIMARY KEY AUTOINCREMENT, task, due NOT NULL DEFAULT 0)"
WORKERS, PATIENCE = 4, 120


def work(db, done):
    (recipe,) = (each.code for each in blocks(PAGE, "python") if "def take_jobs" in each.code)
    program = {}
    exec(recipe, program)  # noqa: S102
    try:
        for task in program["take_jobs"](db, lease=2):
            done.put(task)
    except Error as error:
        done.put(error)


def end(db, worker):
    def has_ended():
        with suppress(Error):
            db.cancel()
        return worker.done()

    wait_until(has_ended)


def test_one_worker_watches_the_queue_and_all_jobs_finish_across_failovers(victims, database):
    def opened():
        options = {"autocommit": True, "timeout": PATIENCE, "busy_timeout": PATIENCE}
        return stack.enter_context(closing(connect(victims.addresses, database, **options)))

    def one_watches():
        return sorted(each["granted"] for each in claims(db)) == [False] * (WORKERS - 1) + [True]

    def kill_leader():
        victims.kill(victims.leader_index())
        victims.heal(PATIENCE)

    done = queue.Queue()
    with ThreadPoolExecutor(WORKERS) as pool, ExitStack() as stack:
        db = opened()
        db.execute(TABLE)
        for own in [opened() for _ in range(WORKERS)]:
            stack.callback(end, own, pool.submit(work, own, done))

        for number, failover in enumerate([kill_leader, lambda: change_leader(victims.addresses)]):
            wait_until(one_watches, PATIENCE)
            before, after = ({f"{number} {when} {n}" for n in range(20)} for when in "ab")
            db.executemany("INSERT INTO jobs (task) VALUES (?)", [(each,) for each in before])
            failover()
            db.executemany("INSERT INTO jobs (task) VALUES (?)", [(each,) for each in after])

            missing = before | after
            while missing:
                task = done.get(timeout=PATIENCE)
                assert isinstance(task, str), f"a worker has ended with {task!r}"
                missing.discard(task)
        wait_until(lambda: not db.execute("SELECT * FROM jobs").fetchall(), PATIENCE)
        wait_until(one_watches, PATIENCE)
