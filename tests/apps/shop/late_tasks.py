"""A Celery application whose main process never connects; its broker is a folder."""

import os

from celery import Celery

os.makedirs("queue", exist_ok=True)
folders = {"data_folder_in": "queue", "data_folder_out": "queue"}
app = Celery(broker="filesystem://", broker_transport_options=folders)


@app.task(name="hit")
def hit():
    import flask_app

    flask_app.home()
