"""Usage: writer.py NAME ADDRESS... Inserts 0, 1, 2... until its input ends; prints how many.

With $DQLITE_PASSWORD, it logs in as the user `shop`.
"""

import os
import select
import sys
from contextlib import closing

import dqlite_dbapi

name, *addresses = sys.argv[1:]
login = {"user": "shop"} if "DQLITE_PASSWORD" in os.environ else {}
count = 0


def insert(connection: dqlite_dbapi.Connection) -> None:
    """The table has no key, so a write that is applied twice shows."""
    connection.execute("INSERT INTO beat VALUES (?, ?)", (name, count))


with closing(dqlite_dbapi.connect(addresses, "shop", **login)) as db:
    while not select.select([sys.stdin], [], [], 0.02)[0]:
        dqlite_dbapi.run_transaction(db, insert)
        count += 1
print(count)
