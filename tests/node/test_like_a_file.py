"""A directory of a URL with `dir` can be moved, copied and removed like a SQLite file."""

from __future__ import annotations

import os
import random
import shutil
import sqlite3
import subprocess
import sys
from collections import Counter
from contextlib import closing, suppress

import pytest

from dqlite_dbapi import Client, OperationalError, connect
from dqlite_node import App
from dqlite_node.cli.time_format import NEWEST
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.embedded_member import SharedMember
from dqlite_node.restore.restore import restore_member
from tests.support.directories import (
    ENDINGS,
    content_of,
    member_pid,
    put_files,
    script_in,
    sql_in,
    url_in,
)
from tests.support.hosts import is_process

pytestmark = pytest.mark.slow

CREATE, SELECT = "CREATE TABLE IF NOT EXISTS t (n)", "SELECT n FROM t"
INSERT = "INSERT INTO t VALUES (1)"
#: The garbage collector closes a socket, like a connection of `sqlite3`, in any order with others.
LATE_COMMIT = """
import sys
sys.kept = db
class Store:
    def __del__(self, db=db):
        db.execute("COMMIT")
store = Store()
"""


@pytest.mark.versions
@pytest.mark.parametrize("ending", ["db.execute('COMMIT')", LATE_COMMIT], ids=["early", "late"])
def test_the_member_has_stopped_when_the_script_has_ended(data_dir, ending, monkeypatch):
    # The script leaves its connection open on purpose.
    monkeypatch.setenv("PYTHONWARNINGS", "error,ignore::ResourceWarning")
    assert script_in(data_dir, CREATE, "BEGIN", INSERT, ending=ending).stderr == ""
    assert member_pid(data_dir) is None
    assert not list(data_dir.rglob("open-*"))
    assert sql_in(data_dir, SELECT) == [(1,)]


def test_the_member_no_longer_listens_when_it_says_that_it_has_stopped(data_dir):
    """Its channels and its listener close in any order when the process ends."""
    ending = f"""
from dqlite_node import channel, control
(stopping,) = control.stop_at_exit._channels.values()
stopping.stop()
print(channel.connect({str(data_dir)!r}), flush=True)
os._exit(0)
"""
    assert script_in(data_dir, ending=ending).stdout == "None\n"


@pytest.mark.versions
@pytest.mark.parametrize("ending", ["close", "exit"])
def test_a_script_shows_the_last_warning_of_its_member(data_dir, tmp_path, ending):
    done = script_in(data_dir, CREATE, ending=ENDINGS[ending], archive=str(tmp_path / "no" / "ne"))
    assert done.stderr.count("stops before the archive has all commits") == 1
    assert "has started" not in done.stderr


def test_a_disabled_logger_shows_no_last_warning(data_dir, tmp_path):
    ending = "import logging; logging.getLogger('dqlite_node').disabled = True"
    done = script_in(data_dir, CREATE, ending=ending, archive=str(tmp_path / "no" / "ne"))
    assert "stops before" not in done.stderr


def test_commits_of_a_killed_script_are_archived_and_its_log_stays_in_place(
    data_dir, tmp_path, eventually
):
    (archive := tmp_path / "archive").mkdir()
    options = {"archive": str(archive), "archive_interval": 3600}
    script_in(data_dir, CREATE, INSERT, ending=ENDINGS["SIGTERM"], **options)
    eventually(lambda: member_pid(data_dir) is None)
    assert list(data_dir.rglob("open-1"))  # a copy that has listed it can still read it
    restore_member(str(archive), tmp_path / "new", "", NEWEST)
    assert sql_in(tmp_path / "new", SELECT) == [(1,)]


def test_exiting_script_leaves_the_member_running_for_other_processes(data_dir):
    with closing(connect(url_in(data_dir))) as db:
        db.execute(CREATE), db.execute(INSERT)
        assert script_in(data_dir, "SELECT 7").stdout == "[(7,)]\n"
        with Client(db.options) as client:
            assert f"process {os.getpid()}" in str(client.write_locks())
        db.commit()


def test_a_daemon_keeps_the_member_of_its_parent(data_dir):
    daemon = """
address, (parent_gone, parent_lives) = db.server.address, os.pipe()
if not os.fork():
    os.close(parent_lives), os.read(parent_gone, 1)
    print(dqlite_dbapi.connect(address, "shop").execute("SELECT 7").fetchall())
"""
    assert script_in(data_dir, ending=daemon).stdout == "[(7,)]\n"


def test_a_backup_that_is_moved_in_after_a_kill_stays_as_it_is(data_dir, tmp_path, eventually):
    sql_in(data_dir, CREATE, INSERT)
    saved = content_of(backup := shutil.copytree(data_dir, tmp_path / "backup"))
    script_in(data_dir, *[INSERT] * 10, ending=ENDINGS["kill"])
    data_dir.rename(broken := tmp_path / "broken"), backup.rename(data_dir)
    eventually(lambda: member_pid(broken) is None)
    assert content_of(data_dir) == saved
    assert (len(sql_in(data_dir, SELECT)), len(sql_in(broken, SELECT))) == (1, 11)


@pytest.mark.crashes
def test_member_does_not_write_into_a_directory_swapped_in_for_its_own(
    data_dir, tmp_path, eventually
):
    sql_in(data_dir, CREATE, INSERT)
    saved = content_of(backup := shutil.copytree(data_dir, tmp_path / "backup"))
    with closing(SharedMember(data_dir)) as member:
        member.start()
        # By address, so that the connection starts no member in the backup.
        db = connect(member.addresses, "shop", autocommit=True, timeout=3, connect_timeout=3)
        data_dir.rename(tmp_path / "old"), backup.rename(data_dir)
        with closing(db), suppress(OperationalError):
            while True:
                db.execute("UPDATE t SET n = randomblob(1000000)")
        eventually(lambda: not member.is_running)
    assert content_of(data_dir) == saved


@pytest.mark.crashes
def test_open_connection_refuses_a_replaced_directory(data_dir, tmp_path, eventually):
    with closing(connect(url_in(data_dir), autocommit=True)) as db:
        db.execute(CREATE), db.execute(INSERT)
        pid = member_pid(data_dir)
        data_dir.rename(tmp_path / "away")
        eventually(lambda: not is_process(pid))
        with pytest.raises(OperationalError, match="has lost the member's files"):
            db.execute(SELECT)
        assert not data_dir.exists()
        sql_in(data_dir, CREATE)
        with pytest.raises(OperationalError, match="was replaced while the connection was open"):
            db.execute(SELECT)
        data_dir.rename(tmp_path / "new"), (tmp_path / "away").rename(data_dir)
        assert db.execute(SELECT).fetchall() == [(1,)]


def test_no_restart_is_planned_for_a_removed_directory(data_dir, tmp_path, eventually):
    with closing(SharedMember(data_dir)) as member:
        member.start()
        data_dir.rename(tmp_path / "gone")
        eventually(lambda: member.status == "stopped")


def test_member_survives_removal_of_the_symlink_that_started_it(data_dir, tmp_path):
    data_dir.mkdir()
    (link := tmp_path / "link").symlink_to(data_dir)
    with App(link), closing(connect(url_in(data_dir))) as db:
        db.execute(CREATE)
        link.unlink()
        script_in(data_dir, "SELECT 1")  # the member checks its directory for each new process
        db.commit()


def test_new_connections_follow_a_changed_symlink(data_dir):
    for name in ("blue", "green"):
        sql_in(data_dir / name, f"CREATE TABLE t AS SELECT '{name}' AS n")
    (link := data_dir / "link").symlink_to("blue")
    with closing(connect(url_in(link))) as db:
        db.execute(INSERT)
        link.unlink()
        assert sql_in(link, SELECT) == [("blue",)]
        db.commit()
        link.symlink_to("green")
        assert sql_in(link, SELECT) == [("green",)]


def test_url_with_an_address_works_while_a_private_connection_is_open(
    data_dir, addresses, monkeypatch, caplog
):
    monkeypatch.setattr("dqlite_node.control.attach_or_start.DETACH_TIMEOUT", 0.0)
    sql_in(data_dir, CREATE, address=addresses[0])
    with closing(connect(url_in(data_dir), connect_timeout=60)) as db:
        assert "is now private" in caplog.text
        sql_in(data_dir, INSERT, address=addresses[0])
        assert db.execute(SELECT).fetchall() == [(1,)]


def test_project_modules_do_not_shadow_the_members_imports(tmp_path):
    for name in ("secrets", "yaml", "queue"):
        (tmp_path / f"{name}.py").write_text("KEY = 7\n")
    (tmp_path / "own.py").write_text("import secrets\ndef key(): return secrets.KEY\n")
    (tmp_path / "main.py").write_text(
        "import dqlite_dbapi\n"
        "db = dqlite_dbapi.connect('dqlite:///app?dir=data', functions=['key/0=own:key'])\n"
        "print(db.execute('SELECT key()').fetchall())\n"
    )
    assert subprocess.check_output([sys.executable, "main.py"], cwd=tmp_path) == b"[(7,)]\n"


def test_an_unchanged_commit_index_is_not_written_again(tmp_path):
    (base := Base(tmp_path)).note_committed(7)
    os.utime(path := base.folder / "committed", (0, 0))
    base.note_committed(7)
    assert path.stat().st_mtime == 0


# -- beside a SQLite file

PLACES = ("data", "backup", "old")
NAMES = ("tmp-results.csv", "2025-01/invoice", "users.json", "history/notes", "copy/a", "x" * 140)
COMMANDS = (
    "rm -rf {b} && mv {a} {b}",
    "rm -rf {b} && cp -a {a} {b}",
    "mkdir -p {b} && cp -a {a}/. {b}",
    "mkdir -p {b} && tar cf - -C {a} . | tar xf - -C {b}",
    "rm -rf {b}",
)


class Twins:
    """Two projects that get the same steps: one with members, and one with SQLite files."""

    def __init__(self, folder, seed, is_flat):
        self.ours, self.model = folder / "ours", folder / "model"
        self.chance, self.is_flat = random.Random(seed), is_flat
        self.counts = Counter()

    def shell(self, line):
        for project in (self.ours, self.model):
            subprocess.run(["sh", "-c", line], cwd=project, check=True)

    def make(self, place):
        if not (self.model / place).exists():
            (self.model / place).mkdir(parents=True)
            if self.is_flat:
                App(self.ours / place).__enter__().close()
            self.script(place)

    def step(self):
        a, b = self.chance.sample(PLACES, 2)
        self.make(a)
        draw = self.chance.random()
        if draw < 0.3:
            self.script(a)
        elif draw < 0.55:
            self.nightly_copy()
        elif draw < 0.6:
            name = self.chance.choice(NAMES)
            put_files(self.ours / a, name), put_files(self.model / a, name)
        else:
            line = self.chance.choice(COMMANDS)
            is_over = line.startswith("mkdir") and (self.model / b).exists()
            self.shell(line.format(a=a, b=b))
            if is_over:
                (self.model / b / "copied-over.db").touch()
        mine = {name: it for name, it in content_of(self.model).items() if not name.endswith(".db")}
        assert {name: (self.ours / name).read_bytes() for name in mine} == mine

    def nightly_copy(self):
        """Copy to the same target each time. No mixture is excused there."""
        self.make("live")
        self.script("live")
        self.shell("mkdir -p nightly && cp -a live/. nightly")
        self.shell("rm -rf restored && cp -a nightly restored")
        self.script("restored")

    def script(self, place):
        value, ending = self.chance.getrandbits(32), self.chance.choice(list(ENDINGS))
        writes = [CREATE, "DELETE FROM t WHERE n % 3 = 0", f"INSERT INTO t VALUES ({value})"]
        statements = [*writes, SELECT, "BEGIN", "DELETE FROM t"]  # the last is never committed
        done = script_in(self.ours / place, *statements, ending=ENDINGS[ending])
        if (self.model / place / "copied-over.db").exists() and "was put over it" in done.stderr:
            self.counts["refused"] += 1
            self.shell(f"rm -rf {place}")
            return
        with closing(sqlite3.connect(self.model / place / "shop.db", isolation_level=None)) as db:
            expected = [str(db.execute(each).fetchall()) for each in statements]
        assert (done.stderr, done.stdout.splitlines()) == ("", expected)
        (self.model / place / "copied-over.db").unlink(missing_ok=True)
        self.counts[ending] += 1


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("steps", [20, pytest.param(500, marks=pytest.mark.release)])
@pytest.mark.parametrize("is_flat", [False, True], ids=["subfolder", "flat"])
def test_directory_behaves_like_an_sqlite_file_under_random_shell_commands(
    tmp_path, steps, is_flat
):
    """SEED=N gives other steps."""
    twins = Twins(tmp_path, int(os.environ.get("SEED", "1")) + is_flat, is_flat)
    for _ in range(steps):
        twins.step()
    print(dict(twins.counts))
    assert twins.counts["refused"] < twins.counts.total() / 2
