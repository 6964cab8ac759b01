"""A removed database leaves the files of all members, and going back in time still finds it."""

from __future__ import annotations

import random
import shutil
import sqlite3
import time
from contextlib import closing

import pytest

from dqlite_dbapi import Client, OperationalError, connect
from dqlite_dbapi.backup import dump as dump_module
from dqlite_dbapi.options import FREE_PLACE, MEMBERS_DATABASE, parse
from dqlite_dbapi.snapshot import dump
from dqlite_dbapi.wire.log import PAGE, Kind, Transaction
from dqlite_node import LocalCluster, Node
from dqlite_node.data.checkpoint import apply as base_module
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.history import store as history_module
from dqlite_node.data.history.store import History
from dqlite_node.data.log.segments import closed_segments
from dqlite_node.errors import ArchiveError
from dqlite_node.local_cluster import reserve_port
from dqlite_node.restore.restore import restore_file, restore_member, survey
from tests.node.archive.test_archive import PATIENT_STOP
from tests.support.killed import killed_at
from tests.support.plain import plain_with_short_log

pytestmark = pytest.mark.slow

KEPT = 1 << 20  #: so that the log has many segments, of 256 kB, and is cut soon


def write(addresses, name, label, count=1, size=100):
    """Add rows that begin with `label`, each in a transaction of its own."""
    with closing(connect(addresses, name, autocommit=True)) as connection:
        connection.execute("CREATE TABLE IF NOT EXISTS t (a, b)")
        for _ in range(count):
            connection.execute("INSERT INTO t VALUES (?, randomblob(?))", [label, size])


def drop(addresses, name):
    with Client(addresses) as client:
        client.drop_database(name)


def labels(path):
    """The labels in a file, which has to be intact, and how many rows have each."""
    with closing(sqlite3.connect(f"{path.as_uri()}?immutable=1", uri=True)) as connection:
        assert connection.execute("PRAGMA integrity_check").fetchone() == ("ok",)
        return dict(connection.execute("SELECT a, count(*) FROM t GROUP BY a"))


def has_text(directory, text):
    """Whether a file of the base has it."""
    for path in (directory / "base").iterdir():
        try:
            if text.encode() in path.read_bytes():
                return True
        except FileNotFoundError:
            continue
    return False


@pytest.mark.release
def test_dropped_database_is_erased_from_disk_without_further_writes(make_node, eventually):
    with make_node() as member:
        for name in ("first", "customer", "last"):
            write([member.address], name, f"row of {name}")
    with make_node(node_id=None) as member:
        assert has_text(member.data_dir, "row of customer")
        drop([member.address], "customer")
        eventually(lambda: not has_text(member.data_dir, "customer"))
        write([member.address], "next", "row of next")
    with make_node(node_id=None) as member, Client(member.address) as client:
        assert sorted(client.databases()) == ["first", "last", "next"]
        assert FREE_PLACE not in Base(member.data_dir).checkpoint.databases  # number reused


def test_creating_and_dropping_many_databases_leaves_no_extra_files(make_node, eventually):
    with make_node(kept_log=KEPT) as member:
        for number in range(60):
            write([member.address], f"tenant_{number}", "row", size=20_000)
            if number >= 5:
                drop([member.address], f"tenant_{number - 5}")
        assert len(Base(member.data_dir).checkpoint.databases) <= 7
        for number in range(55, 60):
            drop([member.address], f"tenant_{number}")
        base = Base(member.data_dir)
        eventually(lambda: base.checkpoint.file_numbers.keys() <= {MEMBERS_DATABASE})
        eventually(lambda: len(list(base.folder.glob("*.sums"))) == len(base.checkpoint.databases))


@pytest.mark.parametrize("missed", [1, 50], ids=["by the log", "by a copy"])
def test_returning_member_applies_the_drops_that_it_missed(eventually, missed):
    with (
        LocalCluster(3, kept_log=KEPT, network_latency_ms=200) as cluster,
        Client(cluster.addresses) as client,
    ):
        for name in ("gone", "again", "other"):
            write(cluster.addresses, name, "old row", 5, 100_000)
        away = (cluster.leader_index() + 1) % 3
        member = cluster.members[away]
        eventually(lambda: "again" in Base(member.data_dir).checkpoint.databases)
        cluster.kill(away)
        for name in ("gone", "again", "other"):
            client.drop_database(name)
        write(cluster.addresses, "again", "new row", missed, 100_000)
        cluster.heal(60)
        eventually(lambda: client.databases(member.address) == client.databases())
        eventually(lambda: not has_text(member.data_dir, "old row"))
        client.transfer(member.id)
        with closing(connect(cluster.addresses, "again")) as connection:
            assert connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
            assert connection.execute("SELECT a FROM t").fetchall() == [("new row",)] * missed


def test_snapshot_from_a_plain_libdqlite_leader_removes_a_dropped_database(
    machines_with_plain_leader, eventually
):
    """It lacks the database, which libdqlite would keep."""
    leader, member = machines_with_plain_leader
    write([leader.address], "gone", "old row")
    with Client(leader.address) as client:
        eventually(lambda: "gone" in client.databases(member.address))
        client.assign(member.id, 2)  # a spare gets no log
        client.drop_database("gone")
        lacked = client.inspect(member.address).entries + 1

        def is_cut():
            write([leader.address], "other", "row", 40)
            segments = closed_segments(leader.data_dir)
            return segments and segments[0].first > lacked

        eventually(is_cut)
        client.assign(member.id, 1)
        eventually(lambda: list(client.databases(member.address)) == ["other"])


@pytest.fixture
def machines_with_plain_leader(make_node, addresses, tmp_path):
    """A leader that another program hosts, and a standby of ours."""
    first, second, _ = addresses
    with (
        make_node(first, tmp_path / "leader", 1, launcher=plain_with_short_log(20)) as leader,
        make_node(second, tmp_path / "member", 2) as member,
        Client(first) as client,
    ):
        client.add(2, second, 1)
        yield leader, member


def test_tombstone_left_by_an_older_release_is_removed_at_the_start(make_node, monkeypatch):
    """Older versions leave it in their files when they apply a removal."""
    with make_node() as member:
        for name in ("gone", "stays"):
            write([member.address], name, "row")
        drop([member.address], "gone")
    shutil.rmtree(member.data_dir / "base")
    base = Base(member.data_dir)
    with monkeypatch.context() as patch:
        patch.setattr(Transaction, "removes", False)
        base.follow(base.last_entry, lag=0)
    assert (base.folder / str(base.checkpoint.file_numbers["gone"])).stat().st_size == PAGE
    with make_node(node_id=None) as member, Client(member.address) as client:
        assert list(client.databases()) == ["stays"]
        assert "gone" not in base.checkpoint.databases


def test_dump_fails_if_the_database_is_dropped_meanwhile(
    make_node, eventually, monkeypatch, tmp_path
):
    """It fails: an empty file would pass for a backup."""
    monkeypatch.setattr(dump_module, "_LARGE", 0)
    with make_node(kept_log=KEPT) as member, Client(member.address) as client:
        write([member.address], "app", "row", 20, 100_000)
        eventually(lambda: "app" in Base(member.data_dir).checkpoint.databases)
        with pytest.raises(OperationalError, match="no database 'app'"):
            dump(
                [member.address], tmp_path / "copy", "app",
                progress=lambda *_: client.drop_database("app", missing_ok=True),
            )  # fmt: skip
    assert not (tmp_path / "copy").exists()


# --- going back in time ---------------------------------------------------------------------------


def live(addresses, steps, seed=3):
    """Write to some databases and remove them; return moments, with the labels in each then."""
    chance, now, moments = random.Random(seed), {}, []
    for step in range(steps):
        name = f"tenant_{chance.randrange(4)}"
        if name in now and chance.randrange(3) == 0:
            drop(addresses, name)
            del now[name]
        else:
            count = chance.randrange(1, 5)
            write(addresses, name, step, count, 60_000)
            now[name] = {**now.get(name, {}), step: count}
        moments.append((time.time(), dict(now)))
    return moments


def check(source, moments, path):
    for moment, databases in moments:
        for name in (f"tenant_{number}" for number in range(4)):
            if name in databases:
                restore_file(source, name, path, moment)
                assert labels(path) == databases[name]
            else:
                with pytest.raises(ArchiveError, match="there was no database"):
                    restore_file(source, name, path, moment)


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    """A stopped member without files or history, whose log is whole, and moments in it."""
    directory = tmp_path_factory.mktemp("removal")
    with reserve_port() as port:
        address = f"127.0.0.1:{port.getsockname()[1]}"
        with Node(address, directory, 1, kept_log=8 * KEPT) as member:
            moments = live([address], 32)
    for name in ("base", "history"):
        shutil.rmtree(member.data_dir / name, ignore_errors=True)
    assert closed_segments(member.data_dir)[0].first == 1, "the log was cut"
    return member.data_dir, moments


@pytest.fixture
def stopped(original, tmp_path, monkeypatch):
    """A copy of `original`, without syncs: no test here cuts the power."""
    for name in ("fsync", "fdatasync"):
        monkeypatch.setattr(base_module.os, name, lambda _file: None)
    return shutil.copytree(original[0], tmp_path / "member"), original[1]


def follow(directory):
    base = Base(directory, 0, History(directory, None, 0))
    base.repair()
    for segment in closed_segments(directory):
        base.follow(segment.last, lag=0)
    return base


def check_history(directory, moments, path, every=1):
    """Without the beginning of the log, which alone would do."""
    follow(directory).drop_segments()
    min((directory / "history").glob("0*1-*.[ls][oe]g*")).unlink()
    ((first, _),) = survey(str(directory)).spans
    reached = [each for each in moments if each[0] * 1e6 >= first]
    assert len(reached) > len(moments) // 2
    check(str(directory), reached[::every], path)


@pytest.mark.parametrize("copied", [0, 1 << 30], ids=["linked", "copied"])
def test_dropped_databases_can_be_restored_from_the_history(stopped, monkeypatch, tmp_path, copied):
    monkeypatch.setattr(history_module, "MAX_COPIED", copied)
    directory, moments = stopped
    check_history(directory, moments, tmp_path / "then", every=2)
    assert any((directory / "history").glob("*.removed")) == (not copied)


@pytest.mark.release
@pytest.mark.parametrize("copied", [0, 1 << 30], ids=["linked", "copied"])
def test_kill_while_checkpointing_a_drop_keeps_data_and_history_intact(
    stopped, monkeypatch, tmp_path, copied
):
    """After each, the base and the history are as good as without it."""
    monkeypatch.setattr(history_module, "MAX_COPIED", copied)
    directory, moments = stopped
    calls = [(base_module.os, name) for name in ("unlink", "link")]
    calls += [(base_module, "write_file"), (base_module.DatabaseFile, "resize")]
    number, is_done, tried = 0, False, tmp_path / "tried"
    while not is_done:
        number += 7
        shutil.copytree(directory, tried)
        with killed_at(number, calls, monkeypatch):
            follow(tried)
            is_done = True
        base = follow(tried)
        places = base.checkpoint.file_numbers
        places.pop(MEMBERS_DATABASE, None)
        found = {name: labels(base.folder / str(place)) for name, place in places.items()}
        assert found == moments[-1][1], f"killed before call {number}"
        check_history(tried, moments, tmp_path / "then", every=9)
        shutil.rmtree(tried)
    assert number > 20


def test_drop_is_listed_in_the_history_and_the_state_before_it_is_restorable(make_node, tmp_path):
    with make_node(kept_log=KEPT) as member:
        write([member.address], "app", "row", 3)
        drop([member.address], "app")
        options = parse([member.address], "app")
        (landmark,) = survey(options).landmarks
        assert (landmark.database, landmark.kind) == ("app", Kind.REMOVED)
        restore_file(options, "app", tmp_path / "then", (landmark.at - 1) / 1e6)
    assert labels(tmp_path / "then") == {"row": 3}


def test_dropped_databases_can_be_restored_from_the_archive(make_node, eventually, tmp_path):
    """Also from a copy of the files that has free places, and for a whole member."""
    archive = tmp_path / "archive"
    archive.mkdir()
    with make_node(kept_log=KEPT) as member:
        address = member.address
        for name in ("free", "kept"):
            write([address], name, "row")
        drop([address], "free")
    with make_node(node_id=None, kept_log=KEPT, archive=archive, **PATIENT_STOP) as member:
        eventually(lambda: list(archive.glob("*/base/*")))
        moments = live([address], 8)
    check(str(archive), moments, tmp_path / "then")
    shutil.rmtree(member.data_dir)
    restore_member(str(archive), member.data_dir, address, time.time())
    with make_node(node_id=None) as member, Client(address) as client:
        assert client.databases().keys() == {"kept", *moments[-1][1]}
