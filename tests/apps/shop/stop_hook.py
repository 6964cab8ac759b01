"""The manual's lines for a container: settings for gunicorn, and a script that runs uvicorn."""

import signal
import sys

import uvicorn

from dqlite_node import App


def on_exit(_server):
    App("data").close()


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    uvicorn.run("unclosed:app", port=int(sys.argv[1]), workers=2, timeout_worker_healthcheck=90)
    App("data").close()
