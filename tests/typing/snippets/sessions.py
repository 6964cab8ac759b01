"""`run_transaction` with a subclass of a session, such as SQLModel's."""

from typing import assert_type

from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker

from sqlalchemy_dqlite import run_transaction


class OwnSession(AsyncSession):
    pass


async def count(session: OwnSession) -> int:
    return len(session.new)


async def main() -> None:
    assert_type(await run_transaction(async_sessionmaker(class_=OwnSession), count), int)
