"""A new cluster serves only when it has its voters."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from dqlite_dbapi import Client, NoLeader, Role, connect
from dqlite_dbapi.protocol.profile import Profile
from dqlite_node import ClusterJoinError, Node
from dqlite_node.cluster.membership.join import waiting_weight
from dqlite_node.data.directory.file_names import FIRST_VOTERS_FILE
from dqlite_node.process.stub_server import StubServer
from dqlite_node.settings import Settings
from tests.support.hosts import read, write
from tests.support.launchers import with_constants
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

#: A founder that serves only when all have joined, however busy the machine is.
AWAITS_ALL = {"launcher": with_constants({"cluster.membership.bootstrap_wait.MAX_JOIN_WAIT": 600})}


@pytest.fixture
def start_nodes(addresses, tmp_path):
    """Start a `Node` at each address, all at once; each argument has the options of one."""
    nodes = []

    def start(*options):
        for number, (address, own) in enumerate(zip(sorted(addresses), options, strict=True)):
            nodes.append(Node(address, tmp_path / str(number), cluster=addresses, **own))
        with ThreadPoolExecutor() as pool:
            list(pool.map(Node.start, nodes))
        return nodes

    yield start
    for node in nodes:
        node.close(handover=False)


@pytest.fixture
def lacking_one(hosts, eventually):
    """Three hosts, of which the last has failed after the founding, before it could join."""
    three = hosts(3)
    three.addresses.sort()  # the first one founds
    address = three.addresses[2]
    settings = Settings(address, address, "unused", None, 2, cluster=tuple(three.addresses))
    with closing(StubServer(waiting_weight(settings, settings.others), 0, Profile)) as room:
        room.bind(address)
        room.start()
        for number in (0, 1):
            three.make(number).start()
        eventually(lambda: f"waiting for {address} to join" in three.apps[0].node.trouble)
        room.stop()
    return three


def assert_refuses(app):
    """Each attempt fails; on a busy machine one may end before the founder has given its reason."""

    def gives_reason():
        with pytest.raises(NoLeader) as caught:
            app.connect("library", connect_timeout=1)
        return "the cluster is new, and is waiting for its other members" in str(caught.value)

    wait_until(gives_reason)


def test_first_commit_survives_the_loss_of_the_bootstrap_member(start_nodes, addresses):
    nodes = start_nodes({}, {}, {})
    with closing(connect(addresses, "shop", connect_timeout=40, autocommit=True)) as db:
        db.execute("CREATE TABLE users AS SELECT 'Ada' AS name")
    nodes[0].kill()
    with closing(connect(addresses, "shop", connect_timeout=40)) as db:
        assert db.execute("SELECT name FROM users").fetchall() == [("Ada",)]


def test_list_transfer_and_remove_work_directly_after_the_start(start_nodes, addresses):
    nodes = start_nodes(*[{"network_latency_ms": 200}] * 3)
    with Client(addresses, timeout=40) as client:
        assert [each.role for each in client.cluster()] == [Role.VOTER] * 3
        client.transfer(nodes[1].id)
        client.remove(nodes[2].id)
        assert {each.id: each.is_leader for each in client.cluster()} == {
            nodes[0].id: False,
            nodes[1].id: True,
        }


def test_members_that_join_as_spares_are_not_awaited_as_voters(start_nodes, addresses):
    nodes = start_nodes(AWAITS_ALL, {"join_role": 2}, {"join_role": 2})
    nodes[0].wait_ready()
    with Client(addresses) as client:
        assert sorted(each.role for each in client.cluster()) == [0, 2, 2]


@pytest.mark.release
@pytest.mark.parametrize(("size", "voters"), [(2, 1), (3, 3), (4, 3)])
def test_a_ready_application_knows_all_members(hosts, size, voters):
    many = hosts(size)
    apps = many.start(adjust_interval=10, **AWAITS_ALL)
    assert [len(app.members) for app in apps] == [size] * size
    assert many.roles().count(Role.VOTER) == voters
    assert not any((directory / FIRST_VOTERS_FILE).exists() for directory in many.directories)


@pytest.mark.release
def test_new_cluster_waits_for_a_missing_member_and_names_it(lacking_one, eventually):
    founder, second, _ = lacking_one.apps
    assert_refuses(second)

    def names_the_machine(app):
        with pytest.raises(ClusterJoinError) as caught:
            app.ready(0.1)
        return f"waiting for {lacking_one.addresses[2]}" in str(caught.value)

    eventually(lambda: names_the_machine(founder) and names_the_machine(second))
    with founder.client() as client:
        assert not client.health(5).is_healthy
        assert len(client.cluster()) == 2
    lacking_one.start([2])
    write(second, "Emma")
    assert lacking_one.roles() == [0, 0, 0]


def test_restart_does_not_end_the_wait_for_a_missing_member(lacking_one):
    lacking_one.apps[0].close()
    founder = lacking_one.make(0, [])
    founder.start()
    assert_refuses(founder)
    assert lacking_one.leader() == 0


@pytest.mark.release
def test_bootstrap_option_permanently_ends_the_wait_for_a_missing_member(lacking_one):
    for options in ({"bootstrap": True}, {}):
        lacking_one.apps[0].close(0)
        (founder,) = lacking_one.start([0], **options)
        write(founder, "Emma")
    assert read(founder) == ["Emma", "Emma"]
