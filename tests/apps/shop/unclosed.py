"""FastAPI: `app` never disposes of its engine, and `releasing_app` has the manual's lifespan."""

from contextlib import asynccontextmanager

import flask_app
from fastapi import FastAPI
from fastapi.responses import PlainTextResponse

from dqlite_node import App


@asynccontextmanager
async def lifespan(_application):
    yield
    flask_app.engine.dispose()
    App("data").close()


app, releasing_app = FastAPI(), FastAPI(lifespan=lifespan)
for each in (app, releasing_app):
    each.get("/", response_class=PlainTextResponse)(flask_app.home)
