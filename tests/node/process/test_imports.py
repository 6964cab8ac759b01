"""A member imports only what it needs, and all of that while it starts."""

from __future__ import annotations

import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from click.testing import CliRunner

import dqlite_dbapi
import dqlite_node
from dqlite_node import App
from dqlite_node.cli.restore import restore

pytestmark = [pytest.mark.slow, pytest.mark.spawn]


@pytest.mark.parametrize("module", ["dqlite_node.process.child", "dqlite_node.app"])
def test_start_imports_neither_the_archive_nor_the_command_line(module):
    script = f"import sys, {module}; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", script], text=True).split()
    assert not {"click", "dqlite_node.archive"} & set(loaded)


def test_member_keeps_archiving_after_its_package_is_replaced(tmp_path, monkeypatch):
    installed, archive = tmp_path / "site-packages", tmp_path / "archive"
    archive.mkdir()
    for package in (dqlite_dbapi, dqlite_node):
        shutil.copytree(Path(package.__file__).parent, installed / package.__name__)
    monkeypatch.syspath_prepend(installed)

    with App(tmp_path / "data", archive=archive) as app:
        assert str(installed) in Path(f"/proc/{app.node.pid}/maps").read_text()
        for path in installed.rglob("*.py"):
            path.write_text("import os; os.abort()")
        with closing(app.connect("shop")) as connection:
            connection.executescript("CREATE TABLE t (n); INSERT INTO t VALUES (7)")

    words = [str(archive), "--at=now", "--database=shop", "--sql=SELECT n FROM t", "--format=csv"]
    assert CliRunner().invoke(restore, words).output.split()[-2:] == ["n", "7"]
