"""`App`: whole clusters that come up, go down and change, each in directories of its own."""

from __future__ import annotations

import shutil
import signal
import stat
import time
from collections import Counter
from contextlib import ExitStack, suppress
from functools import partial

import pytest
import sqlite_vec
import yaml

from dqlite_dbapi import Client, NoLeader, Role
from dqlite_node import (
    App,
    ClusterJoinError,
    LocalCluster,
    NodeError,
    NodeNotRunningError,
    NodeStartError,
)
from tests.support.hosts import Hosts, read, write
from tests.support.launchers import with_constants
from tests.support.leaders import STEADY

pytestmark = pytest.mark.slow

VOTER, STANDBY, SPARE = Role


@pytest.fixture
def hosts(hosts):
    return partial(hosts, **STEADY)


def test_apps_started_in_reverse_order_form_one_cluster(hosts, eventually):
    """The one that may found the cluster comes last."""
    three = hosts(3)
    apps = [three.make(number) for number in (2, 1, 0)]
    for app in apps:
        app.start()
        time.sleep(0.3)
    for app in apps:
        app.ready()
    eventually(lambda: three.roles() == [VOTER] * 3)


@pytest.mark.release
def test_cluster_yaml_is_updated_after_a_temporary_write_error(hosts, eventually):
    two = hosts(2)
    first = two.make(0, bootstrap=True)
    first.start()
    first.ready()
    members = first.data_dir / "cluster.yaml"
    first.node.pause()  # or it could write the file between the next two lines
    members.unlink()
    members.mkdir()  # nothing can be renamed to it, as on a full disk
    first.node.resume()
    second = two.make(1)
    second.start()
    second.ready()
    time.sleep(1.0)
    members.rmdir()
    eventually(lambda: members.is_file() and len(yaml.safe_load(members.read_text())) == 2)


def test_sole_member_can_change_its_address(hosts):
    two = hosts(2)
    with two.make(0, cluster=[]) as app:
        write(app, "kept")
    with App(two.directories[0], two.addresses[1]) as moved:
        assert read(moved) == ["kept"]


def test_member_of_a_cluster_cannot_change_its_address(hosts):
    two = hosts(2)
    for app in two.start():
        app.close(0)
    moved = App(two.directories[0], two.addresses[1])
    with pytest.raises(NodeStartError) as caught:
        moved.start()
    assert caught.value.hint


def test_functions_that_differ_from_the_leaders_are_logged(hosts, eventually, caplog):
    two = hosts(2)
    functions = ["title/1=tests.support.sqlfunctions:title"]
    extensions = [sqlite_vec.loadable_path()]
    (first,) = two.start([0], cluster=[], extensions=extensions, functions=functions)
    two.start([1], cluster=[first.address])
    for name in ("vec0", "title"):
        eventually(lambda name=name: any(name in each.getMessage() for each in caplog.records))
    with first.client() as client:
        assert not client.databases()  # the question leaves none behind


def test_wiped_member_does_not_bootstrap_while_the_others_are_down(hosts, eventually):
    """After a power cut, the machine with a new disk is up first."""
    three = hosts(3)
    three.start(handover_timeout=600)
    write(three.apps[1], "kept")
    for app in three.apps[1:]:
        app.close(0)
    three.apps[0].close(handover_timeout=0.5)  # without a quorum, this must not hang
    shutil.rmtree(three.directories[0])
    first = three.make(0)
    first.start()
    with pytest.raises(ClusterJoinError):
        first.ready(1)
    three.start([1, 2])
    first.ready()
    eventually(lambda: three.roles() == [VOTER] * 3)
    assert read(first) == ["kept"]


@pytest.mark.parametrize("given", [None, float("inf")])
def test_handover_timeout_may_be_infinite(hosts, given):
    (app,) = hosts(1).start(handover_timeout=float("inf"))
    app.close(given)
    assert not app.node.is_running


@pytest.mark.parametrize("seconds", [-3600, float("nan")])
def test_closing_without_time_for_a_handover_does_not_kill_the_member(hosts, seconds):
    """A program may pass what is left until a deadline."""
    (app,) = hosts(1).start()
    app.close(seconds)
    assert not app.node.is_running


def test_lone_member_waits_and_names_the_missing_peer(hosts, eventually):
    two = hosts(2)
    app = two.make(1)
    app.start()
    eventually(lambda: app.node.trouble)
    with pytest.raises(ClusterJoinError) as caught:
        app.ready(0.3)
    assert two.addresses[0] in caught.value.hint
    assert not app.is_ready
    assert (app.data_dir / "join").exists()
    app.close()
    with pytest.raises(NodeError):
        app.ready(1)
    two.start()


def test_second_of_two_may_bootstrap_and_the_first_becomes_a_standby(hosts, eventually):
    two = hosts(2)
    apps = [two.make(0, bootstrap=False), two.make(1, bootstrap=True)]
    for app in apps:
        app.start()
    for app in apps:
        app.ready()
    assert two.leader() == 1
    eventually(lambda: two.roles() == [STANDBY, VOTER])


def test_a_dead_voter_is_replaced(hosts, eventually):
    four = hosts(4)
    apps = four.start()
    eventually(lambda: sorted(four.roles()) == [VOTER] * 3 + [STANDBY])
    standby = four.roles().index(STANDBY)
    dead = next(number for number in range(4) if number not in (standby, four.leader()))
    rest = next(number for number in range(4) if number != dead)
    apps[dead].node.kill()
    eventually(lambda: four.roles(rest)[standby] == VOTER)
    eventually(lambda: four.roles(rest)[dead] == SPARE)
    apps[dead].node.start()
    eventually(lambda: four.roles(rest)[dead] == STANDBY)


@pytest.mark.release
def test_votes_are_spread_over_failure_domains(hosts, eventually):
    five = hosts(5)
    domains = [1, 1, 2, 2, 3]
    for number, domain in enumerate(domains):
        app = five.make(number, failure_domain=domain, weight=number, standbys=1)
        app.start()

    def is_spread():
        votes = zip(domains, five.roles(), strict=True)
        return sorted(domain for domain, role in votes if role == VOTER) == [1, 2, 3]

    for app in five.apps:
        app.ready()
    eventually(is_spread)
    eventually(lambda: Counter(five.roles()) == Counter([VOTER] * 3 + [STANDBY, SPARE]))
    with five.apps[0].client() as client:
        eventually(lambda: client.describe(five.addresses[4]).weight == 4)


def test_close_hands_over_lead_and_vote(hosts, eventually):
    """Otherwise the member would keep its vote for ten minutes."""
    four = hosts(4, adjust_interval=600, standbys=0)  # or it might become one before it has ended
    apps = four.start()
    eventually(lambda: sorted(four.roles()) == [VOTER] * 3 + [SPARE])
    leader = four.leader()
    rest = (leader + 1) % 4
    apps[leader].close()
    with apps[rest].client() as client:
        assert client.health(10).leader not in (None, four.addresses[leader])  # without an election
    roles = [SPARE if number == leader else VOTER for number in range(4)]
    eventually(lambda: four.roles(rest) == roles)


def test_stopping_one_of_two_voters_keeps_the_quorum(hosts):
    """As when two of three are stopped and removed without a pause. The quorum stays."""
    slow = {
        "process.role_thread.LEADER_TICK": 600,
        "cluster.membership.role_manager.ASSIGN_TIMEOUT": 0,
    }
    two = hosts(2, adjust_interval=600, launcher=with_constants(slow))
    apps = two.start()
    first = two.leader()
    leader, other = apps[first], apps[1 - first]
    with leader.client() as client:
        client.assign(other.id, VOTER)
    other.close()
    assert two.roles(first)[1 - first] == STANDBY
    write(leader, "alone")


def test_a_removed_member_stays_out(hosts):
    three = hosts(3)
    apps = three.start()
    follower = next(number for number in range(3) if number != three.leader())
    with apps[follower].client() as client:
        client.remove(apps[follower].id)
    time.sleep(0.5)
    assert three.roles()[follower] is None


def test_app_works_again_after_its_member_is_killed_and_restarted(hosts, eventually):
    one = hosts(1)
    app = one.make(0, weight=3)
    app.start()
    app.ready()
    app.node.kill()
    with pytest.raises(NoLeader):
        app.connect("library", connect_timeout=0.3)
    app.node.start()
    write(app, "kept")
    assert read(app) == ["kept"]
    with app.client() as client:
        eventually(lambda: client.describe(app.address).weight == 3)


def test_app_creates_a_working_sqlalchemy_engine(hosts):
    app = hosts(1).make(0)
    with app:
        app.ready()
        write(app, "kept")
        engine = app.engine("library", connect_args={"timeout": 5}, pool_size=2)
        with engine.connect() as connection:
            assert connection.exec_driver_sql("SELECT title FROM book").scalar_one() == "kept"
        engine.dispose()


def wipe(app):
    """Remove all that the member had but its identity and its list of members."""
    kept = {path: path.read_bytes() for path in app.data_dir.glob("*.yaml")}
    shutil.rmtree(app.data_dir)
    app.data_dir.mkdir()
    for path, text in kept.items():
        path.write_bytes(text)


@pytest.mark.parametrize("name", ["cluster.yaml", "info.yaml"])
def test_damaged_yaml_files_prevent_the_start(hosts, name):
    one = hosts(1)
    with one.make(0) as app:
        app.ready()
    (app.data_dir / name).write_text("ID: 5")
    with pytest.raises(NodeStartError, match=name):
        one.make(0).start()


def test_data_without_identity_is_refused(hosts):
    one = hosts(1)
    with one.make(0) as app:
        app.ready()
    (app.data_dir / "info.yaml").unlink()
    with pytest.raises(NodeStartError):
        one.make(0).start()


def test_cluster_forms_after_an_interrupted_bootstrap(hosts):
    """It was killed after it had decided to found a cluster, and before it started."""
    two = hosts(2)
    with two.make(0, cluster=[]) as app:
        app.ready()
    wipe(app)
    two.start()


def test_lifecycle_calls_in_the_wrong_state_raise(hosts):
    one = hosts(1)
    app = one.make(0)
    with pytest.raises(NodeNotRunningError):
        app.ready()
    assert app.members == []
    app.start()
    with pytest.raises(NodeStartError):
        app.start()
    app.close()
    app.close()
    with pytest.raises(NodeStartError):
        app.start()


@pytest.mark.parametrize(
    "options",
    [
        {"voters": 2},
        {"standbys": -1},
        {"adjust_interval": 0},
        {"cluster": ["0.0.0.0:1"]},
        {"cluster": ["nonsense"]},
        {"bootstrap": False},
        {"address": "0.0.0.0:9001"},
    ],
)
def test_invalid_arguments_are_refused(tmp_path, options):
    with pytest.raises(NodeError):
        App(**{"data_dir": tmp_path, "address": "127.0.0.1:9001", **options})


@pytest.mark.parametrize(("call", "delay"), [("start", 0.2), ("close", 0.05)])
def test_app_can_be_closed_from_a_signal_handler(hosts, eventually, call, delay):
    app = hosts(1).make(0)
    before = signal.signal(signal.SIGALRM, lambda *_: app.close())
    try:
        if call == "close":
            app.start()
        signal.setitimer(signal.ITIMER_REAL, delay)
        with suppress(NodeStartError):  # on a busy machine the signal may come first
            getattr(app, call)()
        eventually(lambda: app.node.status == "closed")
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)


# --- one cluster for several tests ----------------------------------------------------------------


@pytest.fixture(scope="module")
def module_three(tmp_path_factory):
    with ExitStack() as stack:
        three = Hosts(3, tmp_path_factory.mktemp("three"), stack, **STEADY)
        write(three.start()[1], "kept")
        # Here, since tests replace the founder, which has this id in go-dqlite.
        assert 0x2DC171858C3155BE not in {app.id for app in three.apps}
        yield three


@pytest.fixture
def three(module_three, eventually):
    """Three voters that were started at once, with the row `kept`; tests leave all running."""
    eventually(lambda: module_three.roles() == [VOTER] * 3)
    return module_three


def test_apps_started_together_form_one_cluster(three):
    assert len({app.id for app in three.apps}) == 3
    assert all(app.is_ready and app.node.is_running for app in three.apps)
    for number, app in enumerate(three.apps):
        write(app, f"book {number}")
    assert [read(app) for app in three.apps] == [["book 0", "book 1", "book 2", "kept"]] * 3


def test_yaml_files_have_the_format_of_go_dqlite(three, eventually):
    members = [{"ID": app.id, "Address": app.address, "Role": 0} for app in three.apps]

    def content(path):
        return yaml.safe_load(path.read_text())

    def is_complete(app, me):
        listed = sorted(content(app.data_dir / "cluster.yaml"), key=str)
        return listed == sorted(members, key=str) and content(app.data_dir / "info.yaml") == me

    for app, me in zip(three.apps, members, strict=True):
        eventually(lambda app=app, me=me: is_complete(app, me))
        assert not (app.data_dir / "join").exists()
        files = [app.data_dir / name for name in ("cluster.yaml", "info.yaml")]
        assert {stat.S_IMODE(path.stat().st_mode) for path in files} == {0o600}


def test_a_change_of_role_stores_the_id_with_which_the_member_runs(eventually):
    with LocalCluster(2) as cluster, Client(cluster.addresses) as client:
        follower = cluster.members[1]
        info = follower.data_dir / "info.yaml"
        wanted = {"ID": follower.id, "Address": follower.address, "Role": int(Role.VOTER)}
        eventually(lambda: yaml.safe_load(info.read_text()) == wanted)
        info.write_text(yaml.safe_dump(wanted | {"ID": follower.id ^ 1}))

        client.assign(follower.id, Role.STANDBY)
        eventually(lambda: yaml.safe_load(info.read_text()) == wanted | {"Role": int(Role.STANDBY)})


@pytest.mark.parametrize("lost", [0, 2])
def test_wiped_member_rejoins_with_a_new_id(three, lost, eventually):
    earlier, rows = three.apps[lost].id, read(three.apps[1])
    three.lose(lost)
    (app,) = three.start([lost])
    assert app.id != earlier
    eventually(lambda: three.roles() == [VOTER] * 3)
    assert read(app) == rows


def test_member_that_lost_only_its_log_rejoins_with_a_new_id(three, eventually):
    """Its log is lost: as the same voter as before, it could vote rows away."""
    app = three.apps[0]
    earlier, rows = app.id, read(app)
    app.close()
    wipe(app)
    (app,) = three.start([0], cluster=[])
    assert app.id != earlier
    eventually(lambda: three.roles(1) == [VOTER] * 3)
    assert read(app) == rows


def test_close_hands_over_leadership_and_restart_needs_no_member_list(three):
    ids, rows, leader = [app.id for app in three.apps], read(three.apps[1]), three.leader()
    three.apps[leader].close()
    with three.apps[leader - 1].client() as client:
        assert client.health(10).leader not in (
            None,
            three.addresses[leader],
        )  # without an election
    assert three.roles(leader - 1) == [VOTER] * 3
    for app in three.apps:
        app.close()
    after = three.start(cluster=[])
    assert [app.id for app in after] == ids
    assert read(after[2]) == rows
