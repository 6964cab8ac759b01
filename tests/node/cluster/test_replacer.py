"""When a running member may give up its data for a new copy."""

from __future__ import annotations

from dqlite_dbapi import NodeInfo, Role
from dqlite_node.cluster import replacer as replacer_module
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.cluster.replacer import Replacer
from dqlite_node.data.directory import MIB, DiskSpace, write_cluster
from dqlite_node.data.replacement import Replacement, read_replacement
from dqlite_node.settings import Settings

OWN, OTHER = "127.0.0.1:9001", "127.0.0.1:9002"


def test_it_keeps_its_data_without_room_for_the_copy(tmp_path, monkeypatch):
    (tmp_path / "base").mkdir()
    for name in ("0", "1"):
        (tmp_path / "base" / name).write_bytes(bytes(MIB))
    write_cluster(tmp_path, [NodeInfo(2, OTHER, Role.VOTER, False)])
    monkeypatch.setattr(replacer_module, "disk_space", lambda *_: DiskSpace(33 * MIB, 32 * MIB))
    settings, announced = Settings(OWN, OWN, str(tmp_path), None, 1), []
    replacer = Replacer(settings, MemberList(settings), announced.append, dict)
    assert not replacer.begin(Replacement("its copy differs", (OTHER,)))
    assert "needs about 2 MiB of free disk space" in replacer.trouble
    assert (announced[-1], read_replacement(tmp_path)) == (False, None)
