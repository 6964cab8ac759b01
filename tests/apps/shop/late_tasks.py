"""A Celery application whose main process never connects; its broker is a folder."""

import os
from functools import cache

import db
from celery import Celery

os.makedirs("queue", exist_ok=True)
folders = {"data_folder_in": "queue", "data_folder_out": "queue"}
app = Celery(broker="filesystem://", broker_transport_options=folders)
engine = cache(lambda: db.engine(None))


@app.task(name="hit")
def hit():
    db.hit(engine())
