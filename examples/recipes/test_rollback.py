"""Test a FastAPI application in a transaction that is rolled back after each test.

The application's commits only release savepoints. `TestClient` runs the application in another
event loop, and the transaction goes along. The same works with `httpx.AsyncClient`.
"""

import asyncio
from typing import Annotated

import pytest
from fastapi import Depends, FastAPI
from fastapi.testclient import TestClient
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

app = FastAPI()


async def get_session(): ...  # the application's own


@app.post("/books")
async def add_book(session: Annotated[AsyncSession, Depends(get_session)]):
    await session.execute(text("INSERT INTO book VALUES ('Emma')"))
    await session.commit()
    return await session.scalar(text("SELECT count(*) FROM book"))


@pytest.fixture(scope="session")
def engine(dqlite_session_url):
    engine = create_async_engine(dqlite_session_url)

    async def create_tables():
        async with engine.begin() as connection:
            await connection.execute(text("CREATE TABLE book (title)"))

    asyncio.run(create_tables())
    yield engine
    asyncio.run(engine.dispose())


@pytest.fixture
def client(engine):
    connection = asyncio.run(engine.connect().start())
    asyncio.run(connection.begin().start())

    async def session_of_test():
        async with AsyncSession(connection, join_transaction_mode="create_savepoint") as session:
            yield session

    app.dependency_overrides[get_session] = session_of_test
    yield TestClient(app)
    app.dependency_overrides.clear()
    asyncio.run(connection.close())  # rolls back


@pytest.mark.parametrize("repetition", range(2))
def test_each_test_starts_without_books(client, repetition):
    assert client.post("/books").json() == 1
    assert client.post("/books").json() == 2
