"""A copy that is put over a data directory gives its rows, or an error."""

from __future__ import annotations

import os
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from dqlite_dbapi import Error, OperationalError
from dqlite_dbapi.util.data_directory import member_folder
from dqlite_dbapi.wire.log import Segment
from dqlite_node.cli.time_format import NEWEST
from dqlite_node.data.directory.file_names import MANIFEST, STATE
from dqlite_node.data.log.stale_segments import stale_closed_segments
from dqlite_node.data.offline.recovery import Recovery
from dqlite_node.restore.restore import restore_member, survey
from tests.support.directories import ENDINGS, member_pid, script_in, sql_in
from tests.support.reader import blocks
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

SELECT = "SELECT * FROM t"


@pytest.fixture(scope="module")
def states(tmp_path_factory):
    """Copies of one directory: `old` has the row 1, `new` has 2, `killed` 3, and `last` 4."""
    folder = tmp_path_factory.mktemp("states")
    sql_in(data := folder / "last", "CREATE TABLE t AS SELECT 1 AS n")
    shutil.copytree(data, folder / "old")
    sql_in(data, "UPDATE t SET n = 2")
    shutil.copytree(data, folder / "new")
    script_in(data, "UPDATE t SET n = 3", ending=ENDINGS["kill"])
    wait_until(lambda: member_pid(data) is None)
    shutil.copytree(data, folder / "killed")
    sql_in(data, "UPDATE t SET n = 4")
    return folder


@pytest.fixture
def copy(states, data_dir):
    return lambda name, **more: shutil.copytree(states / name, data_dir, dirs_exist_ok=True, **more)


@pytest.mark.parametrize(
    ("present", "copied", "row"),
    [("new", "old", 1), ("killed", "new", 2), ("killed", "old", 1), ("last", "killed", 3)],
)
def test_older_copy_over_newer_files_is_refused_with_a_working_hint(
    copy, data_dir, present, copied, row
):
    copy(present), copy(copied)
    with pytest.raises(OperationalError, match="a copy was put over it") as raised:
        sql_in(data_dir, SELECT)
    for name in shlex.split(raised.value.hint.partition(": ")[2]):
        (member_folder(data_dir) / name).unlink()
    assert sql_in(data_dir, SELECT) == [(row,)]


@pytest.mark.parametrize(
    ("present", "copied", "row"), [("old", "new", 2), ("new", "killed", 3), ("killed", "last", 4)]
)
def test_newer_copy_over_older_files_opens(copy, data_dir, present, copied, row):
    copy(present), copy(copied)
    assert sql_in(data_dir, SELECT) == [(row,)]


@pytest.mark.parametrize(("statement", "row"), [("UPDATE t SET n = 5", 5), (SELECT, 3)])
def test_copy_taken_before_the_member_has_stopped_opens(copy, data_dir, tmp_path, statement, row):
    """The member is paused, so it has not noticed that its program has ended."""
    backup = shutil.copytree(copy("killed"), tmp_path / "backup")
    pause = f"""
from dqlite_dbapi.network.local_accounts import Peer
from dqlite_node import channel
channel = channel.connect({str(data_dir)!r})
os.kill(Peer.of(channel).pid, {signal.SIGSTOP:d}), os._exit(0)
"""
    script_in(data_dir, statement, ending=pause)
    try:
        shutil.copytree(data_dir, backup, dirs_exist_ok=True)
    finally:
        os.kill(member_pid(data_dir), signal.SIGCONT)
    assert sql_in(backup, SELECT) == [(row,)]


def test_newer_copy_over_a_backup_that_was_queried_opens(copy, data_dir):
    assert sql_in(copy("new"), SELECT) == [(2,)]
    assert sql_in(copy("killed"), SELECT) == [(3,)]


def test_copy_of_a_read_only_run_put_over_later_data_is_refused(copy, data_dir, tmp_path):
    backup = tmp_path / "backup"
    copying = f"os.system({shlex.join(['cp', '-a', str(data_dir), str(backup)])!r})"
    script_in(copy("new"), SELECT, ending=copying)
    script_in(data_dir, "DELETE FROM t", ending=ENDINGS["SIGTERM"])
    wait_until(lambda: member_pid(data_dir) is None)
    shutil.copytree(backup, data_dir, dirs_exist_ok=True)
    with pytest.raises(OperationalError, match="a copy was put over it"):
        sql_in(data_dir, SELECT)


def test_a_stale_open_segment_is_refused_without_any_other_sign(copy, states, data_dir):
    shutil.copy(member_folder(states / "killed") / "open-1", member_folder(copy("last")))
    with pytest.raises(OperationalError, match="a copy was put over it"):
        sql_in(data_dir, SELECT)


def test_a_backup_without_a_manifest_is_rescued(data_dir, tmp_path):
    """0.3.0 left it empty after a killed program. The first night fills several segments."""
    large = [
        "CREATE TABLE t (n)",
        "CREATE TABLE b (x)",
        *["INSERT INTO b VALUES (zeroblob(7e5))"] * 6,
    ]
    for night, first in enumerate((large, [], [])):
        script_in(data_dir, *first, f"INSERT INTO t VALUES ({night})", ending=ENDINGS["SIGTERM"])
        wait_until(lambda: member_pid(data_dir) is None)
        os.truncate(member_folder(data_dir) / MANIFEST, 0)
        shutil.copytree(data_dir, tmp_path / "backup", dirs_exist_ok=True)
    with pytest.raises(OperationalError, match="a copy was put over it") as raised:
        sql_in(tmp_path / "backup", SELECT)
    assert f"delete {STATE}* in a copy" in raised.value.hint
    (recipe,) = blocks(Path(__file__).parents[3] / "docs/reference/directory.md", "sh")
    env = {**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    said = subprocess.check_output(
        ["sh", "-ec", recipe.code], cwd=tmp_path, env=env, stderr=subprocess.STDOUT, text=True
    )
    assert "so check the data: open-" in said
    assert sql_in(tmp_path / "rescued", SELECT) == [(0,), (1,), (2,)]


def test_a_rescue_warns_even_if_no_segment_looks_stale(copy, data_dir, tmp_path, caplog):
    for name in ("new", "old"):
        copy(name, ignore=shutil.ignore_patterns(f"{STATE}*"))
    os.truncate(member_folder(data_dir) / MANIFEST, 0)
    restore_member(str(data_dir), tmp_path / "restored", "", NEWEST)
    assert caplog.text.count("rows may be wrong") == 1
    for directory in (data_dir, data_dir, tmp_path / "restored"):
        sql_in(directory, SELECT)
        assert caplog.text.count("rows may be wrong") == 2


def test_a_restore_leaves_out_stale_segments(copy, data_dir, tmp_path):
    for name in ("killed", "last"):
        copy(name, ignore=shutil.ignore_patterns(f"{STATE}*"))
    restore_member(str(data_dir), tmp_path / "restored", "", NEWEST)
    assert sql_in(tmp_path / "restored", SELECT) == [(4,)]


def test_merged_and_deleted_segments_are_stale():
    stale = [Segment.name_of(*each) for each in ((1, 2), (5, 5), (6, 7), (8, 9))]
    current = [Segment.name_of(*each) for each in ((5, 9), (10, 12), (13, 14))]
    assert sorted(stale_closed_segments(stale + current, saved=12)) == stale


@pytest.mark.parametrize(
    ("present", "copied", "missing"),
    [
        ("new", "killed", ("open-1",)),
        ("old", "new", ("0",)),
        ("new", "old", (MANIFEST, f"{STATE}*")),
    ],
    ids=["without its open segment", "interrupted", "of an earlier release"],
)
def test_unverifiable_copy_is_refused_by_start_history_and_recovery(
    copy, data_dir, present, copied, missing
):
    copy(present), copy(copied, ignore=shutil.ignore_patterns(*missing))
    with pytest.raises(OperationalError, match="a copy was put over it"):
        sql_in(data_dir, SELECT)
    with pytest.raises(Error, match="a copy was put over it"):
        survey(str(data_dir))
    with Recovery([data_dir], print) as recovery, pytest.raises(Error, match="put over it"):
        recovery.prepare()


def test_damaged_manifest_does_not_prevent_the_start(copy, data_dir):
    copy("old")
    path = member_folder(data_dir) / MANIFEST
    path.write_text(path.read_text().replace('"committed": ', '"committed": 9'))
    assert sql_in(data_dir, SELECT) == [(1,)]
