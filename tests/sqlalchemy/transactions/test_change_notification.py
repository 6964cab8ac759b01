"""`wait_for_change` on engines and connections."""

from __future__ import annotations

import asyncio

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from sqlalchemy_dqlite import wait_for_change

pytestmark = pytest.mark.oldest


class Base(DeclarativeBase):
    pass


class Job(Base):
    __tablename__ = "job"
    id: Mapped[int] = mapped_column(primary_key=True)


class Mail(Job):
    __tablename__ = "mail"
    id: Mapped[int] = mapped_column(sa.ForeignKey("job.id"), primary_key=True)


def test_wait_for_change_accepts_names_tables_and_mapped_classes(db):
    Base.metadata.create_all(db)
    kinds = ["job", Job.__table__, Job, Mail, sa.table("mail")]
    for table, expected in ((Job.__table__, kinds[:4]), (Mail.__table__, kinds[2:])):
        versions = {each: wait_for_change(db, each) for each in kinds}
        with db.begin() as connection:
            connection.execute(table.insert().values(id=1))
        woken = [k for k, v in versions.items() if wait_for_change(db, k, after=v, timeout=0) != v]
        assert woken == expected
    assert db.pool.checkedout() == 0


def test_wait_for_change_refuses_bad_arguments_and_open_transactions(db):
    with pytest.raises(sa.exc.ProgrammingError, match="no such table: job"):
        wait_for_change(db, Job)
    with pytest.raises(sa.exc.ArgumentError, match="names, tables and mapped classes"):
        wait_for_change(db, Job.id)
    with pytest.raises(sa.exc.ArgumentError, match="a connection or an engine"):
        wait_for_change(Session(db), Job)
    with db.begin() as connection:
        Base.metadata.create_all(connection)
        with pytest.raises(sa.exc.ProgrammingError, match="open transaction"):
            wait_for_change(connection, Job)


def test_async_wait_for_change_wakes_on_a_commit_and_can_be_cancelled(single, url_for):
    async def main():
        engine = create_async_engine(url_for(single.addresses, "dqlite+aio"))
        async with engine.connect() as connection:
            await connection.run_sync(Base.metadata.create_all)
            await connection.commit()
            version = await wait_for_change(connection, Job)
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(wait_for_change(engine, Job, after=version), 0.1)
            waiting = asyncio.create_task(wait_for_change(engine, Job, after=version))
            await connection.execute(sa.insert(Job))
            await connection.commit()
        assert await waiting != version
        assert engine.pool.checkedout() == 0
        await engine.dispose()

    asyncio.run(main())
