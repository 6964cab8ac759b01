"""An archive grows with what is written, and regular work does not grow with the archive."""

from __future__ import annotations

from collections import Counter
from types import SimpleNamespace

import pytest

from dqlite_node.archive import owner
from dqlite_node.archive import writer as writer_module
from dqlite_node.archive.base_backups import BaseBackups
from dqlite_node.archive.branches import add_branch
from dqlite_node.archive.generation import Generation
from dqlite_node.archive.objects import BaseBackup, Cluster, Position, Start
from dqlite_node.archive.owner import NotOwner
from dqlite_node.archive.peer_queries import Peers
from dqlite_node.data.base.checkpoint_record import CheckpointRecord
from dqlite_node.restore.archive_reader import Archive
from tests.node.archive.made_up import store_base
from tests.node.archive.test_damage import write

pytestmark = pytest.mark.slow

SEGMENTS_IN_A_WEEK = 860_000  #: at two commits a second


@pytest.mark.parametrize(("segment_size", "fewest", "most"), [(500, 20, 40), (7000, 50, 80)])
def test_week_of_small_commits_needs_few_base_backups(make_node, segment_size, fewest, most):
    """Even 80 bases of a database of 30 MB take only 2.4 GB."""
    files = SimpleNamespace(cached_size=30_000_000)
    settings = make_node()._settings
    backups = BaseBackups(settings, SimpleNamespace(base=files), lambda: None)
    count = 0
    for segments in range(100, SEGMENTS_IN_A_WEEK, 100):
        at, size = segments * 700_000, segments * segment_size
        files.checkpoint = CheckpointRecord(index=segments, at=at)
        position = Position(1, Start(1, 0, 0, 0), segments + 1, size, segments)
        if backups._is_due(position):
            base = BaseBackup("", segments, at, segments, at, [], [], size, segments)
            backups._known = position.key, base
            count += 1
    assert fewest <= count <= most


@pytest.fixture
def writer(log, make_writer):
    """Has stored five bases, and knows the last."""
    writer = make_writer()
    for _ in range(5):
        write(log, writer)
        store_base(log, writer)
    writer._backups._step()
    return writer


def audit(writer):
    writer._next_audit = 0
    writer._write()


def costly(requests):
    """Return the listings of large folders, and the bases that were read."""
    listed = [name for kind, name in requests if kind == "names" and "term" not in name]
    bases = {name for kind, name in requests if kind == "read" and "/base/" in name}
    return [each for each in listed if each != "generation/"], len(bases)


def test_audit_lists_no_objects_and_reads_one_base_backup(writer, requests):
    requests.clear()
    audit(writer)
    assert costly(requests) == ([], 1)


@pytest.mark.parametrize("is_listing_due", [False, True])
def test_the_audit_finds_deleted_objects(writer, folder, caplog, is_listing_due):
    """Lifecycle rules delete records too. Other losses are found by the hourly listing."""
    lost = folder.glob("*/data/*/*" if is_listing_due else "*/base/*")
    for path in [min(folder.glob("*/log/*")), *lost]:
        path.unlink()
    if is_listing_due:
        writer._next_listing -= writer_module.AUDIT_INTERVAL
    for _ in range(2):
        audit(writer)
    assert "has deleted contents that it needs" in caplog.text
    assert writer._position.generation == 2


def test_audit_rereads_a_forked_archive_only_after_a_change(writer, folder, requests):
    archive = Archive(str(folder))
    branch = archive.branch(add_branch(archive, 1))
    for _ in range(2):
        audit(writer)
    assert "branch-1 has no commit yet" in writer._fork
    assert "branch-0 from this cluster (to keep it" in writer._fork
    requests.clear()
    audit(writer)
    assert costly(requests) == ([], 1)

    term = Generation(archive, 1).term
    branch.put_term(1, term)
    branch.begin(1, term.start)
    audit(writer)
    assert writer._fork.count("to keep it") == 2


def test_a_refused_cluster_does_not_list_the_log_again(
    log, folder, make_writer, monkeypatch, requests
):
    monkeypatch.setattr(Peers, "cluster", lambda _: Cluster((1,), 1))
    write(log, make_writer())
    monkeypatch.setattr(Peers, "cluster", lambda _: Cluster((2,), 2))
    monkeypatch.setattr(Peers, "leader_of", lambda *_: "db1:9001")
    monkeypatch.setattr(owner, "MIN_PAUSE", 0)
    monkeypatch.setattr(owner, "MAX_PAUSE", 0)
    other = make_writer()
    for _ in range(3):
        requests.clear()
        with pytest.raises(NotOwner, match="seen running"):
            other._write()
    assert costly(requests) == ([], 0)

    monkeypatch.setattr(Peers, "leader_of", lambda *_: "")
    write(log, other)
    assert other._position.generation == 2


def test_more_base_backups_add_no_listing_requests_to_a_check(log, writer, folder, requests):
    def listings():
        requests.clear()
        assert Archive(str(folder)).check()
        return Counter(name for kind, name in requests if kind == "names")

    before = listings()
    for _ in range(5):
        write(log, writer)
        store_base(log, writer)
    assert listings() == before
