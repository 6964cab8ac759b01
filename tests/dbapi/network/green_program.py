"""A program under gevent or eventlet, which prints the name of each step before it runs.

Arguments: the library, when it patches Python, and the options of `connect` as JSON. With the
option `own_context`, the program makes the TLS context itself.
"""

# ruff: noqa: E402

import os
import signal
import sys

library, moment, settings = sys.argv[1:]


def patch(now):
    if now != moment:
        return
    if library == "eventlet":
        import eventlet

        eventlet.monkey_patch()
    else:
        from gevent import monkey

        monkey.patch_all(thread=library == "gevent")


patch("first")

import json
import ssl
import time
from functools import partial

import dqlite_dbapi

patch("imported")

options = json.loads(settings)
if options.pop("own_context", False):
    options["ssl"] = ssl.create_default_context(cafile=options.pop("tls_ca"))
    options["ssl"].load_cert_chain(options.pop("tls_cert"), options.pop("tls_key"))
connect = partial(dqlite_dbapi.connect, **options)
first, second = connect(), connect()
pool = dqlite_dbapi.ConnectionPool(min_size=1, **options)
pool.wait()
client = dqlite_dbapi.Client(options.pop("target"), **options)

if moment == "forked" and os.fork():  # as gunicorn does with --preload
    os._exit(os.waitstatus_to_exitcode(os.wait()[1]))
signal.alarm(90)  # ends a program that freezes
patch("forked")
patch("connected")

if library == "eventlet":
    from eventlet import sleep, spawn
else:
    from gevent import sleep, spawn


def result(greenlet):
    return greenlet.wait() if library == "eventlet" else greenlet.get()


def write(connection):
    dqlite_dbapi.run_transaction(connection, lambda db: db.execute("INSERT INTO t VALUES (1)"))


def read(connection):
    return connection.execute("SELECT 1").fetchone()[0]


def wait_for_a_writer():
    """The holder of the write lock can commit only if the other greenlet lets it run."""
    first.execute("INSERT INTO t VALUES (1)")
    waiting = spawn(second.execute, "INSERT INTO t VALUES (2)")
    sleep(0)
    first.commit()
    result(waiting)
    second.commit()


def receive_much():
    size = 3_000_000
    assert len(connect().execute("SELECT ?", (bytes(size),)).fetchone()[0]) == size


def share_a_connection():
    assert [result(each) for each in [spawn(read, first) for _ in range(4)]] == [1] * 4


def share_a_pool():
    for each in [spawn(write, pool) for _ in range(4)]:
        result(each)


def cancel():
    endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT max(i) FROM n"
    errors = []

    def run():
        try:
            first.execute(endless)
        except dqlite_dbapi.Interrupted as error:
            errors.append(error)

    running = spawn(run)
    while not errors:
        sleep(0)
        first.cancel()
    result(running)


def ask_all_members():
    while not all(member.reachable for member in client.health(10).members):
        time.sleep(0)


def find_the_next_leader():
    sys.stdin.readline()
    assert (read(first), read(connect())) == (1, 1)
    write(pool)


steps = [wait_for_a_writer, receive_much, cancel, ask_all_members]
if library != "gevent without threads":  # real locks cannot tell greenlets apart
    steps += [share_a_connection, share_a_pool]
first.executescript("CREATE TABLE t (a)")
for step in [*steps, find_the_next_leader]:
    print(step.__name__, flush=True)
    step()
pool.close()
print("done", flush=True)
