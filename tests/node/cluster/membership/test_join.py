"""What could make a second cluster, and must not."""

from __future__ import annotations

import shutil
import time
from contextlib import ExitStack, closing

import pytest

from dqlite_node import ClusterJoinError
from dqlite_node.cluster.membership.join import waiting_weight
from dqlite_node.process.stub_server import StubServer
from dqlite_node.settings import Settings
from tests.support.hosts import read, write
from tests.support.launchers import running_first, with_constants
from tests.support.raw import RawClient
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

#: A machine whose resolver does not know `localhost` until a file exists.
NO_NAMES = """
import os, socket
known = socket.getaddrinfo
def resolve(host, *arguments, **options):
    if host == "localhost" and not os.path.exists({flag!r}):
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
    return known(host, *arguments, **options)
socket.getaddrinfo = resolve
"""


def assert_waits(*apps, saying):
    """They have asked the others, and say why they neither found nor join a cluster."""
    for app in apps:
        wait_until(lambda app=app: saying in app.node.trouble, 60)
        with pytest.raises(ClusterJoinError):
            app.ready(0.3)


def test_members_that_each_list_themselves_first_form_one_cluster(hosts, eventually):
    """The first is set up and stopped again, and the second is set up meanwhile."""
    three = hosts(3)
    lists = [three.addresses[n:] + three.addresses[:n] for n in range(3)]
    first = three.make(0, lists[0])
    first.start()
    first.close()
    apps = [three.make(number, lists[number]) for number in (1, 0)]
    for app in apps:
        app.start()
    assert_waits(*apps, saying=f"the new cluster: {three.addresses[2]} (")
    three.make(2, lists[2]).start()
    for app in three.apps:
        app.ready(60)
    eventually(lambda: three.roles() == [0, 0, 0])


def test_members_with_different_lists_wait_and_report_why(hosts):
    three = hosts(3)
    apps = [three.make(0), three.make(1, three.addresses[1:]), three.make(2)]
    for app in apps:
        app.start()
    assert_waits(*apps, saying="another list of members")


def test_wiped_member_waits_while_dns_fails_and_then_rejoins(hosts, tmp_path, eventually):
    """The other two run all the time."""
    three = hosts(3)
    three.addresses[1:] = [each.replace("127.0.0.1", "localhost") for each in three.addresses[1:]]
    three.start()
    write(three.apps[1], "kept")
    before = three.apps[0].id
    three.apps[0].node.kill()
    shutil.rmtree(three.directories[0])
    flag = tmp_path / "names are known"
    first = three.make(0, launcher=running_first(NO_NAMES.format(flag=str(flag))))
    first.start()
    assert_waits(first, saying="waiting for the other members")
    flag.touch()
    first.ready(60)
    assert first.id != before
    assert read(first) == ["kept"]
    eventually(lambda: three.roles() == [0, 0, 0])


@pytest.mark.release
def test_second_cluster_at_a_voters_address_stays_separate_and_is_reported(
    hosts, managers, eventually
):
    """Both go on with their rows, and the health check of one names the other."""
    three = hosts(3)
    three.start()
    write(three.apps[0], "ours")
    three.apps[1].close(0)
    (manager,) = managers(1)
    manager.start(three.addresses[1], "--bootstrap")
    eventually(lambda: "has bootstrapped" in manager.log())
    with three.apps[0].client() as client:
        eventually(lambda: client.health().strangers == (three.addresses[1],))
        assert not client.health().is_healthy
    with RawClient(three.addresses[1], "library") as theirs:
        theirs.execute("CREATE TABLE book (title)")
        time.sleep(1)  # in which the leader tries to reach its voter
        write(three.apps[0], "more")
        assert theirs.query("SELECT count(*) FROM book") == [(0,)]
    assert read(three.apps[2]) == ["more", "ours"]


def test_member_waits_for_a_peer_that_has_the_bootstrap_option(hosts):
    """The others leave it to that member, which has not founded the cluster yet."""
    two = hosts(2)
    first, second = sorted(two.addresses)
    forced = Settings(second, second, "", None, 1, tuple(two.addresses), bootstrap=True)
    room = StubServer(waiting_weight(forced, [first]), failure_domain=0)
    room.bind(second)
    room.start()
    other = two.make(two.addresses.index(first))
    other.start()
    assert_waits(other, saying=f"waiting for {second} to bootstrap")
    room.stop()
    room.close()


@pytest.mark.parametrize("answering", [0, 2], ids=["itself", "the third"])
def test_member_does_not_bootstrap_while_an_address_leads_to_another_member(hosts, answering):
    """As with a name that still has an old IP address. The member at that name may have data."""
    three = hosts(3)
    listed = tuple(sorted(three.addresses))
    with ExitStack() as stack:
        for address, owner in ((listed[1], listed[answering]), (listed[2], listed[2])):
            settings = Settings(owner, owner, "", None, 1, listed)
            weight = waiting_weight(settings, settings.others)
            room = stack.enter_context(closing(StubServer(weight, failure_domain=0)))
            room.bind(address)
            room.start()
            stack.callback(room.stop)
        first = three.make(three.addresses.index(listed[0]))
        first.start()
        reason = f"{listed[1]} (that address leads to the member {listed[answering]})"
        assert_waits(first, saying=reason)


def test_member_given_addresses_of_two_clusters_joins_neither(hosts):
    three = hosts(3)
    for number in (0, 1):
        three.make(number, cluster=[]).start()
        three.apps[number].ready(60)
    undecided = three.make(
        2, launcher=with_constants({"cluster.membership.join.ANSWER_TIMEOUT": 60})
    )
    undecided.start()
    assert_waits(undecided, saying="belong to two clusters")
    assert three.roles(0) == [0, None, None]
    assert three.roles(1) == [None, 0, None]


def test_host_names_are_case_insensitive(hosts, eventually):
    """Some lists and addresses are typed in another case."""
    three = hosts(3)
    three.addresses[:] = [each.replace("127.0.0.1", "localhost") for each in three.addresses]
    typed = [each.replace("localhost", "LocalHost") for each in three.addresses]
    for number in range(3):
        three.make(number, typed if number else [typed[0], *three.addresses[1:]]).start()
    for app in three.apps:
        app.ready(60)
    eventually(lambda: three.roles() == [0, 0, 0])
    eventually(lambda: {each.address for each in three.apps[0].members} == set(three.addresses))


def test_join_error_says_that_the_own_address_is_not_in_the_list(hosts):
    two = hosts(2)
    named = [each.replace("127.0.0.1", "localhost") for each in two.addresses]
    app = two.make(0, named)
    app.start()
    wait_until(lambda: "waiting for" in app.node.trouble)
    with pytest.raises(ClusterJoinError) as caught:
        app.ready(0.1)
    assert f"{two.addresses[0]}, this member's address" in str(caught.value)
