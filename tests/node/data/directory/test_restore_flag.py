"""Where a restore puts a member, and what it leaves if it fails."""

from __future__ import annotations

from contextlib import closing

import pytest

from dqlite_dbapi import connect
from dqlite_node import App
from dqlite_node.cli.time_format import NEWEST
from dqlite_node.data.directory.restore_flag import restoring
from dqlite_node.errors import ArchiveError
from dqlite_node.restore.restore import restore_member
from tests.support.directories import content_of, put_files, sql_in, url_in

CREATE, INSERT, SELECT = "CREATE TABLE t AS SELECT 1", "INSERT INTO t VALUES (2)", "SELECT * FROM t"


@pytest.mark.slow
def test_restored_private_member_continues_its_archive(data_dir, tmp_path, caplog):
    (archive := tmp_path / "archive").mkdir()
    with App(data_dir, archive=archive):
        sql_in(data_dir, CREATE)
    with pytest.raises(ArchiveError, match="contains an archive"):
        restore_member(str(archive), archive, "", NEWEST)
    restore_member(str(archive), new := tmp_path / "new", "", NEWEST, continues_archive=True)
    with App(new, archive=archive):
        sql_in(new, INSERT)
    restore_member(str(archive), tmp_path / "last", "", NEWEST)
    assert sql_in(tmp_path / "last", SELECT) == [(1,), (2,)]
    assert "is now private" not in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("is_private", [True, False], ids=["private", "address"])
def test_restore_keeps_user_files_and_refuses_to_overwrite_a_member(
    data_dir, tmp_path, addresses, is_private
):
    mine = put_files(new := tmp_path / "new", "sales.csv", "base/notes", "history/notes")
    address = "" if is_private else addresses[0]
    sql_in(data_dir, CREATE)
    restore_member(str(data_dir), new, address, NEWEST)
    with closing(connect(url_in(data_dir))) as original:
        assert sql_in(new, INSERT, SELECT) == [(1,), (2,)]
        assert original.execute(SELECT).fetchall() == [(1,)]
    assert mine.items() <= (saved := content_of(new)).items()
    with pytest.raises(ArchiveError, match="has a member's files") as refusal:
        restore_member(str(data_dir), new, address, NEWEST)
    assert "move this folder away" in refusal.value.hint
    assert content_of(new) == saved


def test_a_failed_restore_leaves_only_the_users_files(tmp_path):
    (archive := tmp_path / "archive").mkdir()
    put_files(new := tmp_path / "new", "sales.csv")
    with pytest.raises(ArchiveError):
        restore_member(str(archive), new, "", NEWEST)
    assert list(new.iterdir()) == [new / "sales.csv"]


def test_hint_for_an_unfinished_restore_says_to_empty_only_the_subfolder(tmp_path):
    put_files(tmp_path, "sales.csv")
    with restoring(tmp_path, wants_subfolder=False), pytest.raises(ArchiveError) as refusal:
        restore_member(str(tmp_path / "archive"), tmp_path, "", NEWEST)
    assert f"empty {tmp_path / 'member.dqlite'} and" in refusal.value.hint
