"""The cluster clients, sync and asyncio, against real members."""

from __future__ import annotations

import sqlite3
import struct
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

import dqlite_dbapi
from dqlite_dbapi import InterfaceError, NoLeader, NotSupportedError, OperationalError, Role
from dqlite_dbapi.aio.cluster import AsyncClient
from dqlite_dbapi.protocol import membership
from dqlite_dbapi.wire.constants import Request
from dqlite_node import LocalCluster, Node
from dqlite_node.local_cluster import reserve_port
from tests.support.fakeserver import FakeServer
from tests.support.flows import failure, message, server, text
from tests.support.leaders import PATIENT, change_leader, no_handover_wait
from tests.support.raw import RawClient
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

ENDLESS = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT max(i) FROM n"


@pytest.fixture(params=["sync", "aio"])
def new_client(request):
    """`Client`, and `AsyncClient` behind a blocking facade; all are closed at the end."""
    with ExitStack() as stack:

        def make(*args, **options):
            if request.param == "sync":
                client = dqlite_dbapi.Client(*args, **options)
            else:
                loop = request.getfixturevalue("loop_thread")
                client = loop.call(AsyncClient, *args, **options)
            stack.callback(client.close)
            return client

        yield make


@pytest.fixture
def client(new_client, cluster):
    return new_client(cluster.addresses)


def test_client_lists_the_members_and_the_leader(cluster, client):
    members = client.cluster()
    assert sorted(member.address for member in members) == sorted(cluster.addresses)
    assert {(member.role, member.role_name) for member in members} == {(Role.VOTER, "voter")}
    assert [member.address for member in members if member.is_leader] == [client.leader()]


def test_leader_is_found_through_any_member(cluster, client, new_client):
    for address in cluster.addresses:
        assert new_client(address).leader() == client.leader()


def test_leader_is_found_through_a_standby(victims, new_client):
    client = new_client(victims.addresses)
    standby = next(member for member in client.cluster() if not member.is_leader)
    client.assign(standby.id, Role.STANDBY)
    victims.restart(victims.addresses.index(standby.address))  # it knew the leader as a voter
    assert new_client(standby.address).leader() == client.leader()
    assert new_client(["127.0.0.1:1", standby.address]).leader() == client.leader()


def test_client_accepts_and_validates_the_options_of_connect(cluster, new_client):
    client = new_client(f"dqlite://{cluster.addresses[0]}/shop", keepalive=3.0)
    assert (client.options.database, client.options.keepalive) == ("shop", 3.0)
    with pytest.raises(InterfaceError):
        new_client(cluster.addresses, no_such_option=1)
    with pytest.raises(InterfaceError):
        new_client(cluster.addresses, tls_ca="/no/such/file")


def test_transfer_changes_the_leader(client):
    target = next(member for member in client.cluster() if not member.is_leader)
    for _ in range(2):
        client.transfer(target.id)
        assert client.leader() == target.address
    client.transfer()
    assert client.leader() != target.address


def test_transfer_to_a_non_voter_is_refused(victims, new_client):
    with new_client(victims.addresses) as client:
        target = next(member for member in client.cluster() if not member.is_leader)
        client.assign(target.id, Role.STANDBY)
        with pytest.raises(OperationalError, match=f"{target.address} is not a voter"):
            client.transfer(target.id)
        client.assign(target.id, Role.VOTER)
        client.transfer(target.id)
        assert client.leader() == target.address


def test_transfer_fails_without_another_voter(single, new_client):
    with pytest.raises(OperationalError, match="no other voter"):
        new_client(single.addresses).transfer()


def test_transfer_to_a_briefly_frozen_member_succeeds(victims, new_client):
    target = (victims.leader_index() + 1) % 3
    victims.pause(target)
    threading.Timer(1.0, victims.resume, [target]).start()  # a transfer may take 0.9 s
    new_client(victims.addresses).transfer(victims.members[target].id)
    assert victims.leader_index() == target


def test_transfer_is_retried_when_another_voter_wins_the_election(victims, new_client, monkeypatch):
    first = victims.leader_index()
    old, wanted, rival = (victims.members[(first + each) % 3] for each in range(3))
    transfer = membership.transfer

    def astray(session, _member_id):
        return transfer(session, (wanted if session.address == rival.address else rival).id)

    monkeypatch.setattr(membership, "transfer", astray)
    client = new_client(victims.addresses)
    client.transfer(wanted.id)
    assert client.leader() == wanted.address
    with pytest.raises(OperationalError, match="3 times, but another member is the leader"):
        client.transfer(old.id)


@pytest.mark.parametrize("is_named", [True, False])
def test_transfer_succeeds_while_the_leader_runs_an_endless_query(victims, new_client, is_named):
    client = new_client(victims.addresses)
    leader = victims.leader_index()
    target = victims.members[(leader + 1) % 3].id if is_named else 0
    reader = RawClient(victims.addresses[leader], "app")
    with closing(reader), no_handover_wait():
        reader.send(Request.QUERY_SQL, 0, ENDLESS, ())
        wait_until(lambda: client.inspect().statements)
        client.transfer(target)
        assert client.leader() != victims.addresses[leader]


def test_adding_a_member_again_does_nothing(client):
    member = client.cluster()[2]
    client.add(member.id, member.address)
    assert member.address in [each.address for each in client.cluster()]


@pytest.mark.parametrize("number", range(2))
def test_a_removed_member_that_was_just_started_is_added(victims, new_client, number):
    """It joins by itself meanwhile, under a new id if it had the first one."""
    address = victims.addresses[number]
    client = new_client([each for each in victims.addresses if each != address])
    victims.kill(number)
    client.remove(next(each.id for each in client.cluster() if each.address == address))
    victims.members[number].start()
    client.add(victims.members[number].id, address)
    assert address in [each.address for each in client.cluster() if each.role == Role.VOTER]


def test_an_id_or_address_of_another_member_is_refused(client):
    first, second, _ = client.cluster()
    for member_id, address in ((first.id, second.address), (99, second.address)):
        with pytest.raises(OperationalError):
            client.add(member_id, address)


def test_operations_on_an_unknown_member_fail(client):
    for call in (client.remove, client.transfer, lambda member: client.assign(member, Role.SPARE)):
        with pytest.raises(OperationalError):
            call(12345)


def test_an_unreachable_member_is_not_added(client):
    with pytest.raises(OperationalError):
        client.add(77, "127.0.0.1:1")
    assert len(client.cluster()) == 3


def test_add_refuses_a_wrong_id_or_a_member_of_another_cluster(client, tmp_path):
    with reserve_port() as one, reserve_port() as two:
        first, second = (f"127.0.0.1:{each.getsockname()[1]}" for each in (one, two))
        waiting = Node(first, tmp_path / "waiting", 9)
        foreign = Node(second, tmp_path / "foreign", cluster=[second])  # a cluster of its own
        with waiting, foreign:
            foreign.wait_ready()
            for member_id, address in ((8, first), (77, second), (foreign.id, second)):
                with pytest.raises(OperationalError):
                    client.add(member_id, address, Role.SPARE)
    assert len(client.cluster()) == 3


def test_client_reports_database_sizes_and_log_progress(cluster, client, database):
    with closing(dqlite_dbapi.connect(cluster.addresses, database)) as connection:
        connection.execute("CREATE TABLE t (a)")
        connection.commit()
        found = client.inspect()
        assert client.databases()[database] == 8192
        # It is unknown in a new cluster, and after a stall.
        wait_until(lambda: (age := client.inspect().age) is not None and age < 5)
        connection.execute("INSERT INTO t VALUES (1)")
        connection.commit()
    assert client.inspect().entries > found.entries
    assert client.inspect(cluster.addresses[1]).entries > 0


def test_new_leader_lists_what_its_predecessor_has_acknowledged(new_client, interposer):
    """It applies the last commit only once an entry of its own is stored, which takes long here."""
    with LocalCluster(3, launcher=interposer.launcher, **PATIENT) as cluster:
        client = new_client(cluster.addresses, timeout=60)
        with interposer("slow log", 100):
            for name in ("first", "second"):
                with closing(dqlite_dbapi.connect(cluster.addresses, name)) as connection:
                    connection.execute("CREATE TABLE t (a)")
                    connection.commit()
                change_leader(cluster.addresses)
                assert client.databases() == {name: 8192}

                client.drop_database(name)
                change_leader(cluster.addresses)
                assert client.databases() == {}


def test_sizes_of_many_databases_are_listed(cluster, client, database):
    """Their sizes are asked for in parts, since a member does nothing else meanwhile."""
    names = {f"{database}_{number}" for number in range(120)}
    for name in names:
        with closing(dqlite_dbapi.connect(cluster.addresses, name, autocommit=True)) as connection:
            connection.execute("CREATE TABLE t (a)")
    sizes = client.databases()
    assert {sizes[name] for name in names} == {8192}


def test_running_statements_can_be_ended(cluster, client, database):
    endless = "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c) SELECT max(n) FROM c"

    def running():
        return [each for each in client.inspect().statements if each.sql == endless]

    with (
        ThreadPoolExecutor() as pool,
        closing(dqlite_dbapi.connect(cluster.addresses, database)) as connection,
    ):
        pending = pool.submit(connection.execute, endless)
        wait_until(lambda: any(each.seconds > 0.1 for each in running()))
        (statement,) = running()
        client.cancel(statement.session)
        with pytest.raises(dqlite_dbapi.Interrupted):
            pending.result(30)
        assert running() == []


def test_describe_returns_the_weight_that_was_set(cluster, client):
    client.weight(cluster.addresses[1], 7)
    assert client.describe(cluster.addresses[1]).weight == 7
    client.weight(cluster.addresses[1], 0)


def test_last_voter_cannot_be_removed_or_demoted(single, new_client):
    client = new_client(single.addresses)
    member = client.cluster()[0]
    for refused in (lambda: client.remove(member.id), lambda: client.assign(member.id, Role.SPARE)):
        with pytest.raises(NotSupportedError):
            refused()
    assert client.leader() == member.address


def test_dump_opens_in_sqlite(cluster, client, database, tmp_path):
    with dqlite_dbapi.connect(cluster.addresses, database) as connection:
        connection.execute("CREATE TABLE t (a)")
        connection.execute("INSERT INTO t VALUES ('dumped')")
    connection.close()
    for suffix, (_, content) in zip(("", "-wal"), client.dump(database), strict=True):
        if content:
            (tmp_path / f"copy.db{suffix}").write_bytes(content)
    copy = sqlite3.connect(tmp_path / "copy.db")
    assert copy.execute("SELECT a FROM t").fetchall() == [("dumped",)]
    copy.close()


def test_dump_of_an_unknown_database_fails(client, database):
    with pytest.raises(OperationalError) as caught:
        client.dump(database)
    assert caught.value.code == 1002


def test_roles_change_and_a_leader_hands_over_before_it_is_removed(new_client):
    with LocalCluster(2, network_latency_ms=60) as cluster:
        client = new_client(cluster.addresses)
        leader = next(member for member in client.cluster() if member.is_leader)
        client.assign(2, Role.SPARE)
        assert {m.id: m.role for m in client.cluster()} == {1: Role.VOTER, 2: Role.SPARE}
        client.assign(2, Role.VOTER)
        client.remove(leader.id)
        assert [member.id for member in client.cluster()] == [2]


def test_a_leader_hands_over_before_it_is_demoted(victims, new_client):
    client = new_client(victims.addresses)
    leader = next(member for member in client.cluster() if member.is_leader)
    client.assign(leader.id, Role.SPARE)
    found = {member.id: member for member in client.cluster()}
    assert (found[leader.id].role, found[leader.id].is_leader) == (Role.SPARE, False)


def test_an_unreachable_member_is_not_promoted_and_blocks_no_other_change(victims, new_client):
    client = new_client(victims.addresses)
    second, third = (member for member in client.cluster() if not member.is_leader)
    client.assign(third.id, Role.SPARE)
    victims.kill(victims.addresses.index(third.address))
    started = time.monotonic()
    with pytest.raises(OperationalError):
        client.assign(third.id, Role.VOTER)
    client.assign(second.id, Role.SPARE)
    client.remove(third.id)
    assert time.monotonic() - started < 25  # libdqlite would wait for it for 50 s


def test_no_leader_error_names_the_unreachable_address(new_client):
    client = new_client("127.0.0.1:1", timeout=0.3)
    with pytest.raises(NoLeader) as caught:
        client.leader()
    assert "127.0.0.1:1" in str(caught.value)


def test_closed_client_refuses_calls(client):
    client.close()
    assert client.closed
    for call in (client.leader, client.health, client.watch):
        with pytest.raises(InterfaceError):
            call()


def test_a_fresh_member_knows_no_leader(tmp_path, new_client):
    port_owner = LocalCluster(1, directory=tmp_path / "x")
    node = Node(port_owner.addresses[0], tmp_path / "fresh", 4242)
    with node, pytest.raises(NoLeader):
        new_client(node.address, timeout=0.3).leader()
    port_owner.close()


# -- health


def test_health_reports_all_details_of_a_healthy_cluster(cluster, client, database):
    wait_until(lambda: not client.health(5.0).warnings)  # an earlier test may have hurt a member
    health = client.health(5.0, database=database)
    assert (health.is_healthy, health.lacks_database, health.confirmed) == (False, True, True)
    assert database not in client.databases()
    with closing(dqlite_dbapi.connect(cluster.addresses, database, autocommit=True)) as connection:
        connection.execute("CREATE TABLE t (a)")

    health = client.health(5.0, database=database)
    assert health.is_healthy
    assert health.confirmed
    assert client.health(5.0).confirmed is None
    assert health.has_quorum
    assert health.warnings == ()
    assert (health.voters, health.quorum, health.voters_reachable) == (3, 2, 3)
    assert health.leader == client.leader()
    assert sorted(member.address for member in health.members) == sorted(cluster.addresses)
    for member in health.members:
        assert member.role_name == "voter"
        assert (member.weight, member.failure_domain, member.error) == (0, 0, None)
        assert (member.follows, member.knows_voters) == (health.leader, 3)
        assert 0 < member.round_trip < 5000


def test_one_address_is_enough_for_health(cluster, new_client):
    health = new_client(cluster.addresses[1]).health(5.0)
    assert [member.reachable for member in health.members] == [True] * 3


def test_two_voters_are_warned_about(victims, new_client):
    client = new_client(victims.addresses)
    client.assign(next(each.id for each in client.cluster() if not each.is_leader), Role.SPARE)
    wait_until(lambda: len(client.health(5.0).warnings) == 1)
    health = client.health(5.0)
    assert health.has_quorum
    assert (health.voters, health.quorum) == (2, 2)


def test_health_warns_of_an_expiring_certificate(new_client, certificates):
    with LocalCluster(1, tls=certificates.member("ending")) as cluster:
        health = new_client(cluster.addresses, **certificates.options()).health(5.0)
    assert health.is_healthy
    assert 6.9 < health.members[0].certificate_days < 7.1
    assert [warning for warning in health.warnings if "expires in 7 days" in warning]


@pytest.mark.release
def test_health_reports_frozen_and_dead_members_without_hanging(victims, new_client):
    client = new_client(victims.addresses)
    leader = victims.leader_index()
    frozen, dead = (index for index in range(3) if index != leader)
    victims.pause(frozen)
    started = time.monotonic()
    health = client.health()
    assert time.monotonic() - started < 9  # and not the client's time limit
    assert health.leader == victims.addresses[leader]
    assert [member.reachable for member in health.members].count(False) == 1
    assert health.has_quorum
    assert not health.is_healthy
    assert len(health.warnings) == 2
    victims.kill(dead)
    health = client.health()
    assert not health.has_quorum
    assert health.voters_reachable == 1
    victims.resume(frozen)


def test_health_reports_no_quorum_when_no_member_answers(new_client):
    health = new_client(["127.0.0.1:1", "127.0.0.1:2"]).health()
    assert health.leader is None
    assert not health.has_quorum
    assert {member.role_name for member in health.members} == {"unknown"}
    assert all(member.error for member in health.members)


def test_health_warns_only_that_a_new_member_is_waiting_to_join(new_client, tmp_path):
    with reserve_port() as port:
        address = f"127.0.0.1:{port.getsockname()[1]}"
        with Node(address, tmp_path / "waiting", cluster=[address, "127.0.0.1:1"]):
            health = new_client(address).health()
    assert not health.is_known
    # Once it has asked the others, it also says for whom it waits.
    advice = [each for each in health.warnings if f"{address} reports: waiting for" not in each]
    assert advice == [f"{address} is not available: it is waiting to join its cluster"]


def _peer(leads_with, members):
    """A member that is asked for the state, and whose database cannot be read."""

    def script(connection):
        own = "{}:{}".format(*connection.getsockname())
        listing = struct.pack("<Q", len(members(own)))
        for number, address in enumerate(members(own), start=1):
            listing += struct.pack("<Q", number) + text(address) + bytes(8)
        opens = b"zeroblob" in connection.recv(65536)
        members_listed = message(3, listing)
        opened = message(4, bytes(8)) + failure(10506, "leadership lost")
        refused = failure(1005, "schema") + members_listed + opened
        connection.sendall(refused if opens else server(leads_with(own)) + members_listed)
        if connection.recv(65536):
            connection.sendall(message(10, bytes(16)))
            connection.recv(65536)

    return FakeServer(script)


def test_cluster_is_unhealthy_if_the_leader_cannot_confirm_a_read(new_client):
    """As after a disk was full: the member leads, but no write is confirmed."""
    with _peer(lambda own: own, lambda own: [own]) as peer:
        client = new_client(peer.address)
        assert client.health(5.0).is_healthy
        health = client.health(5.0, database="main")
        assert health.has_quorum
        assert not health.is_healthy
        assert health.confirmed is False
        assert len(health.warnings) == 1


@pytest.mark.parametrize("answers", [[""], ["", "", "leader"]], ids=["never", "soon"])
def test_voter_is_available_only_if_it_follows_the_leader(new_client, answers):
    """It may hear of a new leader a moment later than the client."""
    said = iter(answers)
    with (
        _peer(lambda own: own, lambda own: [own, second.address]) as first,
        _peer(
            lambda own: first.address if next(said, answers[-1]) else "",
            lambda own: [first.address, own],
        ) as second,
    ):
        health = new_client([first.address, second.address]).health(5.0)
        follows = bool(answers[-1])
        assert [member.takes_part for member in health.members] == [True, follows]
        assert (health.voters_reachable, health.has_quorum) == (1 + follows, follows)
        assert any(second.address in warning for warning in health.warnings) is not follows


# -- watch


def _until(changes, kind):
    for change in changes:
        if change.kind == kind:
            return change
    return pytest.fail(f"no {kind} was seen")


def test_watch_reports_leader_role_reachability_and_membership_changes(victims, new_client):
    client = new_client(victims.addresses)
    changes = client.watch(0.05, timeout=5.0)
    first = next(changes)
    assert (first.kind, first.address) == ("state", client.leader())
    assert first.health.is_healthy
    target = next(member for member in client.cluster() if not member.is_leader)
    client.transfer(target.id)
    moved = _until(changes, "leader_changed")
    assert moved.before
    while not moved.after:
        moved = _until(changes, "leader_changed")
    assert moved.address == target.address

    index = next(n for n, address in enumerate(victims.addresses) if address != target.address)
    other = victims.members[index]
    client.assign(other.id, Role.SPARE)
    role = _until(changes, "role_changed")
    assert (role.address, role.before, role.after) == (other.address, "voter", "spare")
    victims.kill(index)
    assert _until(changes, "unreachable").address == other.address
    victims.restart(index)
    assert _until(changes, "reachable").address == other.address
    client.remove(other.id)
    assert _until(changes, "member_removed").address == other.address
    client.add(other.id, other.address)
    added = _until(changes, "member_added")
    assert added.address == other.address


def test_watching_ends_with_the_client(client):
    changes = client.watch(0.01)
    assert next(changes).kind == "state"
    client.close()
    assert list(changes) == []


def test_watching_ends_when_it_is_closed(client):
    changes = client.watch(0.01)
    next(changes)
    changes.close()
    assert list(changes) == []


def test_verify_compares_all_copies(new_client, cluster):
    client = new_client(cluster.addresses)
    applied = client.inspect().entries
    found = client.verify()
    assert found.is_verified
    assert (found.compared, found.entry >= applied) == (tuple(sorted(cluster.addresses)), True)
