"""Usage: member.py DIRECTORY ADDRESS CLUSTER... Runs a member until its input is closed.

With $ARCHIVE, it writes to the archive in that folder.
"""

import os
import sys

from dqlite_node import App

directory, address, *cluster = sys.argv[1:]
archive = {"archive": os.environ["ARCHIVE"]} if "ARCHIVE" in os.environ else {}
with App(directory, address, cluster, network_latency_ms=100, **archive) as app:
    app.ready()
    print("ready", flush=True)
    sys.stdin.read()
