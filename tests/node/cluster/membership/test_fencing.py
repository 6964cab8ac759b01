"""A cluster, and the one that was recovered or restored from its data: only one of them serves."""

from __future__ import annotations

import shutil
import sqlite3
import time
from collections import OrderedDict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from dqlite_dbapi import Client, ClusterConflict, NoLeader, connect
from dqlite_dbapi.options import MEMBERS_DATABASE
from dqlite_node import NodeStartError
from dqlite_node.cli import doctor
from dqlite_node.data.directory.file_names import ORIGIN_FILE, REPLACED_FILE
from dqlite_node.data.lineage import read_origin
from dqlite_node.data.offline.recovery import Recovery
from dqlite_node.restore.restore import restore_file, restore_member
from tests.support.crashes import crashes
from tests.support.hosts import Hosts, read, write
from tests.support.leaders import wait_until_level
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def has_all_addresses(app):
    with closing(app.connect(MEMBERS_DATABASE)) as connection:
        return connection.execute("SELECT count(*) FROM address").fetchone() == (3,)


@pytest.fixture(scope="module")
def prepared(tmp_path_factory):
    """A stopped cluster on three of four hosts; host 2 missed a write."""
    with ExitStack() as stack:
        four = Hosts(4, tmp_path_factory.mktemp("old"), stack)
        with crashes() as found:
            apps = four.start(range(3), cluster=four.addresses[:3])
            with apps[0].client() as client:
                wait_until(lambda: four.roles()[:3] == [0, 0, 0] and client.health().is_healthy, 30)
                wait_until(
                    lambda: all((each / "tokens.yaml").exists() for each in four.directories[:3]),
                    30,
                )
                write(apps[0], "early")
                wait_until(lambda: has_all_addresses(apps[0]), 30)
            wait_until_level(four.addresses[:3])
            apps[2].node.stop()
            write(apps[1], "late")
            for app in apps:
                app.close(0)
        assert not found
        yield four


@pytest.fixture
def old(hosts, prepared, monkeypatch):
    """Hosts at the addresses of `prepared`, with copies of its directories."""
    monkeypatch.setattr(
        "dqlite_dbapi.protocol.leader.same_cluster_check.GRACE", 5.0
    )  # for a busy machine
    monkeypatch.setattr("dqlite_dbapi.protocol.leader.same_cluster_check.MAX_WAIT", 5.0)
    monkeypatch.setattr("dqlite_dbapi.nodestore._shared", OrderedDict())  # new clients
    four = hosts(4)
    four.addresses = list(prepared.addresses)
    for source, target in zip(prepared.directories[:3], four.directories, strict=False):
        shutil.copytree(source, target)
    return four


def recover(directory, **options):
    with Recovery([directory], lambda _: None, **options) as recovery:
        recovery.carry_out(recovery.prepare())


def restore(hosts, number, source):
    """Restore the data of the stopped host `source` on another one."""
    shutil.rmtree(hosts.directories[number], ignore_errors=True)
    directory, address = hosts.directories[number], hosts.addresses[number]
    restore_member(str(hosts.directories[source]), directory, address, time.time())


def launch(hosts, *numbers, cluster=None):
    """Start members without waiting until they serve."""
    apps = [hosts.make(n, hosts.addresses[:3] if cluster is None else cluster) for n in numbers]
    for app in apps:
        app.start()
    return apps


def wait_for(status, *apps, saying=""):
    wait_until(lambda: all(a.node.status == status and saying in a.node.trouble for a in apps), 30)


def rows_at(*addresses):
    with closing(connect(addresses, "library")) as connection:
        return sorted(title for (title,) in connection.execute("SELECT title FROM book"))


def test_old_majority_is_fenced_when_it_returns_after_a_recovery(old, tmp_path):
    recover(old.directories[2])
    (survivor,) = launch(old, 2)
    write(survivor, "after")
    returned = launch(old, 0, 1)
    wait_for("replaced", *returned, saying=f"replaced by the one at {survivor.address}")
    assert rows_at(*old.addresses) == ["after", "early"]
    with pytest.raises(NoLeader, match="its cluster was replaced"):
        connect(old.addresses[:2], "library", connect_timeout=2)
    with Client(old.addresses) as client:
        assert sum("was replaced" in line for line in client.health(10).warnings) == 2

    # They remember it while the successor is away, and keep their rows.
    for app in (survivor, *returned):
        app.close(0)
    (first,) = launch(old, 0)
    wait_for("replaced", first, saying=f"dqlite-py restore {old.directories[0]} old.db --at now")
    assert not first.node.has_caught_up
    assert any(fact.name == "replaced" for fact in doctor.directory(old.directories[0]))
    restore_file(str(old.directories[0]), "library", tmp_path / "old.db", time.time())
    with closing(sqlite3.connect(tmp_path / "old.db")) as copy:
        assert copy.execute("SELECT title FROM book").fetchall() == [("early",), ("late",)]

    # A member that cannot reach the successor learns it from one that has.
    (old.directories[1] / REPLACED_FILE).unlink()
    wait_for("replaced", *launch(old, 1))

    # With an empty directory it joins the successor.
    old.lose(0)
    launch(old, 2, 0)[1].ready(30)
    assert read(old.apps[0]) == ["after", "early"]


@pytest.mark.release
@pytest.mark.programs
def test_running_old_cluster_is_fenced_by_a_new_member_of_its_successor(old):
    """It was recovered twice, at an address that the old cluster does not know."""
    spare = [old.addresses[3]]
    shutil.move(old.directories[2], old.directories[3])
    for _ in range(2):
        recover(old.directories[3], address=spare[0])
        write(launch(old, 3, cluster=[])[0], "after")
        old.apps[3].close(0)
    launch(old, 3, cluster=[])
    returned = launch(old, 0, 1)
    write(returned[0], "unaware")
    launch(old, 2, cluster=spare)
    wait_for("replaced", *returned)
    assert read(returned[0]) == ["after", "after", "early"]


@pytest.mark.release
@pytest.mark.programs
@pytest.mark.parametrize("is_listed", [True, False], ids=["with cluster", "without"])
def test_restored_member_waits_while_the_old_cluster_may_be_running(old, is_listed):
    restore(old, 2, 1)
    running = launch(old, 0, 1)
    write(running[0], "more")
    cluster = None if is_listed else []
    (restored,) = launch(old, 2, cluster=cluster)
    wait_for("joining", restored, saying="have a leader")
    assert rows_at(*reversed(old.addresses)) == ["early", "late", "more"]
    assert [app.node.status for app in running] == ["serving"] * 2

    # Their silence does not end its wait, but their empty directories do.
    for app in (restored, *running):
        app.close(0)
    (restored,) = launch(old, 2, cluster=cluster)
    wait_for("joining", restored, saying="may come back")
    shutil.rmtree(old.directories[0])
    launch(old, 0)[0].ready(30)
    assert read(restored) == ["early", "late"]
    wait_for("replaced", *launch(old, 1))


@pytest.mark.programs
def test_staging_copy_does_not_fence_the_original_cluster(old):
    """Not even if it was made while the original was down, at an address that this one lists."""
    restore(old, 3, 1)
    write(launch(old, 3, cluster=[])[0], "staging")
    original = launch(old, 0, 1, cluster=old.addresses)
    write(original[0], "more")
    assert [app.node.status for app in original] == ["serving"] * 2
    assert read(original[1]) == ["early", "late", "more"]
    with pytest.raises(ClusterConflict):
        connect(list(reversed(old.addresses)), "library")


@pytest.mark.release
@pytest.mark.programs
def test_recovery_rehearsal_does_not_fence_the_original_cluster(old):
    shutil.copytree(old.directories[2], old.directories[3])
    recover(old.directories[3], address=old.addresses[3])
    write(launch(old, 0, 1, cluster=old.addresses)[0], "more")
    (rehearsal,) = launch(old, 3, cluster=[])
    assert read(rehearsal) == ["early"]
    old.apps[0].close(0)
    (again,) = launch(old, 0, cluster=old.addresses)  # it asks all its peers first
    assert again.node.status == "serving"
    again.ready(30)
    assert read(again) == ["early", "late", "more"]


@pytest.mark.programs
def test_two_recovered_sides_both_serve_and_clients_report_the_conflict(old):
    """Neither is the successor of the other, so both go on, and clients do not choose."""
    for number in (0, 2):
        recover(old.directories[number])
    for number in (0, 2):
        write(launch(old, number)[0], f"side {number}")
        old.apps[number].close(0)
    left, right = launch(old, 0, 2)
    assert read(left) == ["early", "late", "side 0"]
    assert read(right) == ["early", "side 2"]
    with pytest.raises(ClusterConflict):
        connect(list(reversed(old.addresses)), "library")


@pytest.mark.programs
def test_only_one_of_several_restored_members_serves(old):
    """One of them serves; the others say how to join it."""
    for number in (0, 2):
        restore(old, number, 1)
    apps = [old.make(number, old.addresses[:3]) for number in (0, 2)]
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda app: app.start(), apps))
    wait_until(lambda: any("have a leader" in app.node.trouble for app in apps), 30)
    wait_until(lambda: sorted(app.node.status for app in apps) == ["joining", "serving"])


@pytest.mark.programs
def test_old_members_are_fenced_over_tls(old, certificates):
    """The waiting room tells its reason through the gate."""

    def start(number):
        old.make(number, old.addresses[:3], tls=certificates.member()).start()
        return old.apps[number]

    recover(old.directories[2])
    survivor = start(2)
    write(survivor, "after")
    wait_for("replaced", start(0))
    survivor.close(0)
    wait_for("replaced", start(1))


def test_damaged_origin_file_is_named_in_the_start_error(old):
    recover(old.directories[2])
    assert read_origin(old.directories[2], None).is_pending
    (old.directories[2] / ORIGIN_FILE).write_text("{")
    with pytest.raises(NodeStartError, match=ORIGIN_FILE):
        launch(old, 2)
