"""An application that never retries. It prints the outcome of each request, until SIGTERM."""

from __future__ import annotations

import os
import signal
import sys
import time
import uuid

import dqlite_dbapi


def main():
    signals = []
    signal.signal(signal.SIGTERM, lambda number, _frame: signals.append(number))
    db = dqlite_dbapi.connect(os.environ["DQLITE_URL"])
    with db:
        db.execute("CREATE TABLE IF NOT EXISTS orders (name)")  # no key, which hides doubles
    while not signals:
        name = uuid.uuid4().hex
        try:
            with db:
                db.execute("INSERT INTO orders VALUES (?)", [name])
                time.sleep(0.02)  # so that a member often stops during a transaction
        except dqlite_dbapi.Error as error:
            sys.stdout.write(f"failed {name} {error!r}\n")
        else:
            sys.stdout.write(f"confirmed {name}\n")
        time.sleep(0.05)
    db.close()


if __name__ == "__main__":
    main()
