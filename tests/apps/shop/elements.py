"""Inserts what clients send, exactly once. The file `begun` says which worker got a request."""

import os

from flask_app import app, engine

from sqlalchemy_dqlite import run_transaction


@app.get("/worker")
def worker():
    return str(os.getpid())


@app.get("/<int:process>/<int:number>")
def add(process, number):
    with open("begun", "a") as file:
        file.write(f"{process} {number} {os.getpid()}\n")
    insert = "INSERT INTO elements VALUES (?, ?)"
    run_transaction(engine, lambda db: db.exec_driver_sql(insert, (process, number)))
    return str(os.getpid())
