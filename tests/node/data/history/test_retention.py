"""The order in which the files of a history are deleted."""

from __future__ import annotations

from dqlite_node.data.history.store import History


def test_undo_file_is_deleted_before_the_log_that_it_needs(tmp_path):
    """It leads back to entry 10, and is useless without the entries from 11 on."""
    folder = tmp_path / "history"
    folder.mkdir()
    files = [(1, 10, "log"), (10, 30, "before"), (11, 20, "log"), (21, 30, "log")]
    paths = [folder / f"{first:016}-{last:016}.{kind}" for first, last, kind in files]
    for path in paths:
        path.write_bytes(bytes(1000))

    for count in (3, 2, 1):
        History(tmp_path, count * 1000, 0).reclaim_space()
        assert sorted(folder.glob("0*")) == paths[-count:]
