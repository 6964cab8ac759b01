"""A member touches only files that it has made, in both layouts of a data directory."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from contextlib import closing

import pytest

from dqlite_dbapi import OperationalError, connect
from dqlite_dbapi.util.data_directory import LOCK_FILE, SUBFOLDER
from dqlite_node import App, Node
from dqlite_node.data.directory.contents import quarantine
from dqlite_node.data.directory.foreign_files import is_own
from tests.support.directories import ENDINGS, content_of, put_files, script_in, sql_in

pytestmark = pytest.mark.slow

CREATE, SELECT = "CREATE TABLE t AS SELECT 1", "SELECT * FROM t"
#: What a member can leave alone even among its own files.
HARMLESS = (
    *("tmp-results.csv", "2025-01/invoice", "2024-2025", "x" * 200, "snapshot-12-30-2026"),
    *("users.json", "parts.yaml", "history/2025-01.log", "copy/a.txt", "corrupt-rows.csv"),
)
RESERVED = ("next/page.js", "join", "restoring", "open-2025", "tokens.yaml")


def command(*words):
    done = subprocess.run(
        [sys.executable, "-m", *words], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.fixture
def flat(data_dir):
    """A directory that has the member's files in itself."""
    with App(data_dir):
        sql_in(data_dir, CREATE)
    assert (data_dir / "info.yaml").exists()
    return data_dir


def test_app_and_node_find_the_subfolder_that_a_url_created(data_dir, addresses):
    sql_in(data_dir, CREATE)
    with App(data_dir) as app, closing(app.connect("shop")) as db:
        assert db.execute(SELECT).fetchall() == [(1,)]
    with Node(addresses[0], data_dir) as node, closing(connect(addresses[0], "shop")) as db:
        assert db.execute(SELECT).fetchall() == [(1,)]
        member_id = node.id
    assert Node(addresses[0], data_dir).id == member_id
    assert set(os.listdir(data_dir)) == {SUBFOLDER, LOCK_FILE}
    assert all(map(is_own, (data_dir / SUBFOLDER).iterdir()))


@pytest.mark.parametrize("more", ["info.yaml", LOCK_FILE])
def test_a_new_member_leaves_a_used_folder_as_it_is(data_dir, addresses, more):
    mine = put_files(data_dir, *HARMLESS, *RESERVED, "base/models.py", "metadata1", more)
    before = set(os.listdir(data_dir))
    with Node(addresses[0], data_dir) as node:
        node.wait_ready()
    assert mine.items() <= content_of(data_dir).items()
    assert set(os.listdir(data_dir)) == before | {SUBFOLDER, LOCK_FILE}


def test_cluster_yaml_alone_does_not_make_a_folder_a_data_directory(data_dir, addresses):
    put_files(data_dir, "base/sales.csv")
    (data_dir / "cluster.yaml").write_text(f"- Address: {addresses[0]}\n  ID: 7\n  Role: 0\n")
    mine = content_of(data_dir)
    with pytest.raises(OperationalError, match="has no member's files"):
        sql_in(data_dir, SELECT, create="false")
    assert content_of(data_dir) == mine
    assert sql_in(data_dir, CREATE, SELECT) == [(1,)]
    assert mine.items() <= content_of(data_dir).items()


def test_secret_file_and_lost_and_found_do_not_force_a_subfolder(data_dir, addresses):
    put_files(data_dir, "lost+found/1", "keys/secret")
    (data_dir / "keys/secret").write_text(os.urandom(32).hex())
    with Node(addresses[0], data_dir, secret_file=data_dir / "keys/secret"):
        assert (data_dir / "info.yaml").exists()


def test_user_files_added_to_a_data_directory_are_left_alone(
    flat, addresses, tmp_path, caplog, eventually
):
    script_in(flat, "INSERT INTO t VALUES (2)", ending=ENDINGS["kill"])
    mine = put_files(flat, *HARMLESS)
    assert sql_in(flat, SELECT) == [(1,), (2,)]
    (secret := tmp_path / "secret").write_text(os.urandom(32).hex())
    with App(flat, addresses[0], secret_file=secret, kept_history=0) as app, app.client() as client:
        client.add_user("ann")
        eventually(lambda: f"{flat}/users.json is not the member's" in caplog.text)
    command("dqlite_node", "recover", "--drop-damaged", flat)
    assert sql_in(flat, SELECT) == [(1,), (2,)]
    quarantine(flat)
    assert mine.items() <= content_of(flat).items()


def test_each_older_copy_is_kept(tmp_path):
    for number in range(3):
        (tmp_path / "base").mkdir()
        (tmp_path / "base" / "0").write_text(str(number))
        assert quarantine(tmp_path) == tmp_path / "older-copy"

    folders = [tmp_path / name for name in ("older-copy.1", "older-copy.2", "older-copy")]
    assert [(each / "base" / "0").read_text() for each in folders] == ["0", "1", "2"]
    assert all(map(is_own, folders))


def test_user_file_with_a_reserved_name_is_reported_and_kept(flat):
    for name in RESERVED:
        mine, top = put_files(flat, name), name.partition("/")[0]
        with pytest.raises(OperationalError, match=f"{flat / top} was not made by the member"):
            sql_in(flat, SELECT)
        assert mine.items() <= content_of(flat).items()
        (flat / top).rename(flat / f"my-{top}")
    assert sql_in(flat, SELECT) == [(1,)]


def test_commands_find_the_subfolder(data_dir):
    mine = put_files(data_dir, "sales.csv")
    sql_in(data_dir, CREATE)
    assert "@dqlite-" in command("dqlite_dbapi", "doctor", "--data-dir", data_dir)
    query = ("--at", "now", "--database", "shop", "--sql", SELECT, "--format", "csv")
    assert command("dqlite_dbapi", "restore", data_dir, *query).split() == ["1", "1"]
    command("dqlite_node", "recover", data_dir)
    (backup,) = data_dir.parent.glob("data.backup-*")
    assert sql_in(data_dir, SELECT) == sql_in(backup, SELECT) == [(1,)]
    assert set(os.listdir(data_dir)) == {*mine, SUBFOLDER, LOCK_FILE}


def test_data_in_both_layouts_is_refused(flat, tmp_path):
    shutil.copytree(flat, tmp_path / "copy").rename(flat / SUBFOLDER)
    with pytest.raises(OperationalError, match="one copy was put over another"):
        sql_in(flat, SELECT)
