"""Members compare their copies, and one that differs from a majority takes a new one."""

from __future__ import annotations

import json
import logging
import sqlite3
from contextlib import ExitStack, closing, suppress

import pytest
from click.testing import CliRunner

from dqlite_dbapi import Client, Error, NoLeader, Role, connect, run_transaction
from dqlite_dbapi.cli.main import cli
from dqlite_dbapi.protocol.profile import CopyState
from dqlite_node import LocalCluster
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.log.segments import closed_segments
from dqlite_node.data.resync_request import ResyncRequest, read_resync, write_resync
from dqlite_node.data.verification_result import CopyStatus, read_copy_status, write_copy_status
from tests.support.forgery import (
    OPTIONS,
    RIGHT,
    WRONG,
    dumped_payment,
    execute,
    fill,
    forge,
    restart_forged,
)
from tests.support.hosts import Hosts
from tests.support.launchers import running_first, with_constants
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def payment_at(address, database="app"):
    """Return what a member's own copy has; None while it gives none."""
    try:
        return dumped_payment([address], database, address=address, verify=False)
    except Error:
        return None


def given_payment(address, database="app"):
    """Return what a member's own copy has, as soon as it gives one."""
    found = []
    wait_until(lambda: found.append(payment_at(address, database)) or found[-1], 60)
    return found[-1]


def is_replaced(member):
    return (member.data_dir / "older-copy").exists() and not read_resync(member.data_dir)


def tool(*words):
    return CliRunner().invoke(cli, list(map(str, words)), catch_exceptions=False)


def is_well(client):
    with suppress(Error):  # a member that takes a copy hands over first
        return client.health(5).is_healthy and client.verify().is_verified


@pytest.fixture
def three(caplog, request):
    """Members that compare often; the parameter, if there is one, is their latency."""
    caplog.set_level(logging.INFO, "dqlite_node")
    options = {
        "launcher": with_constants({"cluster.replica.verifier.INTERVAL": 3}),
        "network_latency_ms": getattr(request, "param", 40),
        **OPTIONS,
    }
    with LocalCluster(3, **options) as cluster, Client(cluster.addresses, timeout=60) as client:
        fill(cluster.addresses, cluster.members, ["app", "other"])
        yield cluster, client


def test_diverged_leader_resyncs_without_losing_concurrent_writes(three, caplog, tmp_path):
    """Its file is changed while it runs, after it has kept the checksum of that part."""
    cluster, client = three
    member = cluster.members[cluster.leader_index()]
    assert client.verify(quick=True).is_verified
    forge(member.data_dir, RIGHT, WRONG)
    execute(cluster.addresses, "CREATE TABLE t (a)", database="visits")
    written = []

    def writes_until_replaced():
        with closing(connect(cluster.addresses, "visits", timeout=60)) as db:
            run_transaction(db, lambda c: c.execute("INSERT INTO t VALUES (?)", [len(written)]))
        written.append((len(written),))
        return is_replaced(member)

    wait_until(writes_until_replaced, 120, pause=0.05)
    wait_until(lambda: is_well(client), 60)
    assert f"member {member.address}, at entry" in caplog.text
    assert "its copy differs from a majority of the voters in database 'app'" in caplog.text
    assert execute(cluster.addresses, "SELECT a FROM t", database="visits") == written
    assert [given_payment(each) for each in cluster.addresses] == [RIGHT] * 3
    assert [each.id for each in client.cluster()] == [1, 2, 3]
    assert [is_replaced(each) for each in cluster.members].count(True) == 1
    aside, file = member.data_dir / "older-copy", tmp_path / "old.db"
    done = tool("restore", aside, file, "--at", "now", "--database", "app", "--no-verify")
    assert done.exit_code == 0, done.stderr
    with closing(sqlite3.connect(file)) as old:
        assert old.execute("SELECT what FROM payment").fetchall() == [(WRONG.decode(),)]


@pytest.mark.release
def test_two_diverged_members_resync_from_the_third(three, caplog):
    cluster, client = three
    *forged, right = cluster.members
    right.pause()  # or it might find a dispute while one is down, and its copy would prove nothing
    for member, database in zip(forged, ["app", "other"], strict=True):
        restart_forged(member, database=database)
    right.resume()
    wait_until(lambda: all(map(is_replaced, forged)), 120)
    wait_until(lambda: is_well(client), 60)
    found = {given_payment(each, name) for each in cluster.addresses for name in ("app", "other")}
    assert found == {RIGHT}
    wait_until(lambda: caplog.text.count("has copied all databases") >= 2)
    assert caplog.text.count("has copied all databases") == 2


def test_no_replica_is_replaced_until_a_majority_agrees(three):
    cluster, client = three
    forged, right, away = cluster.members
    away.kill()
    restart_forged(forged)
    wait_until(lambda: all("the copies differ" in each.trouble for each in (forged, right)), 60)
    assert f"bring back or upgrade {away.address}" in right.trouble
    done = tool("cluster", "verify", ",".join(cluster.addresses), "--json")
    assert done.exit_code == 1
    groups = json.loads(done.stdout)["undecided"]["app"]
    assert sorted(groups) == sorted([[forged.address], [right.address]])
    execute(cluster.addresses, "CREATE TABLE it_still_serves (a)", database="visits")
    wait_until(lambda: read_copy_status(forged.data_dir).is_suspect)
    right.kill()  # this start does not make it the suspect
    right.start()
    assert read_payment(cluster.addresses) == RIGHT
    with suppress(Error):
        client.transfer(forged.id)
    assert read_payment(cluster.addresses) == RIGHT
    assert not any(map(is_replaced, cluster.members))
    away.start()
    wait_until(lambda: is_replaced(forged) and is_well(client), 120)
    assert given_payment(forged.address) == RIGHT


@pytest.mark.release
@pytest.mark.parametrize("three", [300], indirect=True)  # the leader has to stay
def test_voter_resynced_during_a_dispute_copies_the_leader_and_abstains(three):
    cluster, client = three
    at = cluster.leader_index()
    leader, forged, away = (cluster.members[(at + each) % 3] for each in range(3))
    away.kill()
    forge(forged.data_dir, RIGHT, WRONG)
    wait_until(lambda: all("the copies differ" in each.trouble for each in (forged, leader)), 90)
    write_resync(away.data_dir, ResyncRequest("its files are damaged"))
    away.start()
    wait_until(lambda: len(client.verify().compared) == 3, 60)
    assert given_payment(away.address) == RIGHT
    assert read_copy_status(away.data_dir).abstains
    found = client.verify()
    assert (found.differing, list(found.undecided)) == ({}, ["app"])
    write_resync(forged.data_dir, ResyncRequest("the operator has chosen the leader's copy"))
    forged.kill()
    forged.start()
    wait_until(lambda: is_well(client), 120)
    wait_until(
        lambda: {read_copy_status(each.data_dir) for each in cluster.members} == {CopyStatus()}, 60
    )
    assert [given_payment(each) for each in cluster.addresses] == [RIGHT] * 3


def test_member_marked_for_resync_never_serves_its_old_data(three):
    """It was killed before it had the copy, and needs no leader to get that."""
    cluster, _ = three
    forged, source, away = cluster.members
    wait_until(lambda: payment_at(source.address) == RIGHT)
    for member in cluster.members:
        member.kill()
    forge(forged.data_dir, RIGHT, WRONG)
    write_resync(forged.data_dir, ResyncRequest("its copy differs", (source.address,)))
    forged.start()
    away.start()  # which is no source
    wait_until(lambda: "its copy differs" in forged.trouble)
    assert payment_at(forged.address) is None
    with Client(forged.address) as client, pytest.raises(Error):
        client.files(forged.address)
    assert not is_replaced(forged)
    away.kill()
    source.start()
    assert execute(cluster.addresses, "SELECT what FROM payment") == [(RIGHT.decode(),)]
    wait_until(lambda: payment_at(forged.address) == RIGHT)


@pytest.mark.release
def test_a_standby_that_differs_from_the_only_voter_never_takes_over(tmp_path):
    with ExitStack() as stack:
        hosts = Hosts(2, tmp_path, stack, **OPTIONS)
        apps = hosts.start()
        wait_until(lambda: sorted(hosts.roles()) == [Role.VOTER, Role.STANDBY], 60)
        client = stack.enter_context(Client(hosts.addresses))
        first = hosts.leader()
        voter, standby = apps[first], apps[1 - first]
        fill(hosts.addresses, apps)
        forge(standby.data_dir, RIGHT, WRONG)
        wait_until(lambda: "move its directory away" in " ".join(client.health(5).warnings), 90)
        wait_until(lambda: any(each.is_behind for each in client.health(5).members), 60)
        done = tool("cluster", "status", ",".join(hosts.addresses), "--timeout", 5)
        assert done.exit_code == 1
        assert "move its directory away" in " ".join(done.stdout.split())
        assert payment_at(standby.address) is None
        with pytest.raises(Error, match="copy differs"):
            client.read_file(standby.address, "base/0", 0, 1, bytes)
        standby.close()
        hosts.start([1 - first])
        assert payment_at(standby.address) is None  # at once: it has not forgotten
        voter.close()
        hosts.start([first])
        assert client.leader() == voter.address
        assert not is_replaced(standby)


@pytest.mark.release
def test_suggested_removal_resolves_a_two_voter_dispute_for_the_leader(tmp_path):
    with ExitStack() as stack:
        hosts = Hosts(3, tmp_path, stack, **OPTIONS)
        apps = hosts.start()
        wait_until(lambda: hosts.roles() == [Role.VOTER] * 3, 60)
        fill(hosts.addresses, apps)
        client = stack.enter_context(Client(hosts.addresses, timeout=60))
        at = hosts.leader()
        leader, forged, lost = ((at + each) % 3 for each in range(3))
        apps[forged].close(0)
        forge(hosts.directories[forged], RIGHT, WRONG)
        execute(hosts.addresses, "CREATE TABLE later (a)")  # which the forged member misses
        apps[lost].close(0)
        hosts.make(forged).start()
        wait_until(lambda: "cluster remove" in client.profile(hosts.addresses[leader]).trouble, 90)
        for each in (lost, forged):
            done = tool("cluster", "remove", hosts.addresses[leader], hosts.addresses[each])
            assert done.exit_code == 0, done.stderr
        hosts.lose(forged)
        hosts.start([forged])
        wait_until(lambda: is_well(client), 120)
        assert [given_payment(hosts.addresses[each]) for each in (leader, forged)] == [RIGHT] * 2


def damage_log(addresses, member):
    """Change an entry in the log of a running member, and write until it reads that entry."""
    execute(addresses, "CREATE TABLE later AS SELECT 'pay 2000' AS what", "VACUUM")

    def find():
        with suppress(FileNotFoundError):  # the segment before it is being closed
            files = member.data_dir.glob("open-*")
            found.extend(each for each in files if b"pay 2000" in each.read_bytes())
        return found

    found = []
    wait_until(find)
    with found[0].open("r+b") as file:
        file.seek(file.read().index(b"pay 2000"))
        file.write(WRONG)
    grow = ["INSERT INTO filler VALUES (zeroblob(300000))"] * 3
    execute(addresses, *grow, database="filler")


@pytest.mark.release
def test_a_member_with_a_damaged_log_takes_a_new_copy(three, caplog):
    cluster, client = three
    member = cluster.members[(cluster.leader_index() + 1) % 3]
    damage_log(cluster.addresses, member)
    wait_until(lambda: "has copied all databases" in caplog.text, 90)
    wait_until(lambda: is_well(client), 60)
    assert "is damaged" in caplog.text
    assert not (member.data_dir / "older-copy").exists()


def read_payment(addresses):
    return execute(addresses, "SELECT what FROM payment")[0][0].encode()


def flip_bit(member, suffix):
    """Damage the last page of `app`, or with the suffix `.sums` its checksum."""
    base = Base(member.data_dir)
    path = base.folder / f"{base.checkpoint.file_numbers['app']}{suffix}"
    intact = path.read_bytes()
    with path.open("r+b") as file:
        file.seek(len(intact) - 1)
        file.write(bytes([intact[-1] ^ 1]))
    return lambda: path.read_bytes() == intact


def test_a_started_member_is_compared_before_it_serves_as_leader(three):
    cluster, client = three
    member = cluster.members[(cluster.leader_index() + 1) % 3]
    restart_forged(member)
    with suppress(Error):
        client.transfer(member.id)
    assert read_payment(cluster.addresses) == RIGHT
    wait_until(lambda: is_replaced(member), 60)


def test_an_outvoted_leader_ends_its_connections_even_if_it_cannot_step_down():
    launcher = with_constants(
        {"cluster.replica.verifier.INTERVAL": 1, "cluster.membership.handover.HEALTH_TIMEOUT": 1e-6}
    )
    with LocalCluster(3, launcher=launcher, network_latency_ms=150, **OPTIONS) as cluster:
        fill(cluster.addresses, cluster.members)
        member = cluster.members[cluster.leader_index()]
        (member.data_dir / "copy").write_text("a user's file, which prevents the new copy")
        with closing(connect(cluster.addresses, "app", connect_timeout=2, timeout=2)) as db:
            forge(member.data_dir, RIGHT, WRONG)

            def is_refused():
                try:
                    db.execute("SELECT 1")
                except Error as error:
                    return "copy differs" in str(error)

            wait_until(is_refused, 60)


def test_an_outvoted_member_that_was_demoted_and_restarted_still_takes_a_copy(three):
    cluster, client = three
    member = cluster.members[(cluster.leader_index() + 1) % 3]
    member.kill()
    client.assign(member.id, Role.SPARE)
    write_copy_status(member.data_dir, CopyStatus("its copy differs", True, outvoted_in=("app",)))
    member.start()
    wait_until(lambda: is_replaced(member), 60)
    wait_until(lambda: read_copy_status(member.data_dir) == CopyStatus(abstains=True))


def test_a_source_is_compared_with_the_leader_before_it_is_copied():
    never = {"cluster.replica.verifier.FIRST_INTERVAL": 600}
    options = {"launcher": with_constants(never), "network_latency_ms": 150, **OPTIONS}
    with LocalCluster(3, **options) as cluster:
        fill(cluster.addresses, cluster.members)
        at = cluster.leader_index()
        forged, new = (cluster.members[(at + each) % 3] for each in (1, 2))
        new.kill()
        forge(forged.data_dir, RIGHT, WRONG)
        write_resync(new.data_dir, ResyncRequest("its files are damaged"))
        new.start()
        assert given_payment(new.address) == RIGHT
        assert read_copy_status(new.data_dir).abstains


@pytest.fixture
def pair(caplog, request):
    """A voter and a standby, which compare often and check their pages only on request.

    The parameter, if there is one, has more constants.
    """
    caplog.set_level(logging.INFO, "dqlite_node")
    constants = {"cluster.replica.verifier.INTERVAL": 0.5, "process.scrubber.FIRST_PAUSE": 600}
    constants |= getattr(request, "param", {})
    with (
        LocalCluster(2, launcher=with_constants(constants), **OPTIONS) as cluster,
        Client(cluster.addresses, timeout=60) as client,
    ):
        client.assign(cluster.members[1].id, Role.STANDBY)
        fill(cluster.addresses, cluster.members)
        yield *cluster.members, client


def test_a_damaged_checksum_is_repaired_and_is_no_difference(pair, caplog):
    voter, _, client = pair
    wait_until(flip_bit(voter, ".sums"), 60)
    wait_until(lambda: is_well(client), 60)
    assert "differ" not in caplog.text.replace(str(voter.data_dir), "")


def test_withheld_replica_still_supplies_a_valid_page_for_a_repair(pair):
    voter, standby, _ = pair
    voter.kill()
    standby.kill()
    flip_bit(voter, "")
    write_copy_status(standby.data_dir, CopyStatus("its copy differs", is_withheld=True))
    standby.start()
    voter.start()
    assert read_payment([voter.address]) == RIGHT
    wait_until(lambda: read_copy_status(standby.data_dir) == CopyStatus(), 60)


def test_verify_repairs_damaged_pages_or_fails(pair):
    voter, standby, client = pair
    is_repaired = flip_bit(voter, "")
    assert client.verify().is_verified
    assert is_repaired()
    standby.kill()
    flip_bit(voter, "")
    done = tool("cluster", "verify", voter.address)
    assert (done.exit_code, "it has damaged pages" in done.stdout) == (1, True)


_SLOW_WHILE = """
import os
from dqlite_dbapi.errors import Timeout
from dqlite_node.cluster.replica import verifier
usual, verifier.MAX_WAIT = verifier.PeerClient.compare, 0.1
def compare(*arguments, **options):
    if os.path.exists({!r}):
        raise Timeout("no answer in time")
    return usual(*arguments, **options)
verifier.PeerClient.compare = compare
"""


@pytest.mark.release
def test_leader_neither_serves_nor_backs_up_while_its_comparisons_time_out(tmp_path, caplog):
    overload = tmp_path / "overload"
    launcher = running_first(_SLOW_WHILE.format(str(overload)))
    archive = tmp_path / "archive"  # absent at first, so that it needs a base later
    options = {"launcher": launcher, "network_latency_ms": 200, "archive": archive, **OPTIONS}
    with LocalCluster(3, **options) as cluster:
        fill(cluster.addresses, cluster.members)
        forged = cluster.members[cluster.leader_index() - 1]
        overload.touch()
        restart_forged(forged)
        wait_until(lambda: "has not been compared" in caplog.text, 60)
        with Client(cluster.addresses, timeout=60) as client:
            client.transfer(forged.id)
        archive.mkdir()
        wait_until(lambda: any(archive.iterdir()), 60)
        with pytest.raises(NoLeader):
            connect(cluster.addresses, "app", connect_timeout=3).close()
        assert not list(archive.glob("*/base/*"))
        overload.unlink()
        assert read_payment(cluster.addresses) == RIGHT
        wait_until(lambda: any(archive.glob("*/base/*")), 60)


def test_member_that_cannot_compare_replicas_serves_with_a_warning(pair):
    voter, standby, client = pair
    standby.kill()
    voter.kill()
    voter.start()
    assert read_payment([voter.address]) == RIGHT
    wait_until(lambda: "has not been compared" in str(client.health(5).warnings), 60)
    assert client.profile(voter.address).copy_state is CopyState.UNCONFIRMED
    standby.start()
    wait_until(lambda: client.profile(voter.address).copy_state is CopyState.CONFIRMED, 60)
    wait_until(lambda: "has not been compared" not in str(client.health(5).warnings), 60)


@pytest.mark.parametrize("pair", [{"cluster.replica.verifier.MAX_AGE": 1}], indirect=True)
def test_the_status_names_a_copy_that_was_not_compared_for_long(pair):
    _, standby, client = pair
    standby.kill()
    wait_until(lambda: f"for over 1 s: {standby.address}" in str(client.health(5).warnings), 60)


@pytest.mark.parametrize("pair", [{"cluster.replica.verifier.FIRST_INTERVAL": 600}], indirect=True)
def test_replica_abstains_after_a_repair_with_an_unverifiable_page(pair):
    voter, _, client = pair
    repairs = [flip_bit(voter, ""), flip_bit(voter, ".sums")]
    assert client.verify().is_verified
    assert all(is_repaired() for is_repaired in repairs)
    assert read_copy_status(voter.data_dir).abstains


def test_a_disputed_copy_is_kept_when_its_member_falls_behind(pair, caplog):
    voter, standby, _ = pair
    forge(voter.data_dir, RIGHT, WRONG)
    wait_until(lambda: all("the copies differ" in each.trouble for each in (voter, standby)), 60)
    standby.kill()
    voter.kill()  # a leader holds its log for a member that it has heard from lately
    voter.start()
    last = Base(standby.data_dir).last_entry

    def is_behind():
        execute([voter.address], "UPDATE filler SET b = randomblob(300000)", database="filler")
        return any(each.first > last + 1 for each in closed_segments(voter.data_dir)[:1])

    wait_until(is_behind, 60, pause=0.1)
    standby.start()
    wait_until(lambda: "no longer disputed" in caplog.text, 60)
    old = Base(standby.data_dir / "older-copy")
    assert RIGHT in (old.folder / str(old.checkpoint.file_numbers["app"])).read_bytes()


@pytest.mark.release
def test_a_sole_voter_does_not_give_up_its_data_for_an_older_copy(pair):
    voter, standby, client = pair
    client.assign(standby.id, Role.SPARE)
    damage_log([voter.address], voter)
    wait_until(lambda: "waiting to take a new copy" in voter.trouble, 60)
    assert read_payment([voter.address]) == RIGHT


@pytest.mark.release
def test_a_rolling_restart_of_two_does_not_hand_over_to_a_wrong_copy(tmp_path):
    with ExitStack() as stack:
        hosts = Hosts(2, tmp_path, stack, **OPTIONS)
        apps = hosts.start()
        fill(hosts.addresses, apps)
        first = hosts.leader()
        apps[first].close()
        forge(apps[first].data_dir, RIGHT, WRONG)
        hosts.start([first])
        apps[1 - first].close()
        hosts.start([1 - first])
        assert read_payment(hosts.addresses) == RIGHT


@pytest.mark.release
def test_two_suspect_replicas_do_not_deadlock(three):
    cluster, _ = three
    for member in cluster.members:
        member.kill()
    forge(cluster.members[0].data_dir, RIGHT, WRONG, "other")
    for member in cluster.members[:2]:
        finding = CopyStatus("the copies differ", is_undecided=True, is_suspect=True)
        write_copy_status(member.data_dir, finding)
        member.start()
    wait_until(
        lambda: not all(read_copy_status(it.data_dir).is_suspect for it in cluster.members[:2]), 60
    )
    assert read_payment(cluster.addresses) == RIGHT
