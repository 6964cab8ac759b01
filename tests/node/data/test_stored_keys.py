"""Other releases read these records, so renaming or moving a field must not change their bytes."""

from __future__ import annotations

import json

import yaml

from dqlite_node.archive.generation import Generation
from dqlite_node.archive.objects import (
    BaseBackup,
    Checksums,
    Cluster,
    Objects,
    Previous,
    Start,
    Term,
)
from dqlite_node.data.base.checkpoint_record import CheckpointRecord
from dqlite_node.data.lineage import (
    Origin,
    Source,
    Successor,
    read_origin,
    read_successor,
    write_lineage,
)
from dqlite_node.data.overwrite_detection import open_for_changes, update_manifest, write_manifest
from dqlite_node.data.resync_request import ResyncRequest, read_resync, write_resync
from dqlite_node.data.verification_result import CopyStatus, read_copy_status, write_copy_status


def test_checkpoint_record_keeps_its_stored_format():
    record = CheckpointRecord(5, 2, 6, 3, "01", ("app",), 4, 99)
    assert record.to_json().partition(b", ")[2] == (
        b'"index": 5, "term": 2, "begun": 6, "changed": 3, "configuration": "01",'
        b' "databases": ["app"], "transaction": 4, "at": 99}'
    )
    assert CheckpointRecord.from_json(record.to_json()) == record


def test_origin_record_keeps_its_stored_format(tmp_path):
    origin = Origin("moved", "noon", 2, (3,), ("a",), True, ("b",), (Source((4,), 5),))
    write_lineage(tmp_path, 1, origin)
    assert yaml.safe_load((tmp_path / "origin.yaml").read_text()) == yaml.safe_load(
        "{member: 1, how: moved, at: noon, founder: 2, ids: [3], addresses: [a],"
        " is_pending: true, rivals: [b], sources: [{ids: [4], end: 5, is_cloned: false}]}"
    )
    assert read_origin(tmp_path, 1) == origin

    path = tmp_path / "origin.yaml"
    values = yaml.safe_load(path.read_text())
    del values["sources"][0]["is_cloned"]  # as earlier releases wrote it
    path.write_text(yaml.safe_dump(values))
    assert read_origin(tmp_path, 1) == origin


def test_successor_record_keeps_its_stored_format(tmp_path):
    successor = Successor("restored", "noon", 2, ("a",))
    write_lineage(tmp_path, 1, successor)
    assert yaml.safe_load((tmp_path / "replaced.yaml").read_text()) == yaml.safe_load(
        "{member: 1, how: restored, at: noon, founder: 2, addresses: [a]}"
    )
    assert read_successor(tmp_path, 1) == successor


def test_resync_request_keeps_its_stored_format(tmp_path):
    request = ResyncRequest("why", ("a",))
    write_resync(tmp_path, request)
    assert (tmp_path / "base/replace").read_text() == '{"reason": "why", "sources": ["a"]}'
    assert read_resync(tmp_path) == request


def test_copy_status_keeps_its_stored_format(tmp_path):
    status = CopyStatus("why", True, None, False, True, ("app",), False)
    write_copy_status(tmp_path, status)
    assert (tmp_path / "base/finding").read_text() == (
        '{"trouble": "why", "outvoted_in": ["app"], "is_withheld": true, "is_undecided": false,'
        ' "abstains": true, "is_suspect": false}'
    )
    assert read_copy_status(tmp_path) == status


def test_manifest_keeps_its_stored_keys(tmp_path):
    def keys():
        return list(json.loads((tmp_path / "member.files").read_text().splitlines()[0]))

    open_for_changes(tmp_path)
    update_manifest(tmp_path)
    assert keys() == ["committed", "sizes", "phase"]
    write_manifest(tmp_path)
    assert keys() == ["committed", "sizes"]


def test_base_backup_record_keeps_its_stored_format(tmp_path):
    archive, backup = Objects(str(tmp_path)), BaseBackup("f", 1, 2, 3, 4, ["app"], [5], 6, 7)
    archive.put_base(1, backup)
    assert archive.get(f"000001/base/{1:016}") == (
        b'{"folder": "f", "index": 1, "at": 2, "transaction": 3, "transaction_at": 4,'
        b' "databases": ["app"], "pieces": [5], "bytes": 6, "parts": 7}'
    )
    assert Generation(archive, 1).bases == [backup]


def test_term_and_checksum_records_keep_their_field_order(tmp_path):
    archive = Objects(str(tmp_path))
    term = Term(
        number=1,
        cluster=Cluster(members=(2,), founder=3),
        start=Start(first=4, at=5, transaction=6, transaction_at=7),
        previous=Previous(end=8, is_same_log=True, gap=9),
        addresses=("a",),
        home="h",
        refuses_clones=True,
    )
    archive.put_term(1, term)
    archive.put_checksums(1, Checksums(entry=1, stored=2, databases={"app": 3}))
    assert [archive.get(name) for name in archive.names("000001/")] == [
        b'[1, 2, {"app": 3}]',
        b'[1, [[2], 3], [4, 5, 6, 7], [8, true, 9], ["a"], "h", true]',
    ]
