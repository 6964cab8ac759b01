"""The table of a job queue."""

from __future__ import annotations

from collections.abc import Callable

from benchmarks.workloads.database import Database, letters, require

JOBS = 60_000


def load(database: Database) -> None:
    """Fill the queue."""
    columns = "id INTEGER PRIMARY KEY, state TEXT, runs INTEGER, payload TEXT"
    rows = ((number, "new", 0, letters(100)) for number in range(JOBS))
    database.fill("job", columns, rows, index="state, id")


def audit(database: Database) -> dict[str, int]:
    """Check the jobs that were taken, and count them."""
    done = database.count("job WHERE state = 'done' AND runs = 1")
    require(database.count("job WHERE state <> 'new'") == done, "each job has run once")
    return {"jobs": done}


def worker(database: Database, number: int, *, autocommit: bool = False) -> Callable[[], None]:
    """Return a worker. The clients of other workloads start much faster without SQLAlchemy."""
    from benchmarks.workloads.job_worker import AutocommitWorker, Worker

    return (AutocommitWorker if autocommit else Worker)(database, number)
