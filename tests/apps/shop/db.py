"""The shop's database. HOSTING says how it gets its member: `app` by `App`, `url` by the URL.

ADDRESS and CLUSTER are optional, and so is the file `options.json`, with options for the member.
Each committed row is noted in the file `acknowledged`.
"""

import atexit
import json
import os
from pathlib import Path
from urllib.parse import urlencode

import dqlite_dbapi

DATA = os.path.abspath("data")
ADDRESS, CLUSTER = os.environ.get("ADDRESS"), os.environ.get("CLUSTER")
OPTIONS = json.loads(Path("options.json").read_text()) if os.path.exists("options.json") else {}
BY_APP = os.environ["HOSTING"] == "app"
TABLE = "CREATE TABLE IF NOT EXISTS hit (id INTEGER PRIMARY KEY AUTOINCREMENT)"
INSERT = "INSERT INTO hit DEFAULT VALUES"


def url(scheme="dqlite", **options):
    if BY_APP:
        return f"{scheme}://{ADDRESS}/shop"
    options = {"dir": DATA, "address": ADDRESS, "cluster": CLUSTER, **options}
    return f"{scheme}:///shop?" + urlencode({k: v for k, v in options.items() if v}, safe="/:,")


def new_app(**options):
    from dqlite_node import App

    return App(DATA, ADDRESS, CLUSTER.split(",") if CLUSTER else (), **OPTIONS, **options)


def member(**options):
    """Return a started `App`, or None if the URL brings the member."""
    if not BY_APP:
        if CLUSTER:  # like `ready`, wait until a new cluster has formed
            dqlite_dbapi.connect(url(connect_timeout=90), member_options=OPTIONS or None).close()
        return None
    app = new_app(**options)
    app.start()
    app.ready()
    if os.environ.get("CLOSE_AT_EXIT"):
        atexit.register(app.close)
    return app


def engine(app):
    from sqlalchemy import create_engine

    arguments = {"member_options": OPTIONS} if OPTIONS else {}
    made = app.engine("shop") if app else create_engine(url(), connect_args=arguments)
    with made.begin() as connection:
        connection.exec_driver_sql(TABLE)
    if os.environ.get("CLOSE_AT_EXIT"):
        atexit.register(made.dispose)
    return made


def hit(made):
    with made.begin() as connection:
        row = connection.exec_driver_sql(INSERT).lastrowid
    return acknowledge(row)


def acknowledge(row):
    """Note a committed row; return the answer to its request, which is this process's id."""
    with open("acknowledged", "a") as file:
        file.write(f"{row}\n")
    return str(os.getpid())
