"""FastAPI that never disposes of its engine."""

import flask_app
from fastapi import FastAPI
from fastapi.responses import PlainTextResponse

app = FastAPI()
app.get("/", response_class=PlainTextResponse)(flask_app.home)
