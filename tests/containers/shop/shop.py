"""An application whose URL hosts its member. It never retries, and never closes its engine."""

from __future__ import annotations

import json
import os
import signal
import time
from wsgiref.simple_server import make_server

from sqlalchemy import create_engine, text

engine = create_engine(
    os.environ["URL"], connect_args={"connect_timeout": 120, **json.loads(os.environ["OPTIONS"])}
)
with engine.begin() as first:
    first.execute(text("CREATE TABLE IF NOT EXISTS orders (name)"))  # no key, which hides doubles


def application(environ, start_response):
    """Store the request's path, in a transaction that stays open for a moment."""
    if name := environ["PATH_INFO"].strip("/"):
        with engine.begin() as connection:
            connection.execute(text("INSERT INTO orders VALUES (:name)"), {"name": name})
            time.sleep(0.02)
    start_response("200 OK", [("Content-Length", "0")])
    return []


if __name__ == "__main__":
    signals = []
    signal.signal(signal.SIGTERM, lambda number, _frame: signals.append(number))
    server = make_server("", 8000, application)
    server.timeout = 0.1
    while not signals:
        server.handle_request()
