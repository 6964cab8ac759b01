"""Going back on members whose clocks jump, from their histories and from the archive."""

from __future__ import annotations

import re
import sysconfig
import threading
import time
from contextlib import ExitStack, closing

import pytest
from click.testing import CliRunner

from dqlite_dbapi import Client, connect
from dqlite_dbapi.cli.main import cli
from dqlite_dbapi.options import parse
from dqlite_dbapi.wire.log import Elapsed, Transaction
from dqlite_node import LocalCluster, Node
from dqlite_node.archive.base_backups import BaseBackups
from dqlite_node.archive.generation import Generation
from dqlite_node.archive.objects import Start
from dqlite_node.data.base.page_changes import now
from dqlite_node.data.checkpoint.checkpointer import Checkpointer
from dqlite_node.data.history.clock_jumps import Jump
from dqlite_node.data.log.packed_segment import PAGE, PackedSegment
from dqlite_node.errors import ArchiveError
from dqlite_node.restore.archive_reader import Archive
from dqlite_node.restore.restore import restore_file, restore_member
from tests.node.archive.test_archive import KEPT, SOON, begin, insert, numbers

pytestmark = pytest.mark.slow

HOUR, DAY = 3600, 86400
needs_monotonic_waits = pytest.mark.skipif(
    not sysconfig.get_config_var("HAVE_SEM_CLOCKWAIT"),
    reason="this Python's threads wait by the time of day, so they oversleep if it is set back",
)


def count_at(source, moment, tmp_path):
    """The number of rows at a moment; 0 if the archive has nothing yet."""
    try:
        restore_file(source, "app", tmp_path / "then", moment)
    except ArchiveError as error:
        if "clock jumped" in error.message:
            raise
        return 0
    return len(numbers(tmp_path / "then"))


def run(*words):
    return CliRunner().invoke(cli, [str(word) for word in words])


def wait_for(moment, eventually):
    """Keep a moment apart from the next transaction, whose stamp may be an early estimate."""
    eventually(lambda: time.time() > moment + 1)
    return moment


@pytest.mark.release
@pytest.mark.parametrize("error", [pytest.param(HOUR, marks=needs_monotonic_waits), -30 * DAY])
def test_restores_hit_the_right_time_after_the_clock_was_temporarily_wrong(
    interposer, folder, tmp_path, eventually, error
):
    """Each moment comes back, also those in between, and when the log has been cut."""
    options = {"archive": folder, "archive_interval": SOON, "kept_log": KEPT}
    with LocalCluster(1, launcher=interposer.launcher, **options) as cluster:
        begin(cluster.addresses)
        moments = [insert(cluster.addresses, 1)]
        with interposer("clock ahead", error):
            moments += [insert(cluster.addresses, 1), insert(cluster.addresses, 1)]
        moments += [insert(cluster.addresses, 1), insert(cluster.addresses, 1)]
        insert(cluster.addresses, 5, 900_000)
        directory = cluster.members[0].data_dir
        eventually(lambda: list(directory.glob("history/0000000000000001-*.log")))
        eventually(lambda: count_at(str(folder), 2.0**40, tmp_path) == 10)
        for source in (parse(cluster.addresses), str(directory), str(folder)):
            assert [count_at(source, each, tmp_path) for each in moments] == [1, 2, 3, 4, 5]
        for place in (directory, folder):
            told = "was 60 min ahead between" if error > 0 else "was 30 days behind between"
            assert told in run("history", place).stdout


@pytest.mark.release
def test_restore_needs_a_stamp_instead_of_a_time_after_the_clock_jumps_back(
    interposer, folder, tmp_path, eventually
):
    """A time is refused, and the stamps that the error and `history` name lead to the rows."""
    options = {"archive": folder, "archive_interval": SOON}
    with ExitStack() as stack, LocalCluster(1, launcher=interposer.launcher, **options) as cluster:
        begin(cluster.addresses)
        insert(cluster.addresses, 20)
        stack.enter_context(interposer("clock ahead", -HOUR))
        moment = insert(cluster.addresses, 1)
        with closing(connect(cluster.addresses, "app", autocommit=True)) as connection:
            connection.execute("DELETE FROM t")
        eventually(lambda: list(folder.glob("*/landmarks/*")))
        for place in (f"dqlite://{cluster.addresses[0]}/app", folder):
            count = ("--format", "csv", "--sql", "SELECT count(*) FROM t")
            when = time.strftime("%F %T", time.localtime(moment)) + f"{moment % 1:.6f}"[1:]
            refused = run("restore", place, "--at", when, *count)
            assert refused.exit_code
            assert "clock jumped back by 60 min" in refused.stderr
            shown = run("history", place).stdout
            assert "clock jumped back by 60 min" in shown
            for text in (refused.stderr, shown[shown.index("|") :]):
                stamp = re.findall(r"stamp:\d+", text)[0]
                assert run("restore", place, "--at", stamp, *count).stdout.split()[-1] == "21"


@pytest.mark.release
def test_clock_skew_between_leaders_never_restores_the_wrong_state(
    interposer, folder, tmp_path, eventually
):
    """No moment is wrong. Those after the correction come back, and mostly all others, too."""
    options = {"archive": folder, "archive_interval": SOON}
    with LocalCluster(
        3, launcher=interposer.launcher, network_latency_ms=100, **options
    ) as cluster:
        begin(cluster.addresses)
        moments = [wait_for(insert(cluster.addresses, 1), eventually)]
        wrong = cluster.members[(cluster.leader_index() + 1) % 3]
        with interposer(f"clock of {wrong.pid}", HOUR), Client(cluster.addresses) as client:
            client.transfer(wrong.id)
            moments.append(wait_for(insert(cluster.addresses, 1), eventually))
            cluster.kill(cluster.members.index(wrong))
        moments += [wait_for(insert(cluster.addresses, 1), eventually) for _ in range(2)]
        eventually(lambda: count_at(str(folder), 2.0**40, tmp_path) == 4)
        for source in (parse(cluster.addresses), str(folder)):
            for count, moment in enumerate(moments, 1):
                try:
                    assert count_at(source, moment, tmp_path) == count
                except ArchiveError:
                    assert count <= 2
        assert "ahead between" in run("history", folder).stdout


@pytest.mark.release
@needs_monotonic_waits
def test_restores_hit_the_right_time_after_a_start_with_the_clock_ahead(
    interposer, folder, tmp_path, eventually
):
    """Stamps stay ahead then, also in a cluster that is restored and goes on in the archive."""
    options = {"archive": folder, "archive_interval": SOON, "launcher": interposer.launcher}
    with LocalCluster(1, **options) as cluster:
        begin(cluster.addresses)
        moments = [insert(cluster.addresses, 1)]
        cluster.stop(0)
        with interposer("clock ahead", 30 * DAY):
            cluster.restart(0)
            moments.append(insert(cluster.addresses, 1))
        moments += [insert(cluster.addresses, 1), insert(cluster.addresses, 1)]
        eventually(lambda: count_at(str(folder), 2.0**40, tmp_path) == 4)
        cluster.stop(0)
        directory, address = cluster.members[0].data_dir, cluster.addresses[0]
        for source in (str(directory), str(folder)):
            assert [count_at(source, each, tmp_path) for each in moments] == [1, 2, 3, 4]
        restore_member(str(folder), tmp_path / "new", address, moments[1], continues_archive=True)
        with Node(address, tmp_path / "new", **options) as member:
            member.wait_ready()
            moments += [insert([address], 5), insert([address], 1)]
            eventually(lambda: count_at(str(folder), 2.0**40, tmp_path) == 8)
    assert [count_at(str(folder), each, tmp_path) for each in moments] == [1, 2, 3, 4, 7, 8]


def _archive_with(tmp_path, *transactions):
    archive = Archive(str(tmp_path))
    archive.begin(1, Start(1, 1, 0, 0))
    pages = {1: memoryview(b"\1" * PAGE)}
    whole = [Transaction("app", pages, 1, n, **each) for n, each in enumerate(transactions, 1)]
    about = {"bytes": 0, "parts": 0}
    archive.put(f"000001/log/{1:016}", *PackedSegment(1, len(whole), whole, about).encode())
    return archive


def test_future_timestamps_of_an_earlier_release_are_reported_as_a_clock_jump(tmp_path):
    _archive_with(tmp_path, {"at": now() - 60 * 10**6}, {"at": now() + HOUR * 10**6})
    with pytest.raises(ArchiveError, match="clock jumped ahead by 60 min"):
        restore_file(str(tmp_path), "app", tmp_path / "then", time.time() - 1)


def test_clock_jump_not_recorded_by_an_earlier_release_is_inferred(tmp_path):
    """It has taken over from a leader whose clock was behind."""
    first, second, third = (now() - seconds * 10**6 for seconds in (30, 20, 10))
    wrong = {"at": second, "offset": -HOUR * 10**6, "elapsed": Elapsed.MEASURED}
    archive = _archive_with(tmp_path, {"at": first}, wrong, {"at": third})
    archive.put_jumps(1, [Jump(first, second, 0, wrong["offset"], True)])
    assert Generation(archive, 1).timeline.timestamp(second + 1, now()) == second + 1


@pytest.mark.parametrize("how", ["measured", "restart", "not in the log yet"])
def test_clock_that_is_ahead_does_not_shorten_retention(make_node, monkeypatch, tmp_path, how):
    true, error = now(), 30 * DAY * 10**6
    later = {
        "measured": {"at": true, "offset": error, "elapsed": Elapsed.MEASURED},
        "restart": {"at": true + error, "elapsed": Elapsed.UNKNOWN},
        "not in the log yet": {"at": true},
    }[how]
    archive = _archive_with(tmp_path, {"at": true - 1}, later)
    if how == "restart":
        archive.put_jumps(1, [Jump(true - 1, true + error, 0, 0, False)])
    monkeypatch.setattr("dqlite_node.archive.base_backups.now", lambda: true + error)
    settings = make_node(archive_keep=7)._settings
    upkeep = BaseBackups(settings, Checkpointer(settings, threading.Event()), lambda: None)
    assert upkeep._kept_since(archive, 1) == pytest.approx(true - 7 * DAY * 10**6, abs=HOUR * 10**6)


def test_retention_period_is_extended_by_the_longest_downtime_only(make_node, tmp_path):
    """A script has run each night."""
    true, day = now(), DAY * 10**6
    archive = _archive_with(tmp_path, {"at": true})
    archive.put_jumps(1, [Jump(at - day, at, 0, 0, False) for at in range(true, 0, -day)[:12]])
    settings = make_node(archive_keep=7)._settings
    upkeep = BaseBackups(settings, Checkpointer(settings, threading.Event()), lambda: None)
    assert upkeep._kept_since(archive, 1) == pytest.approx(true - 8 * day, abs=HOUR * 10**6)


def test_an_archive_can_be_kept_for_ever(make_node, tmp_path):
    archive = _archive_with(tmp_path, {"at": now()})
    settings = make_node(archive_keep=float("inf"))._settings
    upkeep = BaseBackups(settings, Checkpointer(settings, threading.Event()), lambda: None)
    assert upkeep._kept_since(archive, 1) == 0
