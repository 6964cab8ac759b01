"""Runs a cell twice in a Jupyter kernel, and again after the kernel was killed.

With the argument `shown`, the cell ends with its `App` or engine, so the kernel keeps that.
"""

import sys

from jupyter_client.manager import start_new_kernel

CELL = "import db\napp = db.member()\nengine = db.engine(app)\ndb.hit(engine)\n"


def run_cell():
    cell = CELL + ("app or engine" if "shown" in sys.argv else "")
    reply = client.execute_interactive(cell, timeout=90)["content"]
    assert reply["status"] == "ok", reply


manager, client = start_new_kernel()
try:
    run_cell()
    run_cell()
    manager.restart_kernel(now=True)
    client.wait_for_ready(60)
    run_cell()
finally:
    client.stop_channels()
    manager.shutdown_kernel()
