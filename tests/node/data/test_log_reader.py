"""Reading the files of a member that goes on writing them."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from dqlite_node.data.log_reader import RemoteFiles


def test_a_file_that_a_member_writes_between_two_requests():
    """It was taken for an empty one, when a member wrote its first mark during a restore."""
    files = {}

    def read_file(_address, name, start, _end, write):
        if part := files.get(name, b"")[start:]:
            write(part)
        return start + len(part)

    def list_files(_address):
        files["base/mark"] = b"{}"
        return {name: len(content) for name, content in files.items()}

    remote = RemoteFiles(SimpleNamespace(read_file=read_file, files=list_files), "member:9001")
    assert remote.read("base/mark") == b"{}"
    assert remote.read("base/mark", 2) == b""
    with pytest.raises(FileNotFoundError):
        remote.read("base/0")
