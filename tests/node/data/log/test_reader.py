"""Reading the files of a member that goes on writing them."""

from __future__ import annotations

from contextlib import closing
from types import SimpleNamespace

import pytest

from dqlite_dbapi import connect
from dqlite_dbapi.wire.log import PAGE, Segments
from dqlite_node import LocalCluster
from dqlite_node.data.directory.file_names import HISTORY
from dqlite_node.data.log.reader import ALL, LocalFiles, LogReader, RemoteFiles

pytestmark = pytest.mark.slow


def test_remote_file_created_between_two_requests_is_not_read_as_empty():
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


@pytest.fixture
def folder(tmp_path):
    """The directory of a stopped member with several closed segments."""
    with (
        LocalCluster(1, directory=tmp_path, kept_log=1 << 20) as cluster,
        closing(connect(cluster.addresses, autocommit=True)) as connection,
    ):
        connection.execute("CREATE TABLE t (a)")
        for _ in range(30):
            connection.execute("INSERT INTO t VALUES (randomblob(100000))")
    return cluster.members[0].data_dir


@pytest.mark.parametrize("is_moved", [False, True])
def test_the_files_are_listed_again_only_if_a_segment_has_gone(folder, is_moved):
    """With a long history, a listing for each segment would let the archive fall behind."""
    listings = []
    first, second, *_, last = Segments.of(LocalFiles(folder).names()).closed

    class Files(LocalFiles):
        def names(self):
            listings.append(super().names())
            if is_moved and len(listings) == 2:
                (folder / HISTORY).mkdir(exist_ok=True)
                kept = folder / HISTORY / f"{second.first}-{second.last}.segment"
                (folder / second.name).rename(kept)
            return listings[-1]

    reader, entries = LogReader(LocalFiles(folder)), range(first.first, last.last + 1)
    expected = [each for entry in entries for each in reader.read(entry - 1, entry, ALL)[1]]
    assert expected
    assert LogReader(Files(folder)).read(first.first - 1, last.last, ALL) == (last.last, expected)
    assert len(listings) == (4 if is_moved else 2)


def test_reader_resumes_a_segment_where_it_stopped(folder):
    """A limit counts pages, and a batch has a little more than these: so `read` goes round."""
    reads = []

    class Files(LocalFiles):
        def read(self, name, start=0, size=None):
            reads.append((name, start))
            return super().read(name, start, size)

    segment = Segments.of(LocalFiles(folder).names()).closed[1]
    _, (one, two, *_) = LogReader(LocalFiles(folder)).read(segment.first - 1, segment.last, ALL)
    most = len(one.pages) * PAGE + 1
    assert LogReader(Files(folder)).read(segment.first - 1, segment.last, most)[1] == [one, two]
    assert len(reads) == len(set(reads)) == 2
