"""Fixtures for tests that need members of their own."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from dqlite_node import Node
from dqlite_node.local_cluster import reserve_port
from tests.support.hosts import Hosts
from tests.support.machines import Machines
from tests.support.manager import Manager
from tests.support.waiting import wait_until


@pytest.fixture
def port():
    """A loopback port that is reserved for this test."""
    with reserve_port() as reservation:
        yield reservation.getsockname()[1]


@pytest.fixture
def make_node(port, tmp_path):
    """Make nodes, by default a cluster of one on the test's port; closes them after the test."""
    nodes = []

    def make(address=f"127.0.0.1:{port}", data_dir=tmp_path / "member", node_id=1, **options):
        nodes.append(Node(address, data_dir, node_id, **options))
        return nodes[-1]

    yield make
    for node in nodes:
        node.close()


@pytest.fixture
def eventually():
    """Wait until a condition holds; fail after some seconds."""
    return lambda condition, seconds=30.0: wait_until(condition, seconds)


@pytest.fixture
def hosts(tmp_path):
    """Make hosts for applications, which are closed after the test."""
    with ExitStack() as stack:
        yield lambda n, **options: Hosts(n, tmp_path, stack, **options)


@pytest.fixture
def machines(tmp_path):
    """Make machines for nodes, which are closed after the test."""
    with ExitStack() as stack:
        yield lambda count, **options: Machines(count, tmp_path, stack, **options)


@pytest.fixture
def managers(tmp_path):
    """Make service managers, whose services are ended after the test."""
    made = []

    def make(n):
        made.extend(Manager(tmp_path, number) for number in range(n))
        return made

    yield make
    for manager in made:
        manager.close()
