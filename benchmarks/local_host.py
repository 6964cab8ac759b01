"""Hosts a `LocalCluster` until the input ends, with the public API of any checkout.

Reads a line of JSON with its keywords. Prints one with the addresses, the leader's first, and the
process ids.
"""

from __future__ import annotations

import json
from contextlib import suppress

from dqlite_node import LocalCluster


def main() -> None:
    """Start the members, and stop them at the end of the input."""
    keywords = json.loads(input())
    with LocalCluster(keywords.pop("members"), **keywords) as cluster:
        leader = cluster.wait_leader()
        addresses = sorted(cluster.addresses, key=lambda address: address != leader)
        print(json.dumps([addresses, [member.pid for member in cluster.members]]), flush=True)
        with suppress(EOFError):
            input()


if __name__ == "__main__":
    main()
