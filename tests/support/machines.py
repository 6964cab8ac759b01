"""Machines on which tests run a `Node`: an address and a data directory each."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path
from typing import Any

from dqlite_node import Client, Node, NodeInfo
from dqlite_node.local_cluster import reserve_port


class Machines:
    """`count` machines, numbered from 0; `stack` closes their nodes at the end."""

    def __init__(self, count: int, folder: Path, stack: ExitStack, **options: Any) -> None:
        """`options` are for every `Node`."""
        ports = [stack.enter_context(reserve_port()).getsockname()[1] for _ in range(count)]
        self.addresses = [f"127.0.0.1:{port}" for port in ports]
        self.folders = [folder / f"machine{number}" for number in range(count)]
        self.nodes: list[Node] = []
        self._options = options
        self._stack = stack

    def node(self, number: int, *arguments: Any, **options: Any) -> Node:
        """Make a node without starting it; without `arguments` it lists all addresses."""
        if not arguments:
            options = {"cluster": self.addresses, **options}
        address = self.addresses[number]
        folder = str(self.folders[number])
        node = Node(address, folder, *arguments, **{**self._options, **options})
        self._stack.callback(node.close, handover=False)
        self.nodes.append(node)
        return node

    def up(self, **options: Any) -> list[Node]:
        """Start a node on each machine, and wait until all have joined."""
        for number in range(len(self.addresses)):
            self.node(number, **options).start()
        for node in self.nodes:
            node.wait_ready(60)
        return self.nodes

    def members(self) -> list[NodeInfo]:
        """Return the members, as the leader knows them."""
        with Client(self.addresses) as client:
            return client.cluster()
