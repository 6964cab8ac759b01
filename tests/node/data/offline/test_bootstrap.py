from __future__ import annotations

import struct

import pytest

from dqlite_node.data.directory.contents import Identity, write_identity
from dqlite_node.data.offline.bootstrap import bootstrap_cluster, undo_bootstrap
from tests.support.syncs import syncs

pytestmark = pytest.mark.slow

FIRST_TERM = struct.pack("<4Q", 1, 1, 1, 0)


def test_bootstrap_member_keeps_its_id_after_a_temporary_write_error(machines, eventually):
    """For a moment the founder's directory has a folder in the place of a file."""
    two = machines(2)
    number = min((0, 1), key=two.addresses.__getitem__)
    founder, other = two.node(number), two.node(1 - number)
    founder.start()
    obstacle = two.folders[number] / "info.yaml"
    obstacle.unlink()
    obstacle.mkdir()
    other.start()
    eventually(lambda: "IsADirectoryError" in founder.trouble)
    obstacle.rmdir()
    founder.wait_ready(20)
    before = founder.id
    founder.stop()
    founder.start()
    assert founder.id == before


def test_bootstrap_flag_is_fsynced_first_and_removed_last(tmp_path, monkeypatch):
    (tmp_path / "join").touch()
    with syncs(monkeypatch) as synced:
        bootstrap_cluster(Identity(7, "127.0.0.1:1", 0), tmp_path)
    assert {"join", "founding"} in synced.names
    flags = [names & {"join", "founding"} for names in synced.names]
    assert flags[-2:] == [{"founding"}, set()]


def test_bootstrap_leaves_no_promise_that_would_delay_an_election(tmp_path):
    (tmp_path / "join").touch()
    bootstrap_cluster(Identity(7, "127.0.0.1:1", 0), tmp_path)
    assert not (tmp_path / "member.promise").exists()


def test_member_starts_after_a_kill_in_the_middle_of_its_bootstrap(make_node):
    """libdqlite itself founds the cluster of a member with id 1; it never had a leader then."""
    member = make_node(node_id=1)
    member.data_dir.mkdir()
    write_identity(member.data_dir, Identity(1, member.address, 0))
    (member.data_dir / "metadata1").write_bytes(FIRST_TERM)
    with member:
        member.open_db("library")
        assert member.query("SELECT 1 AS one") == [{"one": 1}]


@pytest.mark.parametrize(("node_id", "folders"), [(2, []), (1, ["base"])])
def test_undo_bootstrap_keeps_a_term_that_no_bootstrap_wrote(tmp_path, node_id, folders):
    """The member may have voted in it, or has lost its log."""
    write_identity(tmp_path, Identity(node_id, "127.0.0.1:1", 0))
    (tmp_path / "metadata1").write_bytes(FIRST_TERM)
    for name in folders:
        (tmp_path / name).mkdir()
    undo_bootstrap(tmp_path)
    assert (tmp_path / "metadata1").read_bytes() == FIRST_TERM
