"""A plugin of pytest under Wine: each `LocalCluster` of the tests runs on Linux, in `host`."""

from __future__ import annotations

import socket
import sys
from types import ModuleType
from unittest.mock import Mock

import dqlite_node
from dqlite_node import pytest_plugin
from tests.windows.remote import Remote


def _replace(name: str, **content: object) -> None:
    sys.modules[name] = module = ModuleType(name)
    vars(module).update(content)


def _reserve_port(port: int = 0) -> socket.socket:
    reserved = socket.socket()
    reserved.bind(("127.0.0.1", port))
    return reserved


def _listener(backlog: int = 128) -> socket.socket:
    return socket.create_server(("127.0.0.1", 0), backlog=backlog)


dqlite_node.LocalCluster = Remote(0)
pytest_plugin._why_no_members = lambda: None
_replace("dqlite_node.local_cluster", LocalCluster=Remote(0), reserve_port=_reserve_port)
_replace("tests.support.fork_server", ForkServers=Mock)
_replace(
    "tests.support.ports",
    reserve_port=_reserve_port,
    listener=_listener,
    use_for_members=lambda: None,
)
