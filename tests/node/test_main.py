from __future__ import annotations

import sys

from click.testing import CliRunner

from dqlite_dbapi import __version__
from dqlite_node import engine_version
from dqlite_node.__main__ import cli


def test_the_version_is_printed():
    done = CliRunner().invoke(cli, ["--version"])
    assert done.exit_code == 0
    assert done.output == f"dqlite-python {__version__}, libdqlite {engine_version()}\n"


def test_the_demo_names_a_missing_package(monkeypatch):
    for name in [each for each in sys.modules if each.startswith("dqlite_node.quickstart")]:
        monkeypatch.delitem(sys.modules, name)
    monkeypatch.setitem(sys.modules, "sqlalchemy", None)
    done = CliRunner().invoke(cli, ["demo"])
    assert isinstance(done.exception, SystemExit)
    assert "pip install" in done.output
