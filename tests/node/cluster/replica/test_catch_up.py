"""A member that was started has to catch up before others may stop."""

from __future__ import annotations

import shutil
from contextlib import closing, suppress
from pathlib import Path

import pytest

from dqlite_dbapi import Client, NoLeader, Role, connect
from dqlite_node import LocalCluster, NodeNotRunningError
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.cluster.replica import catch_up
from dqlite_node.data.directory.contents import quarantine
from dqlite_node.data.directory.file_names import TOKENS_FILE
from dqlite_node.settings import Settings
from tests.support.hosts import read, write
from tests.support.killed import killed_at
from tests.support.launchers import running_first, with_constants
from tests.support.leaders import wait_until_level
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

ROWS = 150
WITHOUT_TOKENS = """
from dqlite_node.cluster.replica.catch_up import CatchUp
CatchUp.renew_token = lambda *_: None
"""


def tokens(directory):
    with suppress(FileNotFoundError):
        return (directory / TOKENS_FILE).read_text().splitlines()
    return []


def wait_for_token(directory, copy):
    """Wait until the cluster has a token of a member that an older copy of its directory lacks."""
    wait_until(lambda: len(found := tokens(directory)) == 1 and found[0] not in tokens(copy), 60)


def test_restarted_member_has_all_rows_after_wait_caught_up(database):
    with LocalCluster(3) as cluster:
        back = cluster.members[(cluster.leader_index() + 1) % 3]
        with closing(connect(cluster.addresses, database, autocommit=True)) as connection:
            connection.execute("CREATE TABLE t (a)")
            back.stop()
            for _ in range(ROWS):
                connection.execute("INSERT INTO t VALUES (randomblob(20000))")
            back.start()
            back.wait_caught_up()
            back.open_db(database)
            rows = back.query("SELECT count(*) AS present FROM t", consistency="stale")
            assert rows == [{"present": ROWS}]


def test_wait_caught_up_raises_without_a_leader(eventually):
    with LocalCluster(3) as cluster, Client(cluster.addresses[0]) as client:
        for member in cluster.members[1:]:
            cluster.kill(member.id - 1)
            with pytest.raises(NodeNotRunningError):
                member.wait_caught_up()
        # A leader takes itself for one until it has missed answers for a while.
        eventually(lambda: not client.profile(cluster.addresses[0]).leader)
        with pytest.raises(NoLeader):
            cluster.members[0].wait_caught_up(1.0)


def test_an_older_copy_of_the_directory_joins_as_a_new_member(hosts, eventually):
    """Somebody puts a machine back to last night's copy of its disk while the others run on."""
    three = hosts(3)
    three.start()
    write(three.apps[0], "old")
    one = three.directories[1]
    eventually(lambda: tokens(one))  # the member refuses such a file unless it has made it
    three.apps[1].close()
    shutil.copytree(one, one.with_name("last night"))
    with (one / TOKENS_FILE).open("a") as file:
        file.write("- 50-token\n")  # it has run for days
    three.start([1])
    write(three.apps[0], "new")
    wait_for_token(one, one.with_name("last night"))
    assert int(tokens(one)[0].split("-")[1]) > 50
    before = three.apps[1].id
    three.apps[1].node.kill()
    shutil.rmtree(one)
    one.with_name("last night").rename(one)
    read(three.apps[0])  # the others have a leader, whom it can ask
    three.start([1])
    assert three.apps[1].id != before
    eventually(lambda: three.roles() == [0, 0, 0])
    assert read(three.apps[1]) == ["new", "old"]
    with three.apps[0].client() as client:
        eventually(lambda: client.health().is_healthy)
    leader = three.leader()
    three.apps[leader].node.kill()
    assert read(three.apps[(leader + 1) % 3]) == ["new", "old"]  # the new member votes


def test_rolled_back_member_cannot_cause_the_loss_of_acknowledged_rows(hosts, eventually):
    """A member with the rows is still down, and the other one that is up lacks them, too."""
    three = hosts(3)
    three.start()
    one = three.directories[1]
    write(three.apps[0], "old")
    eventually(lambda: tokens(one))
    three.apps[1].close()
    shutil.copytree(one, one.with_name("last week"))
    three.start([1])
    eventually(lambda: three.roles() == [0, 0, 0])
    wait_for_token(one, one.with_name("last week"))
    wait_until_level(three.addresses)
    three.apps[2].node.stop()
    write(three.apps[0], "new")
    for app in three.apps[:2]:
        app.node.kill()
    shutil.rmtree(one)
    one.with_name("last week").rename(one)
    for number in (1, 2):
        three.make(number).start()
    eventually(lambda: "older copy" in three.apps[1].node.trouble)
    three.start([0])
    eventually(lambda: three.roles() == [0, 0, 0])
    assert read(three.apps[1]) == ["new", "old"]


@pytest.mark.release
def test_cluster_starts_when_all_members_are_rolled_back(hosts):
    """They were made one after the other, so each knows that the one before is older."""
    three = hosts(3)
    three.start()
    write(three.apps[0], "old")
    for number, directory in enumerate(three.directories):
        wait_until(lambda directory=directory: tokens(directory))
        three.apps[number].node.stop()
        copy = shutil.copytree(directory, directory.with_name(f"copy{number}"))
        three.start([number])
        wait_for_token(directory, copy)
        wait_until_level(three.addresses)
    for app in three.apps:
        app.node.kill()
    for number, directory in enumerate(three.directories):
        shutil.rmtree(directory)
        directory.with_name(f"copy{number}").rename(directory)
    three.start(launcher=with_constants({"cluster.replica.catch_up.VOTE_DELAY": 2}))
    assert read(three.apps[0]) == ["old"]


def test_member_starts_after_a_kill_while_quarantining_old_data(make_node, monkeypatch):
    """Between two files, of which the rest looked like a damaged log at each later start."""
    with LocalCluster(1) as cluster:
        member = make_node(node_id=None, cluster=cluster.addresses, join_role=Role.STANDBY)
        member.start()
        member.wait_ready()
        member.stop()
        with killed_at(4, [(Path, "rename")], monkeypatch):
            quarantine(member.data_dir)
        assert not list(member.data_dir.glob("metadata*"))
        member.start()
        member.wait_ready()


def test_restarted_member_counts_as_behind_until_there_is_a_leader(hosts, eventually):
    """It cannot while there is no leader."""
    three = hosts(3)
    three.start()
    for app in three.apps:
        app.close(0)
    three.make(0).start()
    with Client(three.addresses[0]) as client:
        eventually(lambda: any(member.is_behind for member in client.health().members))
        three.start([1, 2])
        three.apps[0].ready(60)
        eventually(lambda: client.health().is_healthy)


def test_a_member_that_answers_without_a_leader_is_behind(tmp_path, monkeypatch, eventually):
    """Until it takes part again. It keeps its weight, and its place in the cluster."""
    monkeypatch.setattr(catch_up, "MAX_LAG", 1.0)
    never_behind = with_constants({"cluster.replica.catch_up.MAX_LAG": 86400})  # but for `watch`
    with LocalCluster(3, launcher=never_behind) as cluster, Client(cluster.addresses) as client:
        watched, *others = cluster.members
        settings = Settings(
            watched.address, watched.address, str(tmp_path), None, watched.id, network_latency_ms=5
        )
        watch = catch_up.CatchUp(
            settings,
            MemberList(settings),
            watched.id,
            lambda: client.inspect(watched.address).age,
        )

        def takes_part():
            watch.poll(Role.VOTER)
            return watch.is_done

        def is_behind():
            return any(member.is_behind for member in client.health().members)

        client.weight(watched.address, 7)
        eventually(takes_part)
        assert (is_behind(), watch.trouble) == (False, "")
        for member in others:
            member.pause()
        eventually(lambda: not takes_part())
        assert is_behind()
        assert "it is not ready" in watch.trouble
        for member in others:
            member.resume()
        eventually(takes_part)
        assert (is_behind(), watch.trouble) == (False, "")
        assert client.describe(watched.address).weight == 7


@pytest.mark.release
@pytest.mark.parametrize("number", [0, 1], ids=["founder", "other"])
def test_a_removed_member_says_so_and_rejoins_when_it_is_restarted(number, hosts, eventually):
    three = hosts(3)
    three.start([0], bootstrap=True)
    three.start([1, 2])
    write(three.apps[2], "kept")
    removed = three.apps[number]
    before = removed.id
    with three.apps[2].client() as client:
        client.remove(before)
        eventually(lambda: removed.node.trouble)
        assert three.roles(2)[number] is None
        removed.close()
        (again,) = three.start([number])
        eventually(lambda: again.id != before)  # at once, if the leader has answered in time
        eventually(lambda: three.roles() == [0, 0, 0])
        assert read(again) == ["kept"]
        eventually(lambda: client.health().is_healthy)


def test_a_removed_member_that_starts_without_a_leader_joins_once_there_is_one(
    hosts, make_node, eventually
):
    two = hosts(2)
    first = make_node(two.addresses[0], two.directories[0], None)
    first.start()
    second = make_node(two.addresses[1], two.directories[1], None, cluster=two.addresses, restart=0)
    second.start()
    eventually((second.data_dir / TOKENS_FILE).exists)
    before = second.id
    with Client(first.address) as client:
        client.remove(before)
        second.stop()
        first.stop()
        second.start()
        first.start()
        eventually(lambda: len(client.cluster()) == 2)
        second.wait_ready()
        assert {each.id for each in client.cluster()} == {first.id, second.id}
    assert second.id != before
    assert second.crash is None


def test_a_removed_member_whose_first_token_was_not_stored_rejoins(hosts, eventually):
    three = hosts(3)
    apps = three.start()
    for directory in three.directories:
        eventually(lambda directory=directory: len(tokens(directory)) == 1)
    before = apps[2].id
    apps[2].close()
    path = three.directories[2] / TOKENS_FILE
    path.write_text(f"- {catch_up.NO_TOKEN}\n{path.read_text()}")
    with closing(connect(three.addresses, catch_up.MEMBERS_DATABASE, autocommit=True)) as own:
        own.execute("DELETE FROM token WHERE member = ?", [str(before)])
    with apps[0].client() as client:
        client.remove(before)
    (again,) = three.start([2])
    eventually(lambda: again.id != before)


@pytest.mark.parametrize("had_token", [False, True])
def test_a_member_that_is_removed_before_it_writes_a_token_rejoins(hosts, eventually, had_token):
    """`had_token`: under its previous id. Otherwise no member has written one yet."""
    two = hosts(2)
    tokenless = {"launcher": running_first(WITHOUT_TOKENS)}
    (first,) = two.start([0], cluster=[], **({} if had_token else tokenless))
    ids = set()
    for is_first in (True, False, False):
        writes_token = is_first and had_token
        (second,) = two.start([1], cluster=[first.address], **({} if writes_token else tokenless))
        if writes_token:
            eventually(lambda: len(tokens(two.directories[1])) == 1)
        ids.add(removed := second.id)
        second.close()
        with first.client() as client:
            client.remove(removed)
    assert len(ids) == 3
