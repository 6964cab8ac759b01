"""A Celery application that imports the web application; its broker is a folder."""

import os

import flask_app
from celery import Celery

os.makedirs("queue", exist_ok=True)
folders = {"data_folder_in": "queue", "data_folder_out": "queue"}
app = Celery(broker="filesystem://", broker_transport_options=folders)
app.task(name="hit")(flask_app.home)
