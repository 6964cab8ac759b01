"""A queue's worker as written for PostgreSQL: SQLAlchemy's ORM, with FOR UPDATE SKIP LOCKED."""

from __future__ import annotations

import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from benchmarks.workloads.database import Database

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


class Worker:
    """Takes jobs that need no time."""

    def __init__(self, database: Database, _number: int) -> None:
        self._database = database
        self._engine = sa.create_engine(database.url.replace("postgresql:", "postgresql+psycopg:"))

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
        raise LookupError("all jobs are done: choose fewer --rounds")

    def close(self) -> None:
        """Close the connection."""
        self._engine.dispose()
