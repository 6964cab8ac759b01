"""An archive knows whose log it has: clusters, deposed leaders, and gaps between generations."""

from __future__ import annotations

import shutil
import time
from contextlib import closing, suppress
from dataclasses import replace

import pytest
from click.testing import CliRunner

from dqlite_dbapi import Client, Role, connect
from dqlite_dbapi.cli.main import cli
from dqlite_node import LocalCluster, Node
from dqlite_node.archive import writer as writer_module
from dqlite_node.archive.base_backups import KEPT_TERMS, remove_older
from dqlite_node.archive.generation import Generation
from dqlite_node.archive.objects import Cluster, Previous, Start, Term
from dqlite_node.archive.peer_queries import Peers
from dqlite_node.binding import libdqlite
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.cluster.peer_client import PeerClient
from dqlite_node.errors import ArchiveError
from dqlite_node.restore.archive_reader import Archive
from dqlite_node.restore.restore import restore_file, restore_member
from tests.node.archive.made_up import check, follow, restored, store_base
from tests.node.archive.test_archive import (
    KEPT,
    PATIENT_STOP,
    SOON,
    begin,
    insert,
    last_number,
    numbers,
)
from tests.node.archive.test_damage import checksum, nearest, refusals, write

pytestmark = pytest.mark.slow


def test_a_restored_cluster_begins_a_generation(make_node, folder, tmp_path, eventually):
    """The archive's base lies behind entries without pages, whose numbers are used again."""
    with make_node() as member:
        begin([member.address])
        with closing(connect([member.address], "app", autocommit=True)) as connection:
            for _ in range(20):
                with connection.lock("job"):
                    pass
    with make_node(archive=folder, archive_interval=SOON):
        eventually(lambda: list(folder.glob("*/base/*")))
    restore_member(
        str(folder), tmp_path / "new", member.address, time.time(), continues_archive=True
    )
    with Node(member.address, tmp_path / "new", archive=folder, archive_interval=SOON) as new:
        new.wait_ready()
        insert([new.address], 10)
        eventually(lambda: last_number(folder, tmp_path / "then") == 10)
        founder = new.id
    assert numbers(tmp_path / "then") == list(range(1, 11))
    assert Generation(Archive(str(folder)), 2).term.cluster == Cluster((founder,), founder)


def test_restored_member_archives_its_writes_even_if_it_stops_at_once(make_node, folder, tmp_path):
    """Its new generation is of no use without a base."""
    with make_node(archive=folder, **PATIENT_STOP) as member:
        begin([member.address])
    restore_member(
        str(folder), tmp_path / "new", member.address, time.time(), continues_archive=True
    )
    with Node(member.address, tmp_path / "new", archive=folder, **PATIENT_STOP) as new:
        new.wait_ready()
        insert([new.address], 1)
    assert last_number(folder, tmp_path / "then") == 1


@pytest.mark.release
@pytest.mark.parametrize(
    ("name", "content"),
    [("origin.yaml", "\0"), ("info.yaml", "\0"), ("info.yaml", "ID: 7\nAddress: {}\nRole: 0\n")],
    ids=["origin.yaml", "info.yaml", "another id"],
)
def test_archiving_continues_if_a_metadata_file_is_damaged_after_the_start(
    make_node, folder, tmp_path, eventually, name, content
):
    with make_node(archive=folder, **PATIENT_STOP) as member:
        begin([member.address])
    restore_member(
        str(folder), tmp_path / "new", member.address, time.time(), continues_archive=True
    )
    folder.rename(tmp_path / "away")
    folder.write_text("not a folder")
    with Node(member.address, tmp_path / "new", archive=folder, archive_interval=SOON) as new:
        new.wait_ready()
        insert([new.address], 3)
        founder = new.id
        (new.data_dir / name).write_text(content.format(new.address))
        folder.unlink()
        (tmp_path / "away").rename(folder)
        eventually(lambda: last_number(folder, tmp_path / "then") == 3)
    assert Generation(Archive(str(folder)), 2).term.cluster == Cluster((founder,), founder)


def test_a_gap_is_filled_from_another_member(make_node, folder, tmp_path, eventually):
    """The leader has copied its data while the archive was away."""
    options = {"archive": folder, "archive_interval": SOON, "kept_log": KEPT}
    with (
        LocalCluster(3, network_latency_ms=200, **options) as cluster,
        Client(cluster.addresses) as client,
    ):
        begin(cluster.addresses)
        insert(cluster.addresses, 1)
        eventually(lambda: last_number(folder, tmp_path / "then") == 1)
        folder.rename(tmp_path / "away")
        away = (cluster.leader_index() + 1) % 3
        cluster.stop(away)
        moment = insert(cluster.addresses, 9)
        insert(cluster.addresses, 6, 900_000)
        leader = cluster.members[cluster.leader_index()]
        eventually(lambda: list(leader.data_dir.glob("history/*1-*.log")))
        cluster.restart(away)
        eventually(lambda: client.verify().is_verified)
        shutil.rmtree(cluster.members[away].data_dir / "history", ignore_errors=True)
        client.transfer(cluster.members[away].id)
        (tmp_path / "away").rename(folder)
        eventually(lambda: last_number(folder, tmp_path / "then") == 16)
    assert Archive(str(folder)).generations() == [1]
    restore_file(str(folder), "app", tmp_path / "then", moment)
    assert len(numbers(tmp_path / "then")) == 10


def test_leadership_is_confirmed_only_for_a_leader_with_a_quorum(folder):
    with LocalCluster(3, network_latency_ms=200) as cluster:
        leader = cluster.leader_index()
        peers = [
            Peers(each._settings, MemberList(each._settings), each.data_dir)
            for each in cluster.members
        ]
        peers[leader].confirm_leadership()
        with pytest.raises(ArchiveError, match="no quorum"):
            peers[leader - 1].confirm_leadership()
        for other in {0, 1, 2} - {leader}:
            cluster.kill(other)
        with pytest.raises(ArchiveError, match="no quorum"):
            peers[leader].confirm_leadership()


def test_a_damaged_leader_is_outvoted_on_the_checksums(eventually):
    with LocalCluster(3, kept_log=KEPT, network_latency_ms=200) as cluster:
        begin(cluster.addresses)
        insert(cluster.addresses, 4, 900_000)
        index = cluster.leader_index()
        leader = cluster.members[index]
        peers, base = (
            Peers(leader._settings, MemberList(leader._settings), leader.data_dir),
            leader.data_dir / "base",
        )
        eventually(lambda: any(each.stat().st_size > 2048 for each in base.glob("*.sums")))
        right = peers.checksums()[1]["app"]  # members may still be storing their tokens
        with max(base.glob("*.sums"), key=lambda each: each.stat().st_size).open("r+b") as file:
            file.seek(1200)
            file.write(b"harm")
        assert peers.checksums()[1]["app"] == right
        cluster.kill(index - 1)
        with suppress(ArchiveError):  # one against one, unless the leader has healed by now
            assert peers.checksums()[1]["app"] == right


def test_freshly_copied_replica_has_no_vote_on_the_checksums(monkeypatch):
    with LocalCluster(3, network_latency_ms=200) as cluster:
        wrong, new, right = cluster.addresses
        member, real = cluster.members[0], PeerClient.profile
        answers = {wrong: {"app": "1"}, new: {"app": "1"}, right: {"app": "2"}}
        monkeypatch.setattr(PeerClient, "checksums", lambda *_: (7, answers))
        monkeypatch.setattr(
            PeerClient, "profile", lambda client, at: replace(real(client, at), abstains=at == new)
        )
        peers = Peers(member._settings, MemberList(member._settings), member.data_dir)
        with pytest.raises(ArchiveError, match="checksums differ at entry 7"):
            peers.checksums()
        answers[wrong], answers[new] = answers[right], answers[wrong]
        assert peers.checksums() == (7, {"app": 2})


def test_disputed_replica_supplies_no_checksums_even_when_it_is_alone(monkeypatch):
    with LocalCluster(1) as cluster:
        begin(cluster.addresses)
        member, real = cluster.members[0], PeerClient.profile
        peers = Peers(member._settings, MemberList(member._settings), member.data_dir)
        assert "app" in peers.checksums()[1]
        monkeypatch.setattr(
            PeerClient, "profile", lambda *given: replace(real(*given), is_undecided=True)
        )
        with pytest.raises(ArchiveError, match="checksums differ"):
            peers.checksums()


def test_a_single_voter_does_not_outvote_its_standby_on_the_checksums(monkeypatch):
    """Three members have this shape, too, while one of them is being replaced."""
    with LocalCluster(2, network_latency_ms=200) as cluster:
        begin(cluster.addresses)
        index = cluster.leader_index()
        leader, real = cluster.members[index], PeerClient.checksums
        with Client(cluster.addresses) as client:
            client.assign(cluster.members[1 - index].id, Role.STANDBY)

        def with_a_wrong_leader(*arguments):
            entry, found = real(*arguments)
            return entry, {**found, leader.address: {**found[leader.address], "app": "1"}}

        peers = Peers(leader._settings, MemberList(leader._settings), leader.data_dir)
        assert "app" in peers.checksums()[1]
        monkeypatch.setattr(PeerClient, "checksums", with_a_wrong_leader)
        with pytest.raises(ArchiveError, match="checksums differ"):
            peers.checksums()


@pytest.mark.parametrize("is_recorded", [True, False], ids=["new", "earlier release"])
def test_restore_points_in_a_gap_are_refused(log, folder, make_writer, is_recorded):
    write(log, make_writer())
    end, archive = log.stamp, Archive(str(folder))
    for _ in range(3):
        log.commit("app", 9)
        log.close()
    writer = make_writer()
    follow(writer._checkpointer.base, log)
    writer._checkpointer.base.history.discard()
    first = log.stamp
    write(log, writer)
    store_base(log, writer, follows=False)
    assert Generation(archive, 2).term.previous == Previous(end, is_same_log=False, gap=end)
    if not is_recorded:
        archive.store.remove([*archive.names("000001/term/"), *archive.names("000002/term/")])
    errors = refusals(archive, log)
    assert list(errors) == [end + 10, end + 20]
    assert all("has a gap" in each.message for each in errors.values())
    assert all(nearest(each) == [end, first] for each in errors.values())
    shown = CliRunner().invoke(cli, ["history", str(folder), "--check"])
    assert (shown.exit_code, shown.stdout.count("from 20")) == (0, 2)
    assert "times since the period above cannot be restored" in shown.stdout


def test_damaged_log_does_not_make_the_leader_begin_endless_generations(
    log, folder, make_writer, monkeypatch
):
    """The base cannot follow either, so each new generation would end at the same entry."""
    writer, archive = make_writer(), Archive(str(folder))
    write(log, writer)
    log.commit("app", 9)
    log.close()
    follow(writer._checkpointer.base, log)
    writer._checkpointer.base.history.discard()
    log.commit("app", 9)
    log.close()
    segment = max(log.directory.glob("0*-0*"))
    content = segment.read_bytes()
    segment.write_bytes(content[:-1])

    def confirm_leadership(_peers):
        assert len(archive.generations()) < 2, "it begins one generation after the other"

    monkeypatch.setattr(Peers, "confirm_leadership", confirm_leadership)
    for _ in range(2):
        with pytest.raises(ArchiveError, match=segment.name) as failure:
            writer._write()
        writer._note_failure(failure.value)
    segment.write_bytes(content)
    writer._write()
    store_base(log, writer)
    assert archive.generations() == [1, 2]
    assert restored(archive, log.stamp) == log.files


@pytest.mark.parametrize(
    ("recorded", "own", "goes_on"),
    [
        (Cluster((1,), 0), Cluster((2, 3), 0), True),
        (Cluster((1,), 1), Cluster((2, 3), 1), True),
        (Cluster((1, 2), 0), Cluster((2, 3), 3), False),
        (Cluster((1, 2), 1), Cluster((2, 3), 3), False),
    ],
    ids=["members replaced", "founder replaced", "recovered", "recovered again"],
)
def test_only_the_same_cluster_continues_a_generation(
    log, make_writer, monkeypatch, recorded, own, goes_on
):
    """Each has the archive's last transaction."""
    for cluster in (recorded, own):
        monkeypatch.setattr(Peers, "cluster", lambda _, cluster=cluster: cluster)
        writer = make_writer()
        write(log, writer)
    assert writer._position.generation == (1 if goes_on else 2)


def lead(writer, monkeypatch, term):
    monkeypatch.setattr(libdqlite, "leader_term", lambda: term)
    writer._step()


def test_deposed_leader_begins_no_generation(log, folder, make_writer, monkeypatch):
    terms = iter([1, 0])
    monkeypatch.setattr(libdqlite, "leader_term", lambda: next(terms))
    make_writer()._step()
    assert Archive(str(folder)).generations() == []


def test_reelected_leader_continues_in_the_newest_generation(log, folder, make_writer, monkeypatch):
    """It has not seen that it was a follower, while another member began a generation."""
    writer, archive = make_writer(), Archive(str(folder))
    lead(writer, monkeypatch, 1)
    archive.begin(2, Start(1, 1, 0, 0))
    lead(writer, monkeypatch, 3)
    assert writer._position.generation == 2
    assert Generation(archive, 2).term.number == 3


@pytest.mark.parametrize("is_recorded", [True, False], ids=["new", "earlier release"])
def test_generation_begun_by_a_deposed_leader_is_skipped(
    log, folder, make_writer, monkeypatch, is_recorded
):
    """Readers pass over it at once, and the leader begins the next one."""
    writer, archive = make_writer(), Archive(str(folder))
    log.commit("app", 2)
    log.close()
    lead(writer, monkeypatch, 5)
    monkeypatch.setattr(writer_module, "AUDIT_INTERVAL", -1)
    write(log, writer)
    start = Start(log.index + 1, log.stamp + 1, log.index, log.stamp)
    write(log, writer)
    if is_recorded:
        archive.put_term(2, Term(4, Generation(archive, 1).term.cluster, start, Previous()))
    archive.begin(2, start)
    check(archive, log)
    assert restored(archive, 2**57) == log.files
    follow(writer._checkpointer.base, log)
    writer._next_audit = 0
    write(log, writer)
    store_base(log, writer, follows=False)
    assert writer._position.generation == 3
    check(archive, log)
    assert archive.check()


@pytest.mark.parametrize("earlier", ["deposed", "successor"])
def test_generation_of_a_deposed_leader_with_a_full_log_hides_no_commit(
    log, folder, make_writer, monkeypatch, earlier
):
    """It has the log from the first entry on. One of the two leaders records no term."""
    writer, archive = make_writer(), Archive(str(folder))
    log.commit("app", 2)
    log.close()
    lead(writer, monkeypatch, 4)
    write(log, writer)
    start = Start(1, log.stamp + 1, 0, 0)
    if earlier == "successor":
        archive.put_term(2, Generation(archive, 1).term._replace(start=start))
    archive.begin(2, start)
    write(log, writer)
    check(archive, log)


def test_archived_checksums_stay_valid_when_later_commits_reuse_entry_numbers(
    log, make_writer, monkeypatch
):
    """A restored cluster of an earlier release goes on in the generation with those entries."""
    writer = make_writer()
    log.commit("app", 2)
    log.close()
    writer._write()
    writer._progress = writer._progress._replace(entry=log.index + 5)
    sums = {"app": checksum(log.files["app"])}
    monkeypatch.setattr(Peers, "checksums", lambda _: (log.index + 5, sums))
    writer._checksums._step()
    log.commit("app", 3)
    log.close()
    writer._write()
    archive = Archive(writer._location)
    assert archive.names("000001/checksums/")
    check(archive, log)
    assert archive.check()


def test_elections_of_an_idle_cluster_leave_few_records(log, folder, make_writer, monkeypatch):
    writer, archive = make_writer(), Archive(str(folder))
    for term in range(1, KEPT_TERMS + 3):
        lead(writer, monkeypatch, term)
    remove_older(archive, time.time())
    assert len(archive.names("000001/term/")) == KEPT_TERMS
    assert Generation(archive, 1).term.number == term


def test_restore_is_verified_against_the_members_checksums(folder, tmp_path):
    """By checksums of a real member, whatever it has done to its databases."""
    options = {"archive": folder, "archive_interval": SOON, "kept_log": KEPT, **PATIENT_STOP}
    with LocalCluster(1, **options) as cluster:
        begin(cluster.addresses)
        fill = "INSERT INTO t (b) SELECT randomblob(20000) FROM json_each('[1,2,3,4,5,6,7,8]')"
        steps = [fill, fill, "DELETE FROM t", "VACUUM", "BEGIN", fill, "DELETE FROM t", "COMMIT"]
        with closing(connect(cluster.addresses, "app", autocommit=True)) as connection:
            for step in steps * 3:
                connection.execute(step)
        for name, statement in (("empty", "VACUUM"), ("gone", "CREATE TABLE t (a)")):
            with closing(connect(cluster.addresses, name, autocommit=True)) as connection:
                connection.execute(statement)
        with Client(cluster.addresses) as client:
            client.drop_database("gone")
        insert(cluster.addresses, 3)
        cluster.stop(0)
    words = [str(folder), str(tmp_path / "new"), "--at", "now", "--address", "127.0.0.1:9001"]
    shown = CliRunner().invoke(cli, ["restore", *words])
    entry = Generation(Archive(str(folder)), 1).tail.segment.last
    assert f"reached entry {entry} of the log; verified by the members' checksums\n" in shown.stdout
    assert Archive(str(folder)).check()
