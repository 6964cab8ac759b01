"""Members start in random order, each with its own order of the list, and one is killed meanwhile.

There is one cluster each time.
"""

from __future__ import annotations

import os
import random
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from dqlite_node import Client, Node
from dqlite_node.local_cluster import reserve_port
from tests.faults.matrix.history import figures

SIDE_BY_SIDE = 4
LONGEST_DELAY = 3.0


@pytest.mark.timeout(3600)
@pytest.mark.parametrize(("trials", "has_tls"), [(100, False), (30, True)])
def test_members_form_one_cluster_in_any_start_order(
    tmp_path, capsys, certificates, trials, has_tls
):
    tls = certificates.member() if has_tls else None
    with ThreadPoolExecutor(SIDE_BY_SIDE) as pool:
        starts = [pool.submit(one_start, tmp_path / str(each), tls) for each in range(trials)]
        seconds = [start.result() for start in starts]
    with capsys.disabled():
        print(f"\nready after {figures(seconds)}")


def one_start(folder, tls):
    """Seconds from the last start to all three members being voters of one cluster."""
    with ExitStack() as stack:
        ports = [stack.enter_context(reserve_port()).getsockname()[1] for _ in range(3)]
        addresses = [f"127.0.0.1:{port}" for port in ports]
        nodes = [
            Node(each, folder / str(number), cluster=random.sample(addresses, 3), tls=tls)
            for number, each in enumerate(addresses)
        ]
        for node in nodes:
            stack.callback(node.close, handover=False)
        threads = [threading.Thread(target=late_start, args=(node,)) for node in nodes]
        threads.append(threading.Thread(target=late_kill, args=(random.choice(nodes),)))
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        started = time.monotonic()
        for node in nodes:
            node.wait_ready(60)
        ready = time.monotonic() - started
        check(nodes, {} if tls is None else tls.client_options)
        return ready


def late_start(node):
    time.sleep(random.uniform(0, LONGEST_DELAY))
    node.start()


def late_kill(node):
    """Kill the member at any moment after its start; it is started again by itself."""
    while (pid := node.pid) is None:
        time.sleep(0.01)
    time.sleep(random.uniform(0, LONGEST_DELAY))
    os.kill(pid, signal.SIGKILL)
    while node.pid == pid:
        time.sleep(0.01)


def check(nodes, options):
    """Every member follows the same leader and lists the same voters."""
    listed = {(node.id, node.address, 0) for node in nodes}
    leaders = set()
    for node in nodes:
        with Client(node.address, **options) as client:
            leaders.add(client.leader())
            assert {member[:3] for member in client.cluster()} == listed
    assert len(leaders) == 1
