"""Two deployments whose members have the same addresses, and clients behind forwarded ports.

Members run on loopback. For this process alone, `network.routes` decides where each address leads.
"""

from __future__ import annotations

import sqlite3
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest

import dqlite_dbapi
from dqlite_dbapi import Client, NoLeader, OperationalError, parse_options
from dqlite_dbapi.network import dialing, dns_cache
from dqlite_dbapi.protocol.leader import search
from dqlite_dbapi.snapshot import dump
from dqlite_dbapi.wire.responses import ListedMember
from dqlite_node import LocalCluster
from dqlite_node.restore.restore import open_histories
from tests.support.hosts import Hosts
from tests.support.logins import NEW
from tests.support.ports import reserve_port

pytestmark = pytest.mark.slow

LOGIN = {"secret": NEW, "timeout": 60, "connect_timeout": 60}


def label(addresses, name):
    with closing(dqlite_dbapi.connect(addresses, **LOGIN)) as db:
        db.executescript(f"CREATE TABLE site AS SELECT '{name}' AS name, zeroblob(1500000)")


def site(db):
    return db.execute("SELECT name FROM site").fetchone()[0]


@pytest.fixture(scope="module")
def production():
    with LocalCluster(3, secret=NEW, network_latency_ms=100) as cluster:
        label(cluster.addresses, "production")
        yield cluster


@pytest.fixture(scope="module")
def staging(tmp_path_factory):
    with ExitStack() as stack:
        hosts = Hosts(1, tmp_path_factory.mktemp("staging"), stack, secret=NEW)
        hosts.start()
        label(hosts.addresses, "staging")
        yield hosts.addresses[0]


@pytest.fixture
def network(production, monkeypatch):
    """`ports` lead to production's members, whose `own` addresses lead nowhere; the leader last."""
    own = sorted(production.addresses, key=production.wait_leader(60).__eq__)
    with ExitStack() as stack:
        held = [stack.enter_context(reserve_port()) for _ in range(4)]
        nowhere, *ports = ("{}:{}".format(*each.getsockname()) for each in held)
        routes = dict.fromkeys(own, nowhere) | dict(zip(ports, own, strict=True))
        monkeypatch.setattr(dialing, "literal", lambda at: dns_cache.literal(routes.get(at, at)))
        yield SimpleNamespace(own=own, ports=ports, routes=routes, nowhere=nowhere)


@pytest.fixture
def crossed(network, staging):
    """The same, but production's own addresses lead to staging."""
    network.routes |= dict.fromkeys(network.own, staging)
    return network


@pytest.fixture(params=["network", "crossed"])
def outside(request):
    return request.getfixturevalue(request.param)


def test_a_redirect_into_another_cluster_is_refused(crossed, driver_connect):
    with pytest.raises(NoLeader, match="it belongs to another cluster") as caught:
        driver_connect(crossed.ports[0], secret=NEW, connect_timeout=3)
    assert "an address for each member" in caught.value.hint


def test_port_forward_to_only_a_follower_fails_with_a_hint(network):
    with (
        Client(network.ports[0], secret=NEW, timeout=2) as client,
        pytest.raises(NoLeader) as caught,
    ):
        client.leader()
    assert "an address for each member" in caught.value.hint


@pytest.mark.parametrize("consistency", ["leader", "stale"])
def test_forwarded_ports_reach_the_right_cluster_despite_address_clashes(
    crossed, driver_connect, consistency
):
    with closing(driver_connect(crossed.ports, consistency=consistency, **LOGIN)) as db:
        assert site(db) == "production"


def test_a_client_that_has_lost_its_cluster_takes_no_other(crossed, driver_connect, monkeypatch):
    monkeypatch.setattr(search, "ANSWER_GRACE", 0)
    driver_connect(crossed.ports, **LOGIN).close()
    crossed.routes |= dict.fromkeys(crossed.ports, crossed.nowhere)
    with pytest.raises(NoLeader):
        driver_connect(crossed.ports, secret=NEW, connect_timeout=1)
    with Client(crossed.ports, **LOGIN) as client:
        assert client.health(30).leader is None


def test_cached_leader_address_is_checked_for_its_cluster_identity(network, staging, monkeypatch):
    monkeypatch.setattr("dqlite_dbapi.nodestore._MEMBER_LIST_TTL", 3600)
    del network.routes[network.own[-1]]
    dqlite_dbapi.connect(network.ports[0], **LOGIN).close()
    network.routes[network.own[-1]] = staging
    with pytest.raises(NoLeader):
        dqlite_dbapi.connect(network.ports[0], secret=NEW, connect_timeout=1)


def test_a_new_cluster_at_the_urls_address_is_found(network, staging, driver_connect):
    """As after a restore. The URL has only a follower, which names a leader that is new as well."""
    port = network.ports[0]
    network.routes.clear()
    for address, name in (staging, "staging"), (network.own[0], "production"):
        network.routes[port] = address
        with closing(driver_connect(port, **LOGIN)) as db:
            assert site(db) == name
        network.routes[staging] = network.nowhere


def test_health_flags_addresses_answered_by_another_cluster(crossed):
    with Client(crossed.ports, **LOGIN) as client:
        health = client.health(30)
    assert {each.address for each in health.members} == {*health.strangers} == {*crossed.own}
    assert health.is_out_of_reach


def test_administration_works_through_forwarded_ports(outside, database, caplog):
    with Client(outside.ports, **LOGIN) as client:
        members = client.cluster()
        assert client.leader() == outside.own[-1]
        assert [client.inspect(each.address).id for each in members] == [1, 2, 3]
        client.add_user(database)
        assert "may not have received" not in caplog.text
        assert {*client.verify().compared} == {*outside.own}
        (leader,) = (each for each in members if each.is_leader)
        client.transfer(leader.id)
        assert client.leader() == leader.address
        client.transfer(leader.id % 3 + 1)
        assert client.leader() == members[leader.id % 3].address


def test_a_client_asks_the_members_of_a_rebuilt_cluster(network):
    network.routes |= {each: each for each in network.own}
    with Client(network.ports[0], **LOGIN) as client:
        client._store.expect([ListedMember(99, each, 0) for each in network.own])
        assert {client.inspect(each).id for each in network.own} == {1, 2, 3}


@pytest.mark.parametrize("first_call", [Client.leader, Client.health])
def test_admin_call_refuses_an_address_answered_by_another_cluster(crossed, first_call):
    with Client(crossed.ports[-1], **LOGIN) as client:
        first_call(client)
        with pytest.raises(OperationalError, match="another cluster"):
            client.weight(crossed.own[0], 1)


def test_backup_works_through_a_port_forward_to_the_leader(outside, tmp_path, caplog):
    options = parse_options(outside.ports[-1], **LOGIN)
    assert dump(options, tmp_path / "copy.db").is_leader
    assert "no leader" not in caplog.text
    with closing(sqlite3.connect(tmp_path / "copy.db")) as db:
        assert site(db) == "production"
    with open_histories(options) as (leader, *followers):
        assert leader.check()
        for each in followers:
            with pytest.raises(dqlite_dbapi.Error):
                each.check()


def test_dump_refuses_an_address_answered_by_another_cluster(crossed, tmp_path):
    options, path = parse_options(crossed.ports[0], **LOGIN), tmp_path / "copy.db"
    with pytest.raises(OperationalError, match="another cluster"):
        dump(options, path, address=crossed.own[1])
    dump(options, path, address=crossed.own[0])
    with closing(sqlite3.connect(path)) as db:
        assert site(db) == "production"
