"""A copy that is put over a data directory gives its rows, or an error."""

from __future__ import annotations

import shlex
import shutil

import pytest

from dqlite_dbapi import Error, OperationalError
from dqlite_dbapi.util.layout import member_folder
from dqlite_node.archive.restore import survey
from dqlite_node.data.manifest import MANIFEST, STATE
from dqlite_node.data.recovery import Recovery
from tests.support.directories import ENDINGS, script_in, sql_in

pytestmark = pytest.mark.slow

SELECT = "SELECT * FROM t"


@pytest.fixture(scope="module")
def states(tmp_path_factory):
    """Copies of one directory: `old` has the row 1, `new` has 2, and `killed` has 3."""
    folder = tmp_path_factory.mktemp("states")
    sql_in(data := folder / "killed", "CREATE TABLE t AS SELECT 1 AS n")
    shutil.copytree(data, folder / "old")
    sql_in(data, "UPDATE t SET n = 2")
    shutil.copytree(data, folder / "new")
    script_in(data, "UPDATE t SET n = 3", ending=ENDINGS["kill"])
    return folder


@pytest.fixture
def copy(states, data_dir):
    return lambda name, **more: shutil.copytree(states / name, data_dir, dirs_exist_ok=True, **more)


@pytest.mark.parametrize("present", ["new", "killed"])
def test_an_older_copy_is_refused_and_the_hint_brings_it_back(copy, data_dir, present):
    copy(present), copy("old")
    with pytest.raises(OperationalError, match="a copy was put over it") as raised:
        sql_in(data_dir, SELECT)
    for name in shlex.split(raised.value.hint.partition(": ")[2]):
        (member_folder(data_dir) / name).unlink()
    assert sql_in(data_dir, SELECT) == [(1,)]


def test_a_newer_copy_opens(copy, data_dir):
    copy("old"), copy("new")
    assert sql_in(data_dir, SELECT) == [(2,)]


@pytest.mark.parametrize(
    ("present", "copied", "missing"),
    [("new", "killed", ()), ("old", "new", ("0",)), ("new", "old", (MANIFEST, f"{STATE}*"))],
    ids=["of a killed member", "interrupted", "of an earlier release"],
)
def test_a_copy_that_cannot_be_checked_is_refused_by_all(copy, data_dir, present, copied, missing):
    copy(present), copy(copied, ignore=shutil.ignore_patterns(*missing))
    with pytest.raises(OperationalError, match="a copy was put over it"):
        sql_in(data_dir, SELECT)
    with pytest.raises(Error, match="a copy was put over it"):
        survey(str(data_dir))
    with Recovery([data_dir], print) as recovery, pytest.raises(Error, match="put over it"):
        recovery.prepare()


def test_a_damaged_manifest_stops_no_start(copy, data_dir):
    copy("old")
    path = member_folder(data_dir) / MANIFEST
    path.write_text(path.read_text().replace('"committed": ', '"committed": 9'))
    assert sql_in(data_dir, SELECT) == [(1,)]
