"""Whichever file of a directory is damaged: the member has all its rows, or says what is wrong."""

from __future__ import annotations

import os
import random
import shutil
from contextlib import closing, nullcontext
from pathlib import Path

import pytest

from dqlite_dbapi import Client, Error, connect
from dqlite_node import Node, NodeError, NodeStartError
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.directory.contents import damage_hint
from dqlite_node.data.directory.file_errors import damaged, start_hint
from dqlite_node.data.log.segments import closed_segments, open_segments
from dqlite_node.data.log.snapshots import Snapshot
from dqlite_node.data.offline.recovery import Recovery
from dqlite_node.local_cluster import reserve_port
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

OPTIONS = {"kept_log": 1 << 20, "min_free": 0, "restart": 0}
ROWS = 63


def used(path):
    return len(path.read_bytes().rstrip(b"\0"))


def flip_a_bit(path):
    content = bytearray(path.read_bytes())
    content[used(path) // 2] ^= 4
    path.write_bytes(content)


DAMAGE = {
    "empty": lambda path: os.truncate(path, 0),
    "half": lambda path: os.truncate(path, used(path) // 2),
    "junk": lambda path: path.write_bytes(random.Random(1).randbytes(path.stat().st_size)),
    "bit": flip_a_bit,
    "unreadable": lambda path: None,
}
FILES = {
    "closed segment": lambda directory: closed_segments(directory)[-1].path,
    "open segment": lambda directory: max(open_segments(directory), key=used),
    **{
        name: lambda directory, name=name: directory / name
        for name in ("base/0", "base/0.sums", "base/mark", "base/committed", "metadata1")
    },
}


@pytest.fixture(scope="module")
def killed(tmp_path_factory):
    """Address and directory of a killed member, with rows in its base and in an open segment."""
    directory = tmp_path_factory.mktemp("damage") / "member"
    with reserve_port() as port:
        address = f"127.0.0.1:{port.getsockname()[1]}"
        with (
            Node(address, directory, **OPTIONS) as member,
            closing(connect(address, "app", autocommit=True)) as connection,
        ):
            connection.execute("CREATE TABLE t (a INTEGER PRIMARY KEY, b)")
            for size in [50_000] * (ROWS - 3) + [5000] * 3:
                connection.execute("INSERT INTO t (b) VALUES (randomblob(?))", [size])
            with Client(address) as client:
                last = client.inspect(address).entries
            base = Base(directory)
            wait_until(lambda: base.checkpoint.index == closed_segments(directory)[-1].last)
            wait_until(lambda: closed_segments(directory)[0].first > 1)
            wait_until(lambda: base._committed() == last)
            member.kill()
        yield address, directory


@pytest.fixture
def directory(killed, tmp_path):
    return Path(shutil.copytree(killed[1], tmp_path / "member"))


@pytest.fixture
def rows(killed, directory, interposer):
    """Start the member, and count its rows."""

    def count(*before):
        launcher = (*before, *interposer.launcher)
        with (
            Node(killed[0], directory, launcher=launcher, **OPTIONS),
            closing(connect(killed[0], "app")) as connection,
        ):
            return connection.execute("SELECT count(*) FROM t").fetchone()[0]

    return count


def outcome(call):
    try:
        return call()
    except (Error, OSError) as error:
        return error


def salvage(directory):
    with Recovery([directory], print, drop_damaged=True) as recovery:
        recovery.carry_out(recovery.prepare())


@pytest.mark.parametrize("damage", DAMAGE)
@pytest.mark.parametrize("file", FILES)
def test_start_with_a_damaged_file_serves_all_rows_or_names_the_file(
    directory, rows, interposer, file, damage
):
    path = FILES[file](directory)
    DAMAGE[damage](path)
    with interposer("bad sectors", path) if damage == "unreadable" else nullcontext():
        found = outcome(rows)
    if found != ROWS:
        assert type(found) is NodeStartError
        assert str(path.relative_to(directory)) in found.message
        assert "move" in found.hint


@pytest.mark.release
@pytest.mark.parametrize("damage", ["half", "junk", "gone"])
@pytest.mark.parametrize("file", ["closed segment", "open segment", "base/0.sums"])
def test_recover_drop_damaged_keeps_the_intact_rows(directory, rows, file, damage):
    DAMAGE.get(damage, Path.unlink)(FILES[file](directory))
    with pytest.raises(NodeStartError, match="recover --drop-damaged"):
        rows()
    salvage(directory)
    assert ROWS - 10 < rows() <= ROWS


@pytest.mark.release
def test_recover_drop_damaged_opens_a_truncated_database(killed, directory, rows, capsys):
    os.truncate(directory / "base" / "0", 100_000)
    with pytest.raises(NodeStartError, match=r"sizes do not match.*recover --drop-damaged"):
        rows()
    salvage(directory)
    assert "pages 25 to " in capsys.readouterr().out
    with Node(killed[0], directory, **OPTIONS), closing(connect(killed[0], "app")) as connection:
        assert connection.execute("SELECT name FROM sqlite_schema").fetchall() == [("t",)]


@pytest.mark.parametrize(
    ("message", "advice"),
    [
        ("raft_init(): io: probe Direct I/O: unsupported file system: 858458f6", "direct I/O"),
        ("raft_start(): io: eventfd: function not implemented", "may be intact"),
        ("raft_start(): io: load open segment open-1: open: stale file handle", "may be intact"),
        ("raft_start(): io: load open segment open-1: data checksum mismatch", "--drop-damaged"),
        ("base/0 (database memory) is damaged: their sizes do not match", "--drop-damaged"),
    ],
)
def test_only_proven_damage_gets_the_hint_for_damage(tmp_path, message, advice):
    hint = start_hint(NodeError(message), str(tmp_path))
    assert advice in hint
    assert ("joins as a new one" in hint) == (advice == "--drop-damaged")


def test_missing_checkpoint_record_prevents_the_start(directory, rows):
    (directory / "base" / "mark").unlink()
    with pytest.raises(NodeStartError, match="base/mark is missing"):
        rows()


@pytest.mark.parametrize(
    "change", ['"index": "7"', '"begun": -1', '"configuration": "xyz"', '"databases": [1]']
)
def test_altered_checkpoint_record_is_reported_as_damaged(directory, change):
    path = directory / "base" / "mark"
    path.write_text(f"{path.read_text()[:-1]}, {change}}}")
    with pytest.raises(NodeStartError, match="base/mark is damaged"):
        Base(directory).checkpoint  # noqa: B018


def test_database_larger_than_the_address_space_opens(directory, rows):
    """The file has holes, which take no room on the disk, and whose checksums are zero, too."""
    pages = (3 << 30) // 4096
    path = directory / "base" / "0"
    with path.open("r+b") as file:
        file.seek(28)
        file.write(pages.to_bytes(4, "big"))
    (directory / "base" / "0.sums").unlink()
    Base(directory).accept_damage()
    os.truncate(path, pages * 4096)
    os.truncate(directory / "base" / "0.sums", pages * 4)
    limit = ("env", "MALLOC_ARENA_MAX=1", "prlimit", f"--as={1 << 30}")
    assert rows(*limit) == ROWS


@pytest.mark.parametrize("damage", ["half", "junk"])
@pytest.mark.parametrize("suffix", ["", ".meta"])
def test_damaged_snapshot_is_named_in_the_error(directory, suffix, damage):
    """As older versions and other programs leave them."""
    Base(directory).write_snapshot()
    (meta,) = directory.glob("snapshot-*.meta")
    path = meta.with_suffix(suffix)
    DAMAGE[damage](path)
    with pytest.raises(NodeError, match=f"{path.name} is damaged"):
        [list(pages) for _, pages in Snapshot(meta.with_suffix("")).databases()]


def test_hint_for_a_missing_file_names_the_data_directory(tmp_path):
    assert damaged(tmp_path / "base" / "0", "it is missing").hint == damage_hint(tmp_path)
