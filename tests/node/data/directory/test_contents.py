from __future__ import annotations

import errno
import os
import stat
import subprocess
import sys
import threading

import pytest

from dqlite_node import NodeStartError
from dqlite_node.data.directory.contents import (
    DirectoryLock,
    Identity,
    begin_join,
    end_join,
    generate_id,
    is_joining,
    prepare_directory,
    read_identity,
    write_identity,
)
from dqlite_node.data.directory.foreign_files import own_files

pytestmark = pytest.mark.slow


def test_identity_file_has_the_format_of_go_dqlite(tmp_path):
    identity = Identity(2**64 - 1, "db1.example.org:9001", 2)
    write_identity(tmp_path, identity)
    text = (tmp_path / "info.yaml").read_text()
    assert text == "ID: 18446744073709551615\nAddress: db1.example.org:9001\nRole: 2\n"
    assert read_identity(tmp_path) == identity
    assert stat.S_IMODE((tmp_path / "info.yaml").stat().st_mode) == 0o600
    assert [path.name for path in tmp_path.iterdir()] == ["info.yaml"]


def test_missing_identity_file_reads_as_none(tmp_path):
    assert read_identity(tmp_path) is None


@pytest.mark.parametrize("text", ["", "[]", "ID: x\nAddress: a\nRole: 0\n", "ID: 1\n", ": :\n\t"])
def test_malformed_identity_file_is_named_in_the_error(tmp_path, text):
    (tmp_path / "info.yaml").write_text(text)
    with pytest.raises(NodeStartError) as caught:
        read_identity(tmp_path)
    assert str(tmp_path / "info.yaml") in str(caught.value)


def test_generated_ids_differ():
    ids = {generate_id() for _ in range(100)}
    assert len(ids) == 100
    assert all(1 < each < 2**63 for each in ids)


def test_join_flag_is_set_and_cleared(tmp_path):
    assert not is_joining(tmp_path)
    begin_join(tmp_path)
    assert is_joining(tmp_path)
    assert (tmp_path / "join").read_bytes() == b""
    end_join(tmp_path)
    end_join(tmp_path)
    assert not is_joining(tmp_path)


def test_the_lock_excludes_this_process_and_others(tmp_path):
    lock = DirectoryLock(tmp_path)
    code = (
        f"from dqlite_node.data.directory.contents import *; DirectoryLock(Path({str(tmp_path)!r}))"
    )
    with pytest.raises(NodeStartError):
        DirectoryLock(tmp_path)
    assert subprocess.run([sys.executable, "-c", code], check=False, capture_output=True).returncode
    lock.release()
    subprocess.run([sys.executable, "-c", code], check=True)
    DirectoryLock(tmp_path).release()


def test_directory_lock_waits_for_the_previous_holder(tmp_path):
    """It was killed, and its member still hands over."""
    threading.Timer(0.5, DirectoryLock(tmp_path).release).start()
    DirectoryLock(tmp_path, 20).release()


def test_user_files_named_like_log_files_are_left_alone(make_node):
    """A job writes them to the only folder in which the service may write."""
    with make_node() as member:
        member.open_db("app")
        member.exec("CREATE TABLE t (a)")
    names = ("2026-12-31.db", "snapshot-2026-12-31.db", "open-orders.db")
    for name in names:
        (member.data_dir / name).write_text(name)
    with make_node() as again:
        again.open_db("app")
        assert again.query("SELECT * FROM t") == []
    assert [(member.data_dir / name).read_text() for name in names] == list(names)


def test_leftover_temporary_file_is_recognised_as_the_members_own(tmp_path, monkeypatch):
    """Without O_TMPFILE, as on NFS, such a file has a name for a moment."""
    real = os.open

    def without_unnamed_files(path, flags, *arguments, **options):
        if flags & os.O_TMPFILE == os.O_TMPFILE:
            raise OSError(errno.EOPNOTSUPP, "not supported")
        return real(path, flags, *arguments, **options)

    with monkeypatch.context() as patched:
        patched.setattr(os, "open", without_unnamed_files)
        patched.setattr(os, "unlink", lambda _: None)
        prepare_directory(tmp_path)
    (left,) = tmp_path.iterdir()
    assert own_files(tmp_path) == [left]
