"""A member with damaged pages gets good ones from the others, and forgets nothing."""

from __future__ import annotations

import logging
import os
import shutil
from contextlib import ExitStack, closing, suppress

import pytest

from dqlite_dbapi import Client, OperationalError, Role, connect
from dqlite_dbapi.wire.log import PAGE
from dqlite_node import LocalCluster, Node
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.checkpoint.page_check import SUSPECT_FILE, StoredDatabase
from dqlite_node.data.directory.contents import read_cluster, write_cluster
from dqlite_node.data.log.segments import closed_segments
from tests.faults.replicas import replicas_agree
from tests.support.hosts import Hosts
from tests.support.leaders import PATIENT
from tests.support.plain import beside_plain
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

OPTIONS = {"kept_log": 1 << 20, "cache_size": 1 << 20, "min_free": 0, "network_latency_ms": 100}
WAITS = {"timeout": 60, "connect_timeout": 60}


def execute(cluster, *statements):
    with closing(connect(cluster.addresses, "app", autocommit=True, **WAITS)) as connection:
        cursor = [connection.execute(each) for each in statements][-1]
        return cursor.fetchall() if cursor.description else None


def rest(*members):
    """Wait until the bases have all closed segments."""
    for each in (member.data_dir for member in members):
        wait_until(
            lambda each=each: Base(each).checkpoint.index == closed_segments(each)[-1].last, 30
        )


def fill(cluster, rows=30):
    insert = "INSERT INTO t (b) VALUES (randomblob(100000))"
    execute(cluster, "CREATE TABLE IF NOT EXISTS t (a INTEGER PRIMARY KEY, b)", *[insert] * rows)


@pytest.fixture(scope="module")
def three():
    with LocalCluster(3, **OPTIONS) as cluster:
        fill(cluster)
        assert replicas_agree(cluster.addresses, "app")
        rest(*cluster.members)
        yield cluster


@pytest.fixture
def cluster(three, caplog):
    """Afterwards all members take part under their ids, with equal rows and intact files."""
    caplog.set_level(logging.INFO, "dqlite_node")
    ids = [member.id for member in three.members]
    yield three
    for member in three.members:
        if member.status == "stopped":
            member.start()
    for member in three.members:
        member.wait_ready(60)
    three.heal(60)
    assert [member.id for member in three.members] == ids
    assert replicas_agree(three.addresses, "app")
    rest(*three.members)
    assert [list(file_of(member).compare_all()) for member in three.members] == [[], [], []]
    assert not any((member.data_dir / "base" / SUSPECT_FILE).exists() for member in three.members)


def file_of(member):
    return StoredDatabase.at(Base(member.data_dir), "app")


def overwrite(path, offset):
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(b"damage")


def spoil(member, page):
    overwrite(file_of(member).path, (page - 1) * PAGE + 200)


def lose_both(file):
    file.path.unlink()
    file.sums_path.unlink()


def cut_both(file):
    os.truncate(file.path, 50 * PAGE)
    os.truncate(file.sums_path, 50 * 4)


DAMAGE = {
    "a page": lambda file: overwrite(file.path, 40 * PAGE),
    "the first page": lambda file: overwrite(file.path, 28),
    "checksums": lambda file: overwrite(file.sums_path, 100),
    "both files are short": cut_both,
    "too long": lambda file: os.truncate(file.path, file.path.stat().st_size + 5000),
    "both files are lost": lose_both,
}


@pytest.mark.parametrize("damage", DAMAGE)
def test_member_with_damaged_pages_repairs_them_from_peers_at_startup(cluster, caplog, damage):
    index = (cluster.leader_index() + 1) % 3
    member = cluster.members[index]
    fill(cluster, 1)  # which its start applies to the files
    assert replicas_agree(cluster.addresses, "app")
    cluster.stop(index)
    file = file_of(member)
    DAMAGE[damage](file)
    member.start()
    member.wait_ready(60)
    assert f"has damaged pages: {file.path} (database app)" in caplog.text


def test_members_with_different_damaged_pages_repair_each_other(cluster, caplog):
    for member in cluster.members:
        member.kill()
    for number, member in enumerate(cluster.members):
        spoil(member, 30 + number)
    first = cluster.members[0]
    first.start()
    wait_until(lambda: "no other member answers" in first.trouble, 30)
    assert "page 30 does not match" in first.trouble
    assert "recover --drop-damaged" in first.trouble
    assert first.status == "joining"
    cluster.members[1].start()
    for member in cluster.members[:2]:
        member.wait_ready(60)
    assert "copied all" not in caplog.text


def test_no_rows_are_lost_when_the_only_up_to_date_member_is_damaged(cluster):
    """The other one that has acknowledged them stays away; the third is behind."""
    leader = cluster.leader_index()
    behind, away = (leader + 1) % 3, (leader + 2) % 3
    cluster.kill(behind)
    fill(cluster, 6)
    rows = execute(cluster, "SELECT a, hex(b) FROM t")
    rest(cluster.members[leader])
    cluster.kill(away)
    cluster.kill(leader)
    newest = file_of(cluster.members[leader]).page_count()  # which only its own log has
    for page in (1, 40, newest):
        spoil(cluster.members[leader], page)
    cluster.members[leader].start()
    cluster.members[behind].start()
    assert execute(cluster, "SELECT a, hex(b) FROM t") == rows


def test_repair_falls_back_to_a_full_copy_if_peers_have_overwritten_the_page(cluster, caplog):
    index = (cluster.leader_index() + 1) % 3
    member = cluster.members[index]
    cluster.stop(index)
    spoil(member, 1)
    fill(cluster, 6)
    rest(*(each for each in cluster.members if each is not member))
    member.start()
    member.wait_ready(60)
    assert "has copied all databases" in caplog.text


@pytest.mark.parametrize("noted", [Role.VOTER, Role.SPARE])
def test_repair_by_full_copy_keeps_the_newer_entries_of_the_local_log(
    cluster, caplog, tmp_path, noted
):
    """The copied member has the newer files, but lacks the last rows. There is no leader.

    The damaged one may have ended before it had noted that the others became voters.
    """
    leader = cluster.leader_index()
    damaged, source, away = (cluster.members[(leader + each) % 3] for each in range(3))
    older = shutil.copytree(damaged.data_dir / "base", tmp_path / "base")
    fill(cluster, 6)
    assert replicas_agree(cluster.addresses, "app")
    rest(source)
    source.kill()
    fill(cluster, 2)
    rows = execute(cluster, "SELECT a, hex(b) FROM t")
    away.kill()
    damaged.kill()
    shutil.rmtree(damaged.data_dir / "base")
    shutil.copytree(older, damaged.data_dir / "base")
    spoil(damaged, 1)
    listed = read_cluster(damaged.data_dir)
    write_cluster(damaged.data_dir, [each._replace(role=noted) for each in listed])
    source.start()
    damaged.start()
    damaged.wait_ready(60)
    assert "has copied all databases" in caplog.text
    assert execute(cluster, "SELECT a, hex(b) FROM t") == rows


def test_running_member_repairs_a_damaged_page_without_a_restart(cluster, caplog):
    member = cluster.members[cluster.leader_index()]
    member.stop()
    member.start()  # its first round comes soon
    pid = member.pid
    spoil(member, 50)
    wait_until(lambda: "has repaired" in caplog.text, 90)
    assert "page 50 does not match its checksum" in caplog.text
    assert member.pid == pid


def test_leader_that_reads_a_damaged_page_is_repaired_and_the_query_succeeds(cluster, caplog):
    """Its client gets the right rows from the next leader."""
    sql = "SELECT sum(instr(b, x'64616d616765')), sum(length(hex(b))) FROM t"  # all pages, one row
    rows = execute(cluster, sql)
    member = cluster.members[cluster.leader_index()]
    spoil(member, 60)
    assert execute(cluster, sql) == rows
    wait_until(lambda: "has repaired" in caplog.text, 90)
    assert "page 60 " in caplog.text


def test_file_download_never_returns_a_damaged_page_and_triggers_its_repair(cluster, caplog):
    member = cluster.members[(cluster.leader_index() + 1) % 3]
    path, parts = file_of(member).path, []
    good = path.read_bytes()
    spoil(member, 70)
    with (
        Client(member.address) as client,
        suppress(OperationalError),
    ):  # unless it is mended by then
        client.read_file(member.address, f"base/{path.name}", 0, 1 << 30, parts.append)
    assert len(b"".join(parts)) >= 69 * PAGE
    assert good.startswith(b"".join(parts))
    wait_until(lambda: "has repaired" in caplog.text, 30)


def test_member_awaiting_repair_refuses_to_serve_its_damaged_page(cluster):
    for member in cluster.members:
        member.kill()
    member = cluster.members[0]
    spoil(member, 5)
    member.start()
    parts, name = [], f"base/{file_of(member).path.name}"
    with Client(member.address) as client:
        with pytest.raises(OperationalError, match="page 5 is damaged"):
            client.read_file(member.address, name, 0, 1 << 30, parts.append)
        assert client.read_file(member.address, "info.yaml", 0, 10, parts.append) == 0
    assert len(b"".join(parts)) == 4 * PAGE


def test_damaged_member_rejoins_as_new_if_its_peers_are_plain_libdqlite(caplog):
    with beside_plain(3, **OPTIONS) as cluster:
        fill(cluster)
        damaged, other, foreign = cluster.members
        with Client(cluster.addresses) as client:
            client.transfer(foreign.id)
            client.remove(other.id)
            other.stop()
            rest(damaged)
            wait_until(lambda: foreign.id in [each.id for each in read_cluster(damaged.data_dir)])
            client.assign(damaged.id, Role.STANDBY)
        damaged.stop()
        spoil(damaged, 40)
        with Node(damaged.address, damaged.data_dir, cluster=[foreign.address], **OPTIONS) as again:
            again.wait_ready(60)
            assert "joins as a new member" in caplog.text
            assert replicas_agree([foreign.address, again.address], "app")


@pytest.mark.release
def test_app_with_a_damaged_page_recovers_and_is_a_voter_again(tmp_path, caplog):
    with ExitStack() as stack:
        hosts = Hosts(3, tmp_path, stack, kept_log=1 << 20, **PATIENT)
        apps = hosts.start()
        wait_until(lambda: hosts.roles() == [Role.VOTER] * 3, 60)
        fill(hosts, 10)
        assert replicas_agree(hosts.addresses, "app")
        rest(apps[2])
        apps[2].close()
        spoil(apps[2], 40)
        hosts.start([2])
        assert "page 40 does not match" in caplog.text
        wait_until(lambda: hosts.roles() == [Role.VOTER] * 3, 60)
        assert replicas_agree(hosts.addresses, "app")
