"""The first commands of somebody on Windows or macOS."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.platforms import MACOS, imitate

pytestmark = pytest.mark.programs

ROOT = Path(__file__).parents[1]


def test_a_checkout_on_windows_keeps_the_line_ends_of_scripts(tmp_path):
    for name in (".gitattributes", ".ci/bootstrap.sh"):
        shutil.copy(ROOT / name, tmp_path)
    for words in ("init", "add .", "checkout-index --all --prefix=clone/"):
        git = ["git", "-c", "core.autocrlf=true", *words.split()]
        subprocess.run(git, cwd=tmp_path, check=True)
    assert b"\r" not in (tmp_path / "clone" / "bootstrap.sh").read_bytes()


@pytest.fixture
def on_macos(tmp_path, monkeypatch):
    """Run a command of `python -m dqlite_node`."""
    imitate(MACOS, tmp_path, monkeypatch)

    def run(words):
        command = [sys.executable, "-m", "dqlite_node", *words.split()]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    return run


def test_certs_command_works_on_macos(on_macos, tmp_path):
    done = on_macos("certs pki --member db1")
    assert done.returncode == 0, done.stderr
    assert list(tmp_path.rglob("db1*"))


@pytest.mark.parametrize("words", ["demo", "run --data-dir data --address 127.0.0.1:9001"])
def test_running_a_member_on_macos_fails_and_suggests_docker(on_macos, words):
    done = on_macos(words)
    assert done.returncode == 1
    assert "docker compose up" in done.stderr
    assert "Traceback" not in done.stderr
