"""Two ways to write a queue's worker with SQLAlchemy's ORM."""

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
    """Takes jobs that need no time, as is usual for PostgreSQL: with FOR UPDATE SKIP LOCKED."""

    def __init__(self, database: Database, _number: int, **options: str) -> None:
        self._database = database
        url = database.url.replace("postgresql:", "postgresql+psycopg:")
        self._engine = sa.create_engine(url, **options)

    def __call__(self) -> None:
        """Claim the oldest job in one transaction, and mark it as done in another."""
        with Session(self._engine, expire_on_commit=False) as session:
            job = self._claim(session)
            job.state = "done"
            session.commit()
        self._database.confirmed["jobs"] += 1

    def _claim(self, session: Session) -> Job:
        job = self._poll(session, _OLDEST)
        job.state, job.runs = "taken", job.runs + 1
        session.commit()
        return job

    def _poll(self, session: Session, statement: sa.Executable) -> Job:
        for _ in range(MAX_POLLS):
            if (job := session.scalar(statement)) is not None:
                return job
            self._database.retries += 1
            session.rollback()
        raise LookupError("all jobs are done: choose fewer --rounds")

    def close(self) -> None:
        """Close the connection."""
        self._engine.dispose()


class AutocommitWorker(Worker):
    """Claims a job with one UPDATE ... RETURNING, so that no lock outlasts a statement."""

    def __init__(self, database: Database, number: int) -> None:
        super().__init__(database, number, isolation_level="AUTOCOMMIT")
        oldest = sa.select(Job.id).filter_by(state="new").order_by(Job.id).limit(1)
        if database.is_postgres:  # where two such statements can run at once
            oldest = oldest.with_for_update(skip_locked=True)
        update = sa.update(Job).where(Job.id == oldest.scalar_subquery())
        self._update = update.values(state="taken", runs=Job.runs + 1).returning(Job)

    def _claim(self, session: Session) -> Job:
        return self._poll(session, self._update)
