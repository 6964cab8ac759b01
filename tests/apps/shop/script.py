"""Adds rows to `data`, without retries. Usage: script.py INTERFACE ROWS close|exit|_exit.

It prints a line before it connects.
"""

import asyncio
import logging
import os
import sys

import db

import dqlite_dbapi


def add_rows(connection):
    connection.execute(db.TABLE)
    for _ in range(rows):
        row = connection.execute(db.INSERT).lastrowid
        connection.commit()
        db.acknowledge(row)


def by_url():
    connection = dqlite_dbapi.connect(db.url())
    add_rows(connection)
    return connection.close


def by_app():
    app = db.new_app()
    app.start()
    app.ready()
    connection = app.connect("shop")
    add_rows(connection)
    return lambda: (connection.close(), app.close())


def by_engine():
    engine = db.engine(None)
    for _ in range(rows):
        db.hit(engine)
    return engine.dispose


async def by_asyncio():
    from dqlite_dbapi import aio

    connection = await aio.connect(db.url(), autocommit=True)
    await connection.execute(db.TABLE)
    for _ in range(rows):
        db.acknowledge((await connection.execute(db.INSERT)).lastrowid)
    if ending == "close":
        await connection.close()


interface, rows, ending = sys.argv[1], int(sys.argv[2]), sys.argv[3]
logging.basicConfig(level=logging.ERROR)  # on a busy machine, members warn of a slow disk
print("connecting", flush=True)
if interface == "asyncio":
    asyncio.run(by_asyncio())
else:
    close = {"url": by_url, "app": by_app, "engine": by_engine}[interface]()
    if ending == "close":
        close()
if ending == "_exit":
    os._exit(0)
