"""A job queue as it is written for PostgreSQL: SQLAlchemy's ORM, with FOR UPDATE SKIP LOCKED."""

from __future__ import annotations

import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from benchmarks.workloads.database import Database, letters, require

JOBS = 60_000
MAX_POLLS = 1000  #: in a row that find no job


class Base(DeclarativeBase):
    """Of the mapped table."""


class Job(Base):
    """Is new, then taken, then done."""

    __tablename__ = "job"
    id: Mapped[int] = mapped_column(primary_key=True)
    state: Mapped[str]
    runs: Mapped[int]
    payload: Mapped[str]


_NEW = sa.select(Job).filter_by(state="new")
_OLDEST = _NEW.order_by(Job.id).limit(1).with_for_update(skip_locked=True)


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


class Worker:
    """Takes jobs that need no time."""

    def __init__(self, database: Database, _number: int) -> None:
        self._database, self._engine = database, database.engine()

    def __call__(self) -> None:
        """Claim the oldest job in one transaction, and mark it as done in another."""
        with Session(self._engine, expire_on_commit=False) as session:
            job = self._poll(session)
            job.state, job.runs = "taken", job.runs + 1
            session.commit()
            job.state = "done"
            session.commit()
        self._database.confirmed["jobs"] += 1

    def _poll(self, session: Session) -> Job:
        for _ in range(MAX_POLLS):
            if (job := session.scalar(_OLDEST)) is not None:
                return job
            self._database.retries += 1
            session.rollback()
        raise LookupError(f"all {JOBS:,} jobs are done: choose fewer --rounds")

    def close(self) -> None:
        """Close the connection."""
        self._engine.dispose()
