"""Send the new rows of a table to browsers, as server-sent events.

A waiter for each browser would take a connection each, so one task waits for all of them. A browser
that reconnects sends its last id, and so misses no row. Do not insert the rows in concurrent
transactions, whose ids can commit out of order.

The streams never end, so limit how long uvicorn waits for them when it stops:

    export DQLITE_URL=dqlite://127.0.0.1:9001/shop
    dqlite-py sql - "CREATE TABLE news (id INTEGER PRIMARY KEY AUTOINCREMENT, text TEXT)"
    uvicorn events:app --timeout-graceful-shutdown 5
"""

import asyncio
import json
import logging
import os
from contextlib import asynccontextmanager

from fastapi import FastAPI, Header
from fastapi.responses import StreamingResponse

from dqlite_dbapi import aio

URL = os.environ["DQLITE_URL"]
NEWER = "SELECT id, text FROM news WHERE id > ? ORDER BY id LIMIT 100"


async def watch(waiter):
    version = 0
    while True:
        try:
            version = await waiter.wait_for_change("news", after=version)
        except Exception:
            logging.exception("cannot wait for news")
            await asyncio.sleep(1)
        app.state.changed.set()
        app.state.changed = asyncio.Event()


@asynccontextmanager
async def lifespan(app):
    async with aio.connect(URL) as waiter, aio.connect(URL) as app.state.reader:
        app.state.changed = asyncio.Event()
        task = asyncio.create_task(watch(waiter))
        try:
            yield
        finally:
            task.cancel()


async def events(last_id):
    while True:
        changed = app.state.changed  # before the read, like a version
        rows = await (await app.state.reader.execute(NEWER, (last_id,))).fetchall()
        for key, text in rows:
            last_id = key
            yield f"id: {key}\ndata: {json.dumps(text)}\n\n"
        if not rows:
            await changed.wait()


app = FastAPI(lifespan=lifespan)


@app.get("/news")
async def news(last_event_id: int = Header(0)):
    return StreamingResponse(events(last_event_id), media_type="text/event-stream")
