"""Usage: member.py DIRECTORY ADDRESS CLUSTER... Runs a member until its input is closed."""

import sys

from dqlite_node import App

directory, address, *cluster = sys.argv[1:]
with App(directory, address, cluster, network_latency_ms=100) as app:
    app.ready()
    print("ready", flush=True)
    sys.stdin.read()
