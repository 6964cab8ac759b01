"""FastAPI, with the member in its lifespan."""

from contextlib import AsyncExitStack, asynccontextmanager

import db
from fastapi import FastAPI
from fastapi.responses import PlainTextResponse
from sqlalchemy.ext.asyncio import create_async_engine


@asynccontextmanager
async def lifespan(app):
    async with AsyncExitStack() as stack:
        if db.BY_APP:
            member = await stack.enter_async_context(db.new_app())
            engine = member.async_engine("shop")
        else:
            engine = create_async_engine(db.url("dqlite+aio"))
        stack.push_async_callback(engine.dispose)
        async with engine.begin() as connection:
            await connection.exec_driver_sql(db.TABLE)
        app.state.engine = engine
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/", response_class=PlainTextResponse)
async def home():
    async with app.state.engine.begin() as connection:
        row = (await connection.exec_driver_sql(db.INSERT)).lastrowid
    return db.acknowledge(row)
