"""Hosts a cluster until the input ends. It uses only the public API, so any checkout can run it.

Reads a line of JSON with the keywords of each `Node`, and prints one with their process ids.
"""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from dqlite_dbapi import Client, Role
from dqlite_node import Node


def main() -> None:
    """Start the members, with the first as the leader."""
    nodes = [Node(**keywords) for keywords in json.loads(input())]
    leader, *followers = nodes
    try:
        with ThreadPoolExecutor() as pool:
            list(pool.map(Node.start, nodes))
        with Client([leader.address], timeout=60, **leader.client_options) as client:
            # A new member waits for a heartbeat, which is rare here. Standbys wait together.
            for role in (Role.STANDBY, Role.VOTER):
                for node in followers:
                    client.add(node.id, node.address, role)

        print(json.dumps([node.pid for node in nodes]), flush=True)
        with suppress(EOFError):
            input()
    finally:
        for node in nodes:
            if node.is_running:
                node.kill()  # it may be frozen, and the data is not kept


if __name__ == "__main__":
    main()
