"""`doctor` finds what makes a member refuse its directory, and nothing in a good one."""

from __future__ import annotations

import os
import secrets
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from dqlite_dbapi import OperationalError, connect
from dqlite_dbapi.util.data_directory import member_folder
from dqlite_node.cli import doctor
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.directory.secured_flag import mark_secured
from dqlite_node.data.log.segments import closed_segments
from tests.support.directories import content_of, sql_in

pytestmark = pytest.mark.slow

SECRET = secrets.token_hex(32)


def problem(directory):
    return "".join(fact.advice for fact in doctor.directory(directory) if fact.name == "content")


@pytest.fixture(scope="module")
def intact(tmp_path_factory):
    directory = tmp_path_factory.mktemp("intact")
    sql_in(directory, "CREATE TABLE t AS SELECT randomblob(30000)")
    sql_in(directory, "INSERT INTO t VALUES (randomblob(30000))")
    return directory


@pytest.fixture
def folder(intact, data_dir):
    return member_folder(shutil.copytree(intact, data_dir))


def cut(path):
    os.truncate(path, path.stat().st_size // 2)


def flip(path):
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 0xFF
    path.write_bytes(content)


def scribble(path):
    path.write_text("][")


@pytest.mark.parametrize(
    ("name", "harm", "saying"),
    [
        ("base/0", Path.unlink, "base/0"),
        ("base/0", flip, "checksum"),
        ("base/mark", cut, "base/mark"),
        ("0*-0*", cut, "is damaged"),
        ("0*-0*", Path.unlink, "lacks entries"),
        ("metadata1", lambda path: path.write_bytes(bytes(32)), "metadata1"),
        ("info.yaml", Path.unlink, "no info.yaml"),
        ("info.yaml", scribble, "invalid YAML in line 1"),
        ("cluster.yaml", scribble, "invalid YAML in line 1"),
        ("origin.yaml", scribble, "invalid YAML in line 1"),
        ("first-voters", scribble, "first-voters"),
        ("restoring", Path.touch, "has not finished"),
    ],
)
def test_doctor_reports_damage_that_would_prevent_a_start(folder, data_dir, name, harm, saying):
    harm(max(folder.glob(name), default=folder / name))
    before = content_of(data_dir)
    assert saying in problem(data_dir)
    assert content_of(data_dir) == before
    with pytest.raises(OperationalError):
        sql_in(data_dir, "SELECT 1")


def test_doctor_accepts_a_secured_directory(folder, data_dir):
    mark_secured(folder)
    assert "secured" in [fact.name for fact in doctor.directory(data_dir)]
    assert not problem(data_dir)


def test_doctor_accepts_an_interrupted_checkpoint(folder, data_dir):
    begun = Base(folder).checkpoint.up_to(closed_segments(folder)[-1].last)
    (folder / "base/mark").write_bytes(begun.to_json())
    with (folder / "base/0").open("ab") as file:
        file.write(b"the beginning of a new page")
    assert not problem(data_dir)
    assert sql_in(data_dir, "SELECT count(*) FROM t") == [(2,)]


@pytest.mark.parametrize("commits", [200, pytest.param(8000, marks=pytest.mark.release)])
def test_doctor_accepts_the_directory_of_a_busy_member(make_node, commits):
    def write():
        with closing(connect(member.address, "app", autocommit=True, secret=SECRET)) as db:
            db.execute("CREATE TABLE t (a PRIMARY KEY, b)")
            for n in range(commits):
                db.execute("REPLACE INTO t VALUES (?, randomblob(?))", [n % 300, n % 5 * 50000])

    options = {"kept_log": 1 << 20, "kept_history": 8 << 20, "secret": SECRET}
    with make_node(**options) as member, ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        while not writer.done():
            assert not problem(member.data_dir)
        writer.result()
